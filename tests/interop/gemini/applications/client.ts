// `client.ts URL CALL`: makes one call with Google's SDK for JavaScript, and prints the text of the response.

import { GoogleGenAI } from "@google/genai";

const [baseUrl, call] = process.argv.slice(2);
const client = new GoogleGenAI({ apiKey: "unused", httpOptions: { baseUrl, apiVersion: "v1beta" } });
const model = "gemini-2.5-pro";

if (call === "streamed-content") {
  for await (const chunk of await client.models.generateContentStream({ model, contents: "When is tea?" })) {
    process.stdout.write(chunk.text ?? "");
  }
} else if (call === "streamed-interaction") {
  for await (const event of await client.interactions.create({ model, input: "When is tea?", stream: true })) {
    if (event.event_type === "step.delta" && event.delta.type === "text") process.stdout.write(event.delta.text);
  }
} else {
  const interaction = await client.interactions.create({ model, input: "When is tea?" });
  process.stdout.write(interaction.output_text ?? "");
}
