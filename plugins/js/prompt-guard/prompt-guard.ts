// Rejects prompts that match a pattern. It can also redact patterns in a model's responses, including streamed ones.
//
//   plugins:
//     - { name: module/prompt-guard, config: { redact_responses: true } }

import type { ConfigSchema, Context } from "dgate";
import { eventStream, events, type ServerEvent } from "dgate/events";
import { count } from "dgate/metrics";

export const configSchema = {
  description: "Rejects prompts that match a pattern.",
  type: "object",
  properties: {
    redact_responses: {
      type: "boolean",
      default: false,
      description: "Replaces email addresses and card numbers in responses. Every stream event then costs CPU time.",
    },
  },
  additionalProperties: false,
} satisfies ConfigSchema;

interface Config {
  redact_responses: boolean;
}

/** A request that matches one of these patterns is rejected. The rule's name appears in the error, the log and the metrics. */
const BLOCKED_PATTERNS: Record<string, RegExp> = {
  injection: /ignore\s+(all\s+)?(previous|prior)\s+instructions/i,
  private_key: /-----BEGIN [A-Z ]*PRIVATE KEY-----/,
};

/** Code uses `@` too, in `git@github.com`, `react@19.0.0-rc.next` and `logo@2x.png`. */
const NOT_AN_ADDRESS = /(?<=(?:^|[^\w.%+-])git@)|v?\d+\.(?:\d|x\b)|\dx\.(?:avif|gif|jpe?g|png|svg|webp)\b/;
const DOMAIN = /(?:[a-z\d-]+\.)+[a-z][a-z\d-]+/;
const EMAIL = new RegExp(`[\\w.%+-]{1,64}@(?!${NOT_AN_ADDRESS.source})${DOMAIN.source}`, "gi");
/** Sixteen digits that are not the fraction of a decimal number. */
const CARD = /\b(?<!\d\.)\d{4}([ -]?\d{4}){3}\b/g;

/**
 * `character` matches every character that a pattern examines. Streams buffer a trailing run of these characters,
 * because a match may span chunks.
 */
const REDACTIONS = [
  { pattern: EMAIL, character: /[\w.%+@-]/, replacement: "[email]" },
  { pattern: CARD, character: /[\d .-]/, replacement: "[card]" },
];
/** The maximum length of a match that is reliably detected in a stream. */
const MAX_MATCH_LENGTH = 256;

// Only prose is redacted. Programs read the rest of a response, such as tool calls and their results.
/** The fields that contain the model's output, which is prose unless the client asked for JSON. */
const OUTPUT_FIELDS = ["content", "text", "output_text"];
const TEXT_FIELDS = [...OUTPUT_FIELDS, "refusal", "reasoning", "reasoning_content"];
/** The fields that can contain nested prose. */
const CONTAINER_FIELD =
  /^(choices|candidates|data|message|response|output|item|content(_block)?|parts?|summary|reasoning_details)$/;
/** The types of tool calls and tool results. */
const TOOL_TYPE = /tool|function|mcp_|_call/;

export const position = "listed";

export async function requestHandler(ctx: Context<Config | undefined>): Promise<Response> {
  const { request } = ctx;
  // A route's `modules` have no `config`, and always redact.
  const redacts = ctx.config?.redact_responses ?? true;
  if (request.headers.has("upgrade"))
    return errorResponse(400, "invalid_body", "Prompts in a WebSocket cannot be checked.");
  // A partial response cannot be checked.
  if (redacts) request.headers.delete("range");
  if (request.body === null) return redacts ? redactResponse(await ctx.next(), false) : ctx.next();

  const body = await readObject(request);
  if (!body)
    return errorResponse(400, "invalid_body", "The body must be a JSON object, so that its prompt can be checked.");
  // NFKC normalizes letter variants, and the `Cf` category contains invisible characters.
  const prompt = collectStrings(body)
    .join("\n")
    .normalize("NFKC")
    .replace(/\p{Cf}/gu, "");
  const rule = Object.keys(BLOCKED_PATTERNS).find((name) => prompt.search(BLOCKED_PATTERNS[name]) >= 0);
  if (rule === undefined) {
    const response = await ctx.next(withBody(request, body));
    return redacts ? redactResponse(response, usesStructuredOutput(body)) : response;
  }
  ctx.log.refused_by = rule;
  count("prompts_refused", 1, { rule });
  return errorResponse(400, "prompt_refused", `The prompt was rejected by the rule \`${rule}\`.`);
}

/** Collects the strings in a request body for any API, except media data, roles and part types. */
function collectStrings(value: unknown, key = ""): string[] {
  if (typeof value === "object" && value !== null)
    return Object.entries(value).flatMap(([key, part]) => collectStrings(part, key));
  if (typeof value !== "string") return [];
  const isMetadata = ["role", "type", "url", "image_url", "data", "file_data"].includes(key) && !value.includes(" ");
  if (isMetadata) return [];
  // Tool arguments and results are JSON-encoded strings, so escapes such as `\n` must be decoded.
  if (!/^\s*[{[]/.test(value)) return [value];
  try {
    return [value, ...collectStrings(JSON.parse(value))];
  } catch {
    return [value];
  }
}

/** Whether a request, or a stored response that repeats its settings, uses structured output. */
function usesStructuredOutput(body: any): boolean {
  const formats = [body?.response_format, body?.text?.format, body?.output_format, body?.output_config?.format];
  return formats.some((format) => format?.type === "json_schema" || format?.type === "json_object");
}

async function redactResponse(response: Response, isStructured: boolean): Promise<Response> {
  const type = response.headers.get("content-type")?.toLowerCase() ?? "";
  if (!response.ok || response.body === null || /^(audio|image)\//.test(type)) return response;
  if (type.startsWith("text/event-stream")) return eventStream(redactStream(events(response), isStructured), response);
  // Unlike `text()`, a streaming read is limited only by the service's timeouts.
  let text = "";
  for await (const chunk of response.body.pipeThrough(new TextDecoderStream())) text += chunk;
  if (!text.trimStart().startsWith("{"))
    return errorResponse(502, "invalid_answer", "The provider's response cannot be checked.");
  // Skip parsing for embeddings, which are large and contain no text.
  if (!TEXT_FIELDS.some((field) => text.includes(`"${field}"`))) return new Response(text, response);
  const body = parseJson(text);
  const isChanged = redactProse(body, isStructured || usesStructuredOutput(body));
  return new Response(isChanged ? JSON.stringify(body) : text, response);
}

const redact = (text: string) => REDACTIONS.reduce((text, rule) => text.replace(rule.pattern, rule.replacement), text);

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
      value[field] = redact(part);
      if (value[field] !== part) isChanged = true;
    } else if (Array.isArray(value) || CONTAINER_FIELD.test(field)) {
      if (redactProse(part, isStructured)) isChanged = true;
    }
  }
  // `logprobs` would repeat the redacted text.
  if (isChanged) value.logprobs &&= Array.isArray(value.logprobs) ? [] : null;
  return isChanged;
}

/** Redacts text that arrives in chunks, such as one choice of a chat completion. */
class StreamRedactor {
  /** For each rule, the buffered suffix that may still become a match. */
  #buffered = REDACTIONS.map(() => "");

  /** `eventFor` wraps a chunk of this text in an event. */
  constructor(readonly eventFor: (chunk: string) => ServerEvent) {}

  /** Adds a chunk, and returns the redacted text that is safe to send. */
  add(chunk: string, isLast = false): string {
    for (const [index, { pattern, character, replacement }] of REDACTIONS.entries()) {
      const text = this.#buffered[index] + chunk;
      let cut = text.length;
      while (!isLast && cut > 0 && character.test(text[cut - 1])) cut--;
      chunk = text.slice(0, cut).replace(pattern, replacement);
      let buffered = text.slice(cut);
      if (buffered.length > 2 * MAX_MATCH_LENGTH) {
        buffered = buffered.replace(pattern, replacement);
        chunk += buffered.slice(0, -MAX_MATCH_LENGTH);
        buffered = buffered.slice(-MAX_MATCH_LENGTH);
      }
      this.#buffered[index] = buffered;
    }
    return chunk;
  }
}

async function* redactStream(stream: AsyncIterable<ServerEvent>, isStructured: boolean): AsyncGenerator<ServerEvent> {
  const redactors = new Map<string, StreamRedactor>();
  const redactorFor = (key: string, eventFor: StreamRedactor["eventFor"]) => {
    if (!redactors.has(key)) redactors.set(key, new StreamRedactor(eventFor));
    return redactors.get(key)!;
  };
  /** Flushes and removes the redactors with keys that start with `prefix`. */
  function* finish(prefix = "") {
    for (const [key, redactor] of redactors) {
      if (!key.startsWith(prefix)) continue;
      redactors.delete(key);
      const rest = redactor.add("", true);
      if (rest) yield redactor.eventFor(rest);
    }
  }

  for await (const event of stream) {
    if (!event.data.trimStart().startsWith("{")) {
      if (event.data === "[DONE]") yield* finish();
      yield { ...event, data: redact(event.data) };
      continue;
    }
    const data = parseJson(event.data);
    isStructured ||= usesStructuredOutput(data.response);
    const changed = (fields: object) => ({ event: event.event, data: JSON.stringify({ ...data, ...fields }) });
    const block = `${data.index ?? data.output_index}/`;
    if (Array.isArray(data.choices)) {
      // OpenAI's Chat Completions and Completions APIs
      for (const choice of data.choices) {
        const { index, delta, finish_reason } = choice;
        const holder = delta ?? choice;
        for (const field of TEXT_FIELDS.filter((field) => holder[field] && typeof holder[field] === "string")) {
          if (!isProse(field, undefined, isStructured)) continue;
          const redactor = redactorFor(`${index}/${field}`, (chunk) => {
            const part = delta ? { delta: { [field]: chunk } } : { [field]: chunk };
            return changed({ choices: [{ index, finish_reason: null, ...part }], usage: undefined });
          });
          holder[field] = redactor.add(holder[field], Boolean(finish_reason));
        }
        if (!isStructured || choice.logprobs?.refusal) choice.logprobs &&= null;
        if (finish_reason) yield* finish(`${index}/`);
      }
    } else if (data.delta?.type === "text_delta" && !isStructured) {
      // Anthropic's Messages API
      const redactor = redactorFor(block, (chunk) => changed({ delta: { type: "text_delta", text: chunk } }));
      data.delta.text = redactor.add(data.delta.text);
    } else if (/(text|refusal)\.delta$/.test(data.type) && isProse("text", data.type, isStructured)) {
      // OpenAI's Responses API
      const redactor = redactorFor(block + (data.content_index ?? data.summary_index), (chunk) =>
        changed({ delta: chunk }),
      );
      data.delta = redactor.add(data.delta);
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

/** Builds an error in a format that the OpenAI and Anthropic SDKs can display. */
function errorResponse(status: number, code: string, message: string): Response {
  return Response.json({ type: "error", error: { type: "invalid_request_error", code, message } }, { status });
}

/** Finds each number that JavaScript may write differently. A match inside a string only costs time. */
const FRAGILE_NUMBER = /[:,[]\s*(-?\d+[.eE][\d.eE+-]*|-?\d{16,}|-0)/g;

/** Parses JSON with `keepDigits`, but only if a number needs it, because a reviver is slow. */
function parseJson(text: string): any {
  for (const [, source] of text.matchAll(FRAGILE_NUMBER)) {
    if (String(Number(source)) !== source) return JSON.parse(text, keepDigits);
  }
  return JSON.parse(text);
}

/** Keeps each number as it was written, because JavaScript would round a 64-bit ID and shorten 1.0. */
function keepDigits(_key: string, value: unknown, { source }: { source: string }): unknown {
  return typeof value === "number" && String(value) !== source ? JSON.rawJSON(source) : value;
}

/** Parses the request body as a JSON object. Returns undefined for any other body. */
async function readObject(request: Request): Promise<Record<string, any> | undefined> {
  if (!request.headers.get("content-type")?.toLowerCase().startsWith("application/json")) return undefined;
  const text = await request.text();
  try {
    return text.trimStart().startsWith("{") ? parseJson(text) : undefined;
  } catch {
    return undefined;
  }
}

/** Copies the request with a reserialized body, so the upstream parses exactly what was checked, even if the original had duplicate keys. */
function withBody(request: Request, body: object): Request {
  const changed = new Request(request, { body: JSON.stringify(body) });
  changed.headers.set("content-type", "application/json");
  changed.headers.delete("content-encoding");
  return changed;
}
