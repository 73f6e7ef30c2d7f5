// Defines aliases for language models. Each alias lists its providers in fallback order, and the consumer groups that may use it.

import type { Context } from "dgate";
import { events, type ServerEvent } from "dgate/events";
import { count } from "dgate/metrics";

/** An entry in `env.MODELS`. */
interface Model {
  /** If omitted, every client may use the model. */
  groups?: string[];
  providers: { service: string; model: string }[];
}

/** Other paths are rejected, because a provider's key also grants access to its files, batches and stored responses. */
const PATHS = [
  "/v1/chat/completions",
  "/v1/completions",
  "/v1/embeddings",
  "/v1/messages",
  "/v1/messages/count_tokens",
  "/v1/responses",
];
const LIST_PATH = "/v1/models";
/** How long to wait for a stream's first content. The stream is then forwarded without fallback, so that the client receives the headers and pings. */
const MAX_HOLD_MS = 15_000;
/** Events without content, after which a fallback is still possible. */
const OPENING_EVENTS = ["message_start", "ping", "response.created", "response.in_progress", "response.queued"];

/** Whether a status triggers a fallback. Timeouts appear as 504. */
const isFailure = (status: number) => status === 429 || status >= 500;

export async function requestHandler(ctx: Context): Promise<Response> {
  const models = allowedModels(ctx);
  const { method } = ctx.request;
  const path = ctx.url.pathname;
  if (method === "GET" && path === LIST_PATH) return list([...models.keys()]);
  if (method === "GET" && path.startsWith(`${LIST_PATH}/`)) return describe([...models.keys()], path);
  if (method !== "POST" || !PATHS.includes(path))
    return errorResponse(404, "unknown_url", `Unknown endpoint: ${method} ${path}`);

  const body = await readObject(ctx.request);
  if (typeof body?.model !== "string")
    return errorResponse(400, "invalid_body", "The body must be a JSON object with `model`.");
  // Some providers treat keys as case-insensitive, or read additional models from `models`.
  const otherKey = Object.keys(body).find((key) => key !== "model" && /^models?$/iu.test(key));
  if (otherKey) return errorResponse(400, "invalid_body", `\`${otherKey}\` is not allowed: use \`model\`.`);
  const providers = models.get(body.model)?.providers ?? [];
  ctx.log.requested_model = body.model;

  // Forward `ctx.url`, because it contains the normalized path that was checked above.
  const request = new Request(ctx.url, { method, headers: ctx.request.headers });
  for (const [index, { service, model }] of providers.entries()) {
    const response = await ctx.next(withBody(request, { ...body, model }), { service });
    const isLast = index === providers.length - 1;
    if (isLast || (await isUsable(response))) return response;
    response.body?.cancel().catch(() => {});
    count("model_fallbacks", 1, { model: body.model, service });
  }
  return unknownModel();
}

function allowedModels(ctx: Context): Map<string, Model> {
  const all: Record<string, Model> | undefined = ctx.env.MODELS;
  if (typeof all !== "object") throw new Error("the module needs `MODELS: {json: …}` in `env`");
  const consumerGroups = ctx.consumer?.groups ?? [];
  const isAllowed = ({ groups }: Model) =>
    groups === undefined || consumerGroups.some((group) => [groups].flat().includes(group));
  return new Map(Object.entries(all).filter(([, model]) => isAllowed(model) && model.providers.length > 0));
}

/** Whether to forward the response instead of falling back. Only a clone of a stream is read, up to its first content, so the original can bypass JavaScript. */
async function isUsable(response: Response): Promise<boolean> {
  if (isFailure(response.status)) return false;
  if (!response.ok || !response.headers.get("content-type")?.startsWith("text/event-stream")) return true;
  const stream = events(response.clone());
  let isSlow = false;
  const timer = setTimeout(() => {
    isSlow = true;
    stream.return?.();
  }, MAX_HOLD_MS);
  try {
    for await (const event of stream) {
      const kind = classifyEvent(event);
      if (kind !== "opening") return kind === "content";
    }
    return isSlow;
  } catch {
    // The stream was interrupted, or exceeded `timeouts.idle`.
    return false;
  } finally {
    clearTimeout(timer);
  }
}

function classifyEvent({ event, data }: ServerEvent): "opening" | "content" | "error" {
  if (event === "error") return "error";
  if (!data.trimStart().startsWith("{")) return data === "" ? "opening" : "content";
  const { type, error, choices } = JSON.parse(data);
  if (error || type === "error" || type === "response.failed") return "error";
  if (!Array.isArray(choices)) return OPENING_EVENTS.includes(type) ? "opening" : "content";
  // A chat begins with chunks that have only a role, or no choices.
  const hasContent = (choice: any) =>
    choice.finish_reason ||
    choice.text ||
    Object.entries(choice.delta ?? {}).some(([key, value]) => key !== "role" && value);
  return choices.some(hasContent) ? "content" : "opening";
}

/** Describes a model with both OpenAI's and Anthropic's fields. */
function modelEntry(id: string) {
  return {
    id,
    object: "model",
    created: 0,
    owned_by: "gateway",
    type: "model",
    display_name: id,
    created_at: new Date(0),
  };
}

const PRIVATE = { headers: { "cache-control": "private, no-store" } };

function list(names: string[]): Response {
  const page = { has_more: false, first_id: names.at(0) ?? null, last_id: names.at(-1) ?? null };
  return Response.json({ object: "list", data: names.map(modelEntry), ...page }, PRIVATE);
}

function describe(names: string[], path: string): Response {
  try {
    const name = decodeURIComponent(path.slice(LIST_PATH.length + 1));
    return names.includes(name) ? Response.json(modelEntry(name), PRIVATE) : unknownModel();
  } catch {
    return unknownModel();
  }
}

function unknownModel(): Response {
  return errorResponse(
    404,
    "model_not_found",
    `The model does not exist, or you may not use it. See GET ${LIST_PATH}.`,
  );
}

/** Builds an error in a format that the OpenAI and Anthropic SDKs can display. */
function errorResponse(status: number, code: string, message: string): Response {
  return Response.json(
    { type: "error", error: { type: "invalid_request_error", code, message } },
    { status, ...PRIVATE },
  );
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
    return text.trimStart().startsWith("{") ? JSON.parse(text, keepDigits) : undefined;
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
