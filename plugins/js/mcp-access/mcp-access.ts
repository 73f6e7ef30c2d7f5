// Controls who can list and call each tool of an MCP server. List it after authentication:
//
//   plugins:
//     - name: module/mcp-access
//       config:
//         tools: { support: [search, "get_*"], "scope:tickets:write": ["*"] }
//
// The module inspects the body, because clients that use older protocol revisions send no `Mcp-Name` header.

import { Buffer } from "node:buffer";
import type { ConfigSchema, Context } from "dgate";
import { eventStream, events, type ServerEvent } from "dgate/events";
import { count } from "dgate/metrics";

export const configSchema = {
  description: "Controls who can list and call each tool of an MCP server.",
  type: "object",
  properties: {
    tools: {
      type: "object",
      description:
        "The allowed tools for each consumer group, or for each OAuth scope as `scope:NAME`. A name that ends with `*` is a prefix.",
      additionalProperties: {
        type: "array",
        items: { type: "string", pattern: "^[^*]*[*]?$", "x-expect": "a tool's name, or a prefix followed by *" },
      },
    },
    origins: {
      type: "array",
      items: {
        type: "string",
        pattern: "^[a-z][a-z0-9+.-]*://[^A-Z/?#*]+$",
        "x-expect": "an origin in lower case without a path, such as https://app.example.com",
      },
      default: [],
      description:
        "The web pages that may call the server, such as `https://app.example.com`. Clients that send no `Origin` header are not affected.",
    },
    step_up: {
      type: "object",
      description: "Also lists the tools that another scope would allow. Calling one asks the client for that scope.",
      properties: {
        resource_metadata: {
          type: "string",
          pattern: "^https?://[!#-Z_a-z~]+$",
          "x-expect": "the URL of the protected resource metadata, as in the jwt plugin",
          description: "The URL of the protected resource metadata, as in `jwt`.",
        },
      },
      required: ["resource_metadata"],
      additionalProperties: false,
    },
  },
  required: ["tools"],
  additionalProperties: false,
} satisfies ConfigSchema;

interface Config {
  tools: Record<string, string[]>;
  origins: string[];
  step_up?: { resource_metadata: string };
}

type Message = Record<string, any>;
type IsAllowed = (tool: unknown) => boolean;

const SCOPE_PREFIX = "scope:";
/** The characters of a scope (RFC 6749, section 3.3). */
const VALID_SCOPE = /^[!#-[\]-~]+$/;
const MESSAGE_KEYS = ["jsonrpc", "id", "method", "params", "result", "error"];
/** For each method, the parameter that `Mcp-Name` repeats. */
const NAME_PARAMETERS = new Map([
  ["tools/call", "name"],
  ["prompts/get", "name"],
  ["resources/read", "uri"],
]);
/** JSON-RPC error codes. */
const PARSE_ERROR = -32700;
const INVALID_REQUEST = -32600;
const INVALID_PARAMS = -32602;
const INTERNAL_ERROR = -32603;
const HEADER_MISMATCH = -32020;

export const position = "listed";

export async function requestHandler(ctx: Context<Config | undefined>): Promise<Response> {
  const { request } = ctx;
  const config = readConfig(ctx);
  const origin = request.headers.get("origin");
  if (origin !== null && !config.origins.includes(origin)) {
    // MCP specifies this error without an ID.
    return rpcError(403, undefined, INVALID_REQUEST, "Forbidden: this Origin is not in the gateway's `origins`");
  }
  const isAllowed = toolFilter(config, ctx.consumer);
  if (request.headers.has("upgrade")) return invalidRequest(null, "WebSockets are not supported");
  if (request.method !== "POST") {
    if (request.body !== null) return invalidRequest(null, "only POST can have a body");
    // The stream of a GET can carry the response to an earlier `tools/list`.
    return filterResponse(await ctx.next(), null, listFilter(config, isAllowed));
  }

  if (!hasJsonType(request)) return invalidRequest(null, "Content-Type must be application/json");
  const message = parseMessage(await request.text());
  if (message instanceof Response) return message;
  const id = requestId(message);
  const problem = findAmbiguity(message);
  if (problem) return invalidRequest(id, problem);
  const header = findMismatchedHeader(message, request.headers);
  if (header) return rpcError(400, id, HEADER_MISMATCH, `Header mismatch: ${header} differs from the body`);
  if (message.method === "tools/call") {
    const tool = message.params?.name;
    ctx.log.tool = tool;
    if (!isAllowed(tool)) {
      count("tool_calls_refused");
      const scope = scopeToRequest(config, tool);
      if (scope !== undefined) return insufficientScope(config, ctx.consumer, id, scope);
      // Clients end their session on other errors with a status other than 200.
      return rpcError(200, id, INVALID_PARAMS, `Unknown tool: ${JSON.stringify(tool)}`);
    }
  }
  const response = await ctx.next(request, jsonContent(request, message));
  if (message.method !== "tools/list") return response;
  return await filterResponse(response, id, listFilter(config, isAllowed));
}

/** In a route's `modules`, there is no `config`, so the tools come from `env`. */
function readConfig(ctx: Context<Config | undefined>): Config {
  if (ctx.config) return ctx.config;
  const tools: Config["tools"] | undefined = ctx.env.TOOLS;
  if (typeof tools !== "object") throw new Error("list the module in `plugins`, with `tools` in its `config`");
  return { tools, origins: [] };
}

function toolFilter({ tools }: Config, consumer: Context["consumer"]): IsAllowed {
  const roles = [...(consumer?.groups ?? []), ...scopesIn(consumer?.metadata).map((scope) => SCOPE_PREFIX + scope)];
  return filterForRoles(tools, roles);
}

/** With `step_up`, the tools of every scope are listed too. */
function listFilter({ tools, step_up }: Config, isAllowed: IsAllowed): IsAllowed {
  if (step_up === undefined) return isAllowed;
  const hasScope = filterForRoles(tools, scopeRoles(tools));
  return (tool) => isAllowed(tool) || hasScope(tool);
}

function scopeRoles(tools: Config["tools"]): string[] {
  const isScope = (role: string) => role.startsWith(SCOPE_PREFIX) && VALID_SCOPE.test(role.slice(SCOPE_PREFIX.length));
  return Object.keys(tools).filter(isScope);
}

function filterForRoles(tools: Config["tools"], roles: string[]): IsAllowed {
  const filters = roles.filter((role) => Object.hasOwn(tools, role)).map((role) => filterForNames(tools[role]));
  return filters.length === 1 ? filters[0] : (tool) => filters.some((isAllowed) => isAllowed(tool));
}

const filtersByNames = new WeakMap<string[], IsAllowed>();

/** Returns the filter for one role's list, which is prepared only once. */
function filterForNames(names: string[]): IsAllowed {
  let filter = filtersByNames.get(names);
  if (filter !== undefined) return filter;
  const exactNames = new Set(names);
  const prefixes = names.filter((name) => name.endsWith("*")).map((name) => name.slice(0, -1));
  filter = (tool) =>
    typeof tool === "string" && (exactNames.has(tool) || prefixes.some((prefix) => tool.startsWith(prefix)));
  filtersByNames.set(names, filter);
  return filter;
}

/** With `step_up`, returns the scope that allows a tool by the most specific name, so that a client asks for little. */
function scopeToRequest({ tools, step_up }: Config, tool: unknown): string | undefined {
  if (step_up === undefined || typeof tool !== "string") return undefined;
  const specificity = (name: string) => (name === tool ? Number.MAX_SAFE_INTEGER : name.length);
  const [best] = scopeRoles(tools)
    .flatMap((role) => tools[role].map((name) => ({ scope: role.slice(SCOPE_PREFIX.length), name })))
    .filter(({ name }) => (name.endsWith("*") ? tool.startsWith(name.slice(0, -1)) : tool === name))
    .sort((a, b) => specificity(b.name) - specificity(a.name));
  return best?.scope;
}

/** The challenge repeats the token's scopes, because clients replace theirs with those that it names. */
function insufficientScope({ step_up }: Config, consumer: Context["consumer"], id: unknown, scope: string): Response {
  const scopes = new Set([...scopesIn(consumer?.metadata).filter((granted) => VALID_SCOPE.test(granted)), scope]);
  const response = rpcError(403, id, INVALID_REQUEST, `Forbidden: this tool needs the scope ${scope}`);
  const parameters = `scope="${[...scopes].join(" ")}", resource_metadata="${step_up?.resource_metadata}"`;
  response.headers.set("www-authenticate", `Bearer error="insufficient_scope", ${parameters}`);
  return response;
}

/** Authorization servers use `scope` or `scp`, either as a list or as a string with spaces. */
function scopesIn(claims: any): string[] {
  if (claims?.scope === undefined && claims?.scp === undefined) return [];
  const values = [claims?.scope, claims?.scp].flat().filter((value) => typeof value === "string");
  return values.flatMap((value) => value.split(" "));
}

/** The ID for an error response, or null if the message has no valid one. */
function requestId({ id }: Message): unknown {
  return typeof id === "string" || typeof id === "number" || id?.rawJSON !== undefined ? id : null;
}

/** Returns an error message if a server that ignores case could interpret the call differently from this module. */
function findAmbiguity(message: Message): string | undefined {
  const { method = "", params } = message;
  if (Object.keys(message).some((key) => !MESSAGE_KEYS.includes(key))) return "the message has an unknown key";
  if (typeof method !== "string" || !/^[\w/.$-]*$/.test(method)) return "invalid `method`";
  if (/^tools\//i.test(method) && method !== "tools/call" && method !== "tools/list") return "unknown method for tools";
  if (method !== "tools/call") return undefined;
  const hasOtherName = Object.keys(params ?? {}).some((key) => key !== "name" && key.toLowerCase() === "name");
  return hasOtherName ? "invalid key in `params`" : undefined;
}

/** Returns the name of a header that contradicts the body, because some servers trust the headers. */
function findMismatchedHeader({ method = "", params }: Message, headers: Headers): string | undefined {
  if ((headers.get("mcp-method") ?? method) !== method) return "Mcp-Method";
  const version = params?._meta?.["io.modelcontextprotocol/protocolVersion"];
  if (version !== undefined && (headers.get("mcp-protocol-version") ?? version) !== version) {
    return "MCP-Protocol-Version";
  }
  const parameter = NAME_PARAMETERS.get(method);
  if (parameter === undefined) return undefined;
  const name = String(params?.[parameter]);
  const header = headers.get("mcp-name");
  if (header === null || header === name) return undefined;
  return header === `=?base64?${Buffer.from(name).toString("base64")}?=` ? undefined : "Mcp-Name";
}

async function filterResponse(response: Response, id: unknown, isAllowed: IsAllowed): Promise<Response> {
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
    return rpcError(502, id, INTERNAL_ERROR, "The response of the MCP server is neither JSON nor an event stream");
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
  const parsed = parseJson(text);
  for (const { result } of Array.isArray(parsed) ? parsed : [parsed]) {
    if (!Array.isArray(result?.tools)) continue;
    result.tools = result.tools.filter((tool: { name?: unknown }) => isAllowed(tool.name));
    // The list now depends on the consumer.
    result.cacheScope &&= "private";
  }
  return JSON.stringify(parsed);
}

function invalidRequest(id: unknown, problem: string): Response {
  return rpcError(400, id, INVALID_REQUEST, `Invalid request: ${problem}`);
}

function rpcError(status: number, id: unknown, code: number, message: string): Response {
  const body = JSON.stringify({ jsonrpc: "2.0", id, error: { code, message } });
  return new Response(body, { status, headers: { "content-type": "application/json" } });
}

/** Finds each number that JavaScript may write differently. A match inside a string only costs time. */
const FRAGILE_NUMBER = /[:,[]\s*(-?\d+[.eE][\d.eE+-]*|-?\d{16,}|-0)/g;

/** Parses JSON with `keepDigits`, but only if a number needs it, because a reviver is slow. */
function parseJson(text: string): any {
  // `matchAll` would compile the pattern again for each call.
  FRAGILE_NUMBER.lastIndex = 0;
  for (let match = FRAGILE_NUMBER.exec(text); match !== null; match = FRAGILE_NUMBER.exec(text)) {
    if (String(Number(match[1])) !== match[1]) return JSON.parse(text, keepDigits);
  }
  return JSON.parse(text);
}

/** Keeps each number as it was written, because JavaScript would round a 64-bit ID and shorten 1.0. */
function keepDigits(_key: string, value: unknown, { source }: { source: string }): unknown {
  return typeof value === "number" && String(value) !== source ? JSON.rawJSON(source) : value;
}

function hasJsonType({ headers }: Request): boolean {
  return /^application\/json/i.test(headers.get("content-type") ?? "");
}

/** Parses a request body as one message. Returns the error response for any other body. */
function parseMessage(text: string): Message | Response {
  try {
    const message = parseJson(text);
    const isObject = /^\s*\{/.test(text);
    return isObject ? message : invalidRequest(null, "the body must be one JSON-RPC message, not a batch");
  } catch {
    return rpcError(400, null, PARSE_ERROR, "Parse error: the body is not valid JSON");
  }
}

/** Reserializes the body, so the upstream parses exactly what was checked, even if the original had duplicate keys. */
function jsonContent(request: Request, body: object): { headers: Headers; body: string } {
  const headers = new Headers(request.headers);
  headers.set("content-type", "application/json");
  headers.delete("content-encoding");
  return { headers, body: JSON.stringify(body) };
}
