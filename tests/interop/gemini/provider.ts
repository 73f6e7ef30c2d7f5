// A mock of the Gemini API. Its streams pause after every event.

import { createServer, type Server, type ServerResponse } from "node:http";
import { json } from "node:stream/consumers";
import { setTimeout } from "node:timers/promises";

const WORDS = ["Tea ", "is ", "at ", "five."];
export const TEXT = WORDS.join("");
export const TOKENS_PER_CALL = 6000;
export const PAUSE_MS = 150;

const INTERACTION = {
  id: "interaction-1",
  model: "gemini-2.5-pro",
  status: "completed",
  steps: [{ type: "model_output", content: [{ type: "text", text: TEXT }] }],
  usage: { total_input_tokens: 5000, total_cached_tokens: 4000, total_output_tokens: 200, total_thought_tokens: 800 },
};

const INTERACTION_EVENTS = [
  { event_type: "interaction.created", interaction: { id: INTERACTION.id, status: "in_progress" } },
  { event_type: "step.start", index: 0, step: { type: "model_output" } },
  ...WORDS.map((text) => ({ event_type: "step.delta", index: 0, delta: { type: "text", text } })),
  { event_type: "step.stop", index: 0 },
  { event_type: "interaction.completed", interaction: INTERACTION },
].map((event) => `event: ${event.event_type}\ndata: ${JSON.stringify(event)}\n\n`);

const CONTENT_EVENTS = WORDS.map((text) => ({
  candidates: [{ content: { role: "model", parts: [{ text }] } }],
  usageMetadata: { promptTokenCount: 5000, candidatesTokenCount: 200, thoughtsTokenCount: 800 },
})).map((event) => `data: ${JSON.stringify(event)}\r\n\r\n`);

export function createProvider(): Server {
  return createServer(async (request, response) => {
    const body = (await json(request)) as { stream?: boolean };
    if (request.url?.includes(":streamGenerateContent")) await sendEvents(response, CONTENT_EVENTS);
    else if (body.stream) await sendEvents(response, INTERACTION_EVENTS);
    else response.setHeader("content-type", "application/json").end(JSON.stringify(INTERACTION));
  });
}

async function sendEvents(response: ServerResponse, events: string[]): Promise<void> {
  response.setHeader("content-type", "text/event-stream");
  for (const event of events) {
    response.write(event);
    await setTimeout(PAUSE_MS);
  }
  response.end();
}
