// Refuses prompts by pattern, and replaces patterns in the answers of language models, also in streams.

import type { Context } from "dgate";
import { eventStream, events, type ServerEvent } from "dgate/events";
import { count } from "dgate/metrics";

/** A request with one of these patterns is refused. The names appear in the error, the log and the metrics. */
const REFUSED: Record<string, RegExp> = {
  injection: /ignore\s+(all\s+)?(previous|prior)\s+instructions/i,
  private_key: /-----BEGIN [A-Z ]*PRIVATE KEY-----/,
};

/** `character` matches each character that a match can have. A stream holds its text back while it ends with those. */
const REPLACED = [
  { pattern: /[\w.%+-]{1,64}@[a-z\d-]+(\.[a-z\d-]+)+/gi, character: /[\w.%+@-]/, replacement: "[email]" },
  { pattern: /\b\d{4}([ -]?\d{4}){3}\b/g, character: /[\d -]/, replacement: "[card]" },
];
/** The longest match that is found in a stream. */
const MAX_MATCH_LENGTH = 256;

// Only prose is redacted. Programs read the rest of a response, such as tool calls and their results.
/** The fields that contain the model's output, which is prose unless the client asked for JSON. */
const OUTPUT_FIELDS = ["content", "text", "output_text"];
const TEXT_FIELDS = [...OUTPUT_FIELDS, "refusal", "reasoning", "reasoning_content"];
/** The fields that lead to prose. */
const CONTAINER_FIELD =
  /^(choices|candidates|data|message|response|output|item|content(_block)?|parts?|summary|reasoning_details)$/;
/** The types of tool calls and tool results. */
const TOOL_TYPE = /tool|function|mcp_|_call/;

export async function requestHandler(ctx: Context): Promise<Response> {
  const { request } = ctx;
  if (request.headers.has("upgrade")) return refuse(400, "invalid_body", "Prompts in a WebSocket cannot be checked.");
  // A part of a response cannot be checked.
  request.headers.delete("range");
  if (request.body === null) return guarded(await ctx.next(), false);

  const body = await readObject(request);
  if (!body) return refuse(400, "invalid_body", "The body must be a JSON object, so that its prompt can be checked.");
  // NFKC turns variants of letters into plain ones, and `Cf` are invisible characters.
  const prompt = textsOf(body)
    .join("\n")
    .normalize("NFKC")
    .replace(/\p{Cf}/gu, "");
  const rule = Object.keys(REFUSED).find((name) => prompt.search(REFUSED[name]) >= 0);
  if (rule === undefined) return guarded(await ctx.next(withBody(request, body)), asksForJson(body));
  ctx.log.refused_by = rule;
  count("prompts_refused", 1, { rule });
  return refuse(400, "prompt_refused", `The prompt was refused by the rule \`${rule}\`.`);
}

/** All texts in a body, whatever its API. Images and the kinds of parts are left out. */
function textsOf(value: unknown, key = ""): string[] {
  if (typeof value === "object" && value !== null)
    return Object.entries(value).flatMap(([key, part]) => textsOf(part, key));
  if (typeof value !== "string") return [];
  const isNoPrompt = ["role", "type", "url", "image_url", "data", "file_data"].includes(key) && !value.includes(" ");
  if (isNoPrompt) return [];
  // The arguments and results of tools are JSON in a text, where a line break is a backslash and a letter.
  if (!/^\s*[{[]/.test(value)) return [value];
  try {
    return [value, ...textsOf(JSON.parse(value))];
  } catch {
    return [value];
  }
}

/** Whether a request, or a stored response that repeats its settings, uses structured output. */
function asksForJson(body: any): boolean {
  const formats = [body?.response_format, body?.text?.format, body?.output_format, body?.output_config?.format];
  return formats.some((format) => format?.type === "json_schema" || format?.type === "json_object");
}

async function guarded(response: Response, isStructured: boolean): Promise<Response> {
  const type = response.headers.get("content-type")?.toLowerCase() ?? "";
  if (!response.ok || response.body === null || /^(audio|image)\//.test(type)) return response;
  if (type.startsWith("text/event-stream"))
    return eventStream(replaceInStream(events(response), isStructured), response);
  // Unlike `text()`, a stream may take as long as the service allows.
  let text = "";
  for await (const piece of response.body.pipeThrough(new TextDecoderStream())) text += piece;
  if (!text.trimStart().startsWith("{"))
    return refuse(502, "invalid_answer", "The answer of the provider cannot be checked.");
  // Embeddings are large, and have no text.
  if (!TEXT_FIELDS.some((field) => text.includes(`"${field}"`))) return new Response(text, response);
  const body = JSON.parse(text, keepDigits);
  const isChanged = redactProse(body, isStructured || asksForJson(body));
  return new Response(isChanged ? JSON.stringify(body) : text, response);
}

const replaceIn = (text: string) => REPLACED.reduce((text, rule) => text.replace(rule.pattern, rule.replacement), text);

/** Whether a field contains prose, in an object or event of this type. */
function isProse(field: string, type: string | undefined, isStructured: boolean): boolean {
  if (isStructured && OUTPUT_FIELDS.includes(field)) return /reasoning|summary|refusal/.test(type ?? "");
  return TEXT_FIELDS.includes(field);
}

/** Redacts complete strings in place, and returns whether anything changed. */
function redactProse(value: any, isStructured: boolean): boolean {
  if (typeof value !== "object" || value === null) return false;
  // The provider verifies signed reasoning when the client sends it back.
  if (value.signature || value.role === "tool" || TOOL_TYPE.test(value.type ?? "")) return false;
  let isChanged = false;
  for (const [field, part] of Object.entries(value)) {
    if (typeof part === "string" && isProse(field, value.type, isStructured)) {
      value[field] = replaceIn(part);
      if (value[field] !== part) isChanged = true;
    } else if (Array.isArray(value) || CONTAINER_FIELD.test(field)) {
      if (redactProse(part, isStructured)) isChanged = true;
    }
  }
  // `logprobs` would repeat the redacted text.
  if (isChanged) value.logprobs &&= Array.isArray(value.logprobs) ? [] : null;
  return isChanged;
}

/** One text that arrives in pieces, such as a choice of a chat. */
class StreamedText {
  /** For each rule, the end of the text that may still become a match. */
  #held = REPLACED.map(() => "");

  /** `eventFor` makes an event that has only a piece of this text. */
  constructor(readonly eventFor: (piece: string) => ServerEvent) {}

  /** Adds a piece, and returns what can be sent. */
  add(piece: string, isLast = false): string {
    for (const [index, { pattern, character, replacement }] of REPLACED.entries()) {
      const text = this.#held[index] + piece;
      let cut = text.length;
      while (!isLast && cut > 0 && character.test(text[cut - 1])) cut--;
      piece = text.slice(0, cut).replace(pattern, replacement);
      let held = text.slice(cut);
      if (held.length > 2 * MAX_MATCH_LENGTH) {
        held = held.replace(pattern, replacement);
        piece += held.slice(0, -MAX_MATCH_LENGTH);
        held = held.slice(-MAX_MATCH_LENGTH);
      }
      this.#held[index] = held;
    }
    return piece;
  }
}

async function* replaceInStream(
  stream: AsyncIterable<ServerEvent>,
  isStructured: boolean,
): AsyncGenerator<ServerEvent> {
  const texts = new Map<string, StreamedText>();
  const textFor = (key: string, eventFor: StreamedText["eventFor"]) => {
    if (!texts.has(key)) texts.set(key, new StreamedText(eventFor));
    return texts.get(key)!;
  };
  /** Sends what is held of the texts whose keys start like this. */
  function* finish(prefix = "") {
    for (const [key, text] of texts) {
      if (!key.startsWith(prefix)) continue;
      texts.delete(key);
      const rest = text.add("", true);
      if (rest) yield text.eventFor(rest);
    }
  }

  for await (const event of stream) {
    if (!event.data.trimStart().startsWith("{")) {
      if (event.data === "[DONE]") yield* finish();
      yield { ...event, data: replaceIn(event.data) };
      continue;
    }
    const data = JSON.parse(event.data, keepDigits);
    isStructured ||= asksForJson(data.response);
    const changed = (fields: object) => ({ event: event.event, data: JSON.stringify({ ...data, ...fields }) });
    const block = `${data.index ?? data.output_index}/`;
    if (Array.isArray(data.choices)) {
      // Chats and completions
      for (const choice of data.choices) {
        const { index, delta, finish_reason } = choice;
        const holder = delta ?? choice;
        for (const field of TEXT_FIELDS.filter((field) => holder[field] && typeof holder[field] === "string")) {
          if (!isProse(field, undefined, isStructured)) continue;
          const text = textFor(`${index}/${field}`, (piece) => {
            const part = delta ? { delta: { [field]: piece } } : { [field]: piece };
            return changed({ choices: [{ index, finish_reason: null, ...part }], usage: undefined });
          });
          holder[field] = text.add(holder[field], Boolean(finish_reason));
        }
        if (!isStructured || choice.logprobs?.refusal) choice.logprobs &&= null;
        if (finish_reason) yield* finish(`${index}/`);
      }
    } else if (data.delta?.type === "text_delta" && !isStructured) {
      // Anthropic's messages
      const text = textFor(block, (piece) => changed({ delta: { type: "text_delta", text: piece } }));
      data.delta.text = text.add(data.delta.text);
    } else if (/(text|refusal)\.delta$/.test(data.type) && isProse("text", data.type, isStructured)) {
      // OpenAI's responses
      const text = textFor(block + (data.content_index ?? data.summary_index), (piece) => changed({ delta: piece }));
      data.delta = text.add(data.delta);
      data.logprobs &&= [];
    } else {
      if (/^content_block_stop$|\.done$/.test(data.type)) yield* finish(block);
      if (/^(message_delta|error|response\.(completed|incomplete|failed))$/.test(data.type)) yield* finish();
      redactProse(data, isStructured);
    }
    yield { ...event, data: JSON.stringify(data) };
  }
  yield* finish();
}

/** An error that the libraries of OpenAI and Anthropic show. */
function refuse(status: number, code: string, message: string): Response {
  return Response.json({ type: "error", error: { type: "invalid_request_error", code, message } }, { status });
}

/** Keeps each number as it was written, because JavaScript would round a 64-bit ID and shorten 1.0. */
function keepDigits(_key: string, value: unknown, { source }: { source: string }): unknown {
  return typeof value === "number" && String(value) !== source ? JSON.rawJSON(source) : value;
}

/** The JSON object in the body of a request, or undefined if the body is anything else. */
async function readObject(request: Request): Promise<Record<string, any> | undefined> {
  if (!request.headers.get("content-type")?.toLowerCase().startsWith("application/json")) return undefined;
  const text = await request.text();
  try {
    return text.trimStart().startsWith("{") ? JSON.parse(text, keepDigits) : undefined;
  } catch {
    return undefined;
  }
}

/** The request with a body that is written anew. The upstream then reads what was checked, also if a key came twice. */
function withBody(request: Request, body: object): Request {
  const changed = new Request(request, { body: JSON.stringify(body) });
  changed.headers.set("content-type", "application/json");
  changed.headers.delete("content-encoding");
  return changed;
}
