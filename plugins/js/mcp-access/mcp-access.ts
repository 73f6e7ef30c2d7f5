// Controls which consumer groups can list and call each tool of an MCP server. The module inspects the body, because clients that use older protocol revisions send no `Mcp-Name` header.

import type { Context } from "dgate";
import { eventStream, events, type ServerEvent } from "dgate/events";
import { count } from "dgate/metrics";

/** The type of `env.TOOLS`: the allowed tools by group. A name that ends with `*` is a prefix. */
type Tools = Record<string, string[]>;
type IsAllowed = (tool: unknown) => boolean;

const MESSAGE_KEYS = ["jsonrpc", "id", "method", "params", "result", "error"];
/** JSON-RPC error codes. */
const INVALID_REQUEST = -32600;
const INVALID_PARAMS = -32602;
const INTERNAL_ERROR = -32603;

export async function requestHandler(ctx: Context): Promise<Response> {
  const { request } = ctx;
  const isAllowed = toolFilter(ctx);
  if (request.headers.has("upgrade")) return invalidRequest("WebSockets are not supported");
  if (request.method !== "POST") {
    if (request.body !== null) return invalidRequest("only POST can have a body");
    // The stream of a GET can carry the response to an earlier `tools/list`.
    return filterResponse(await ctx.next(), isAllowed);
  }

  const message = await readObject(request);
  if (!message) return invalidRequest("the body must be one JSON-RPC message, not a batch");
  const problem = findAmbiguity(message, request.headers);
  if (problem) return invalidRequest(problem);
  if (message.method === "tools/call") {
    const tool = message.params?.name;
    ctx.log.tool = tool;
    if (!isAllowed(tool)) {
      count("tool_calls_refused");
      // Clients end their session on any status other than 200.
      return rpcError(200, message.id, INVALID_PARAMS, `Unknown tool: ${JSON.stringify(tool)}`);
    }
  }
  const response = await ctx.next(withBody(request, message));
  return message.method === "tools/list" ? filterResponse(response, isAllowed) : response;
}

function toolFilter(ctx: Context): IsAllowed {
  const tools: Tools | undefined = ctx.env.TOOLS;
  if (typeof tools !== "object") throw new Error("the module needs `TOOLS: {json: …}` in `env`");
  const groups = ctx.consumer?.groups ?? [];
  const names = Object.entries(tools).flatMap(([group, names]) => (groups.includes(group) ? names : []));
  return (tool) =>
    typeof tool === "string" &&
    names.some((name) => (name.endsWith("*") ? tool.startsWith(name.slice(0, -1)) : tool === name));
}

/** Returns an error message if a server could interpret the call differently from this module, because some servers ignore case or trust the headers. */
function findAmbiguity(message: Record<string, any>, headers: Headers): string | undefined {
  const { method = "", params } = message;
  if (Object.keys(message).some((key) => !MESSAGE_KEYS.includes(key))) return "the message has an unknown key";
  if (typeof method !== "string" || !/^[\w/.$-]*$/.test(method)) return "invalid `method`";
  if (/^tools\//i.test(method) && method !== "tools/call" && method !== "tools/list") return "unknown method for tools";
  if ((headers.get("mcp-method") ?? method) !== method) return "Mcp-Method differs from the body";
  if (method !== "tools/call") return undefined;
  if (Object.keys(params ?? {}).some((key) => key !== "name" && key.toLowerCase() === "name"))
    return "invalid key in `params`";
  const name = String(params?.name);
  const encoded = `=?base64?${btoa(String.fromCharCode(...new TextEncoder().encode(name.slice(0, 1024))))}?=`;
  return [null, name, encoded].includes(headers.get("mcp-name")) ? undefined : "Mcp-Name differs from the body";
}

async function filterResponse(response: Response, isAllowed: IsAllowed): Promise<Response> {
  if (!response.ok || response.body === null) return response;
  response.headers.set("cache-control", "private, no-store");
  if (response.headers.get("content-type")?.toLowerCase().startsWith("text/event-stream")) {
    return eventStream(filterEvents(events(response), isAllowed), response);
  }
  const text = await response.text();
  // The body of a 202 response may not be a JSON-RPC message.
  if (response.status === 202) return new Response(null, response);
  try {
    return new Response(text && filterMessage(text, isAllowed), response);
  } catch {
    return rpcError(502, null, INTERNAL_ERROR, "The response of the MCP server is neither JSON nor an event stream");
  }
}

async function* filterEvents(stream: AsyncIterable<ServerEvent>, isAllowed: IsAllowed): AsyncGenerator<ServerEvent> {
  for await (const event of stream) {
    const isMessage = /^\s*[{[]/.test(event.data);
    yield isMessage ? { ...event, data: filterMessage(event.data, isAllowed) } : event;
  }
}

/** Removes hidden tools and preserves the pagination cursor. Throws if `text` is not JSON. */
function filterMessage(text: string, isAllowed: IsAllowed): string {
  const parsed = JSON.parse(text, keepDigits);
  for (const { result } of [parsed].flat()) {
    if (!Array.isArray(result?.tools)) continue;
    result.tools = result.tools.filter((tool: { name?: unknown }) => isAllowed(tool.name));
    // The list now depends on the consumer.
    result.cacheScope &&= "private";
  }
  return JSON.stringify(parsed);
}

function invalidRequest(problem: string): Response {
  return rpcError(400, null, INVALID_REQUEST, `Invalid request: ${problem}`);
}

function rpcError(status: number, id: unknown, code: number, message: string): Response {
  const body = JSON.stringify({ jsonrpc: "2.0", id: id ?? null, error: { code, message } });
  return new Response(body, { status, headers: { "content-type": "application/json" } });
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
