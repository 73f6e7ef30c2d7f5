"""`client.py URL CALL`: makes one call with Google's SDK for Python, and prints the text of the response."""

import sys

from google import genai

url, call = sys.argv[1:]
client = genai.Client(api_key="unused", http_options={"base_url": url, "api_version": "v1beta"})
model = "gemini-2.5-pro"

if call == "streamed-content":
    for chunk in client.models.generate_content_stream(model=model, contents="When is tea?"):
        print(chunk.text, end="")
elif call == "streamed-interaction":
    for event in client.interactions.create(model=model, input="When is tea?", stream=True):
        if event.event_type == "step.delta":
            print(event.delta.text, end="")
else:
    print(client.interactions.create(model=model, input="When is tea?").output_text, end="")
