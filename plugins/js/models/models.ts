// Serves an allowlist of language models, each with its providers, weights and fallback. List it on a route for
// `/v1/**` and `/v1beta/**`, after authentication and `token-usage`:
//
//   plugins:
//     - name: module/models
//       config:
//         models:
//           "claude-*": { groups: [research], providers: [{ service: anthropic }] }
//           smart: { providers: [{ service: openai, model: gpt-5 }, { service: azure, model: gpt-5 }] }

import type { ConfigSchema, Context } from "dgate";
import * as cache from "dgate/cache";
import { recordFailure, recordSuccess } from "dgate/conditions";
import { createHash } from "dgate/crypto";
import { events, type ServerEvent } from "dgate/events";
import { count } from "dgate/metrics";

const providerSchema = {
  type: "object",
  properties: {
    service: {
      type: "string",
      minLength: 1,
      description: "The service that receives the request, through its own plugins.",
    },
    model: {
      type: "string",
      minLength: 1,
      description: "The provider's name for the model. By default, the requested name.",
    },
    weight: {
      type: "number",
      minimum: 0,
      description: "The share of consumers. Providers with a weight are tried before those without one.",
    },
    prefix: {
      type: "string",
      pattern: "^(/[^/?#]+)*/?$",
      "x-expect": "a path such as /v1beta/openai",
      description: "Replaces `/v1` in the path.",
    },
  },
  required: ["service"],
  additionalProperties: false,
};

export const configSchema = {
  description: "Routes requests for language models to their providers.",
  type: "object",
  properties: {
    models: {
      type: "object",
      description: "The models that clients may request. Names can contain `*`, and the longest match wins.",
      minProperties: 1,
      additionalProperties: {
        type: "object",
        properties: {
          groups: {
            type: "array",
            items: { type: "string" },
            description:
              "The consumer groups that may use the model: by default, everyone. Other consumers get 404, even if a shorter name matches too.",
          },
          providers: {
            type: "array",
            items: providerSchema,
            minItems: 1,
            maxItems: 50,
            description: "The providers of the model.",
          },
        },
        required: ["providers"],
        additionalProperties: false,
      },
    },
    fallback_on: {
      type: "array",
      items: {
        type: ["integer", "string"],
        minimum: 400,
        maximum: 599,
        pattern: "^[45]xx$",
        "x-expect": "a status from 400 to 599, 4xx or 5xx",
      },
      default: [401, 402, 403, 408, 429, "5xx"],
      description: "The statuses after which the next provider is tried. Timeouts appear as 504.",
    },
    extra_paths: {
      type: "array",
      items: {
        type: "string",
        pattern: "^/v1(/[A-Za-z0-9_-]+)+$",
        "x-expect": "a path such as /v1/images/generations",
      },
      default: [],
      description: "Further paths that accept a POST with `model` in a JSON body, such as `/v1/images/generations`.",
    },
  },
  required: ["models"],
  additionalProperties: false,
} satisfies ConfigSchema;

interface Config {
  models: Record<string, Model>;
  fallback_on: (number | string)[];
  extra_paths: string[];
}

interface Model {
  groups?: string[];
  providers: Provider[];
}

interface Provider {
  service: string;
  model?: string;
  weight?: number;
  prefix?: string;
}

/** Other paths are rejected, because a provider's key also grants access to its files, batches and stored responses. */
const PATHS = [
  "/v1/chat/completions",
  "/v1/completions",
  "/v1/embeddings",
  "/v1/messages",
  "/v1/messages/count_tokens",
  "/v1/responses",
  "/v1/responses/compact",
  "/v1/responses/input_tokens",
];
/** Google's SDKs use either version by default. */
const INTERACTION_PATHS = ["/v1/interactions", "/v1beta/interactions"];
/** Gemini's own API, which has the model in its path. */
const GEMINI_PATH =
  /^\/v1(?:beta)?\/models\/([\w.-]+):(generateContent|streamGenerateContent|countTokens|embedContent|batchEmbedContents)$/;
/** Lists whose items can make the provider run another model, such as Anthropic's advisor tool. */
const FIELDS_WITH_MODELS = ["tools", "fallbacks"];
const LIST_PATH = "/v1/models";
const MAX_NAME_LENGTH = 200;
const DEFAULT_COOLDOWN_MS = 10_000;
const MAX_COOLDOWN_MS = 300_000;
/**
 * How long to wait for a stream's first content. The stream is then forwarded without fallback, so that the client
 * receives the headers and pings.
 */
const MAX_HOLD_MS = 15_000;
/** A provider rejects the gateway's key, or its account has no credit. Neither ends by itself. */
const ACCOUNT_STATUSES = [401, 402];
/** The number of failures in a row that raise a condition. */
const LASTING_FAILURES = 5;
/** Events without content, after which a fallback is still possible. */
const OPENING_EVENTS = ["message_start", "ping", "response.created", "response.in_progress", "response.queued"];

export const position = "listed";

export async function requestHandler(ctx: Context<Config | undefined>): Promise<Response> {
  const config = readConfig(ctx);
  const groups = ctx.consumer?.groups ?? [];
  const { request } = ctx;
  const { method } = request;
  const path = ctx.url.pathname;
  if (method === "GET" && path === LIST_PATH) return list(config, groups);
  if (method === "GET" && path.startsWith(`${LIST_PATH}/`)) return describe(config, groups, path);
  const modelInPath = GEMINI_PATH.exec(path)?.[1];
  const isInteraction = INTERACTION_PATHS.includes(path);
  if (method !== "POST" || !(isApiPath(config, path) || isInteraction || modelInPath !== undefined))
    return errorResponse(404, "unknown_url", `Unknown endpoint: ${method} ${path}`);

  const body = hasJsonType(request) ? parseObject(await request.text()) : undefined;
  if (body !== undefined && modelInPath !== undefined) body.model = modelInPath;
  if (typeof body?.model !== "string")
    return errorResponse(400, "invalid_body", "The body must be a JSON object with `model`.");
  // Some providers treat keys as case-insensitive, or read additional models from `models`. Gemini runs an `agent`.
  const otherKeys = isInteraction ? /^(models?|agent)$/iu : /^models?$/iu;
  const otherKey = Object.keys(body).find((key) => key !== "model" && otherKeys.test(key));
  if (otherKey) return errorResponse(400, "invalid_body", `\`${otherKey}\` is not allowed: use \`model\`.`);
  ctx.log.requested_model = body.model;
  const name = allowedEntry(config, groups, body.model);
  if (name === undefined) return unknownModel();
  for (const field of FIELDS_WITH_MODELS) {
    if (body[field] === undefined) continue;
    const isAllowed = modelsIn(body[field]).every((model) => allowedEntry(config, groups, model) !== undefined);
    if (!isAllowed) return unknownModel(`A model in \`${field}\``);
  }
  return await tryProviders(ctx, config, name, body);
}

function isApiPath(config: Config, path: string): boolean {
  return PATHS.includes(path) || config.extra_paths.includes(path);
}

/** In a route's `modules`, there is no `config`, so the models come from `env`. */
function readConfig(ctx: Context<Config | undefined>): Config {
  if (ctx.config) return ctx.config;
  const models: Config["models"] | undefined = ctx.env.MODELS;
  if (typeof models !== "object") throw new Error("list the module in `plugins`, with `models` in its `config`");
  return { models, fallback_on: [429, "5xx"], extra_paths: [] };
}

// The allowlist

/** Returns the key in `models` for a requested name, if one of the groups may use it. */
function allowedEntry({ models }: Config, groups: readonly string[], requested: string): string | undefined {
  const { patterns, namesByLowerCase } = catalogueOf(models);
  const isExact = !requested.includes("*") && Object.hasOwn(models, requested);
  const name = isExact ? requested : patterns.find((pattern) => matches(pattern, requested));
  if (name === undefined || !mayUse(groups, models[name]) || models[name].providers.length === 0) return undefined;
  if (isExact) return name;

  // The client chooses what the provider gets here. Some providers ignore case and surrounding spaces, so another
  // spelling must not evade a stricter entry.
  if (requested.length > MAX_NAME_LENGTH || !/^[!-~]+$/.test(requested)) return undefined;
  const lowerCase = requested.toLowerCase();
  const nameInAnyCase =
    namesByLowerCase.get(lowerCase) ?? patterns.find((pattern) => matches(pattern.toLowerCase(), lowerCase));
  return mayUse(groups, models[nameInAnyCase ?? name]) ? name : undefined;
}

function mayUse(groups: readonly string[], model: Model): boolean {
  return model.groups === undefined || groups.some((group) => [model.groups].flat().includes(group));
}

function modelsIn(items: unknown): string[] {
  return Array.isArray(items) ? items.map((item) => item?.model).filter((model) => typeof model === "string") : [];
}

/** The keys of `models`, prepared for lookups. */
interface Catalogue {
  /** The keys with `*`: first those with the most literal characters, and then those with the fewest wildcards. */
  patterns: string[];
  /** The other keys. Of several spellings, the first counts. */
  namesByLowerCase: Map<string, string>;
}

const catalogues = new WeakMap<Config["models"], Catalogue>();

function catalogueOf(models: Config["models"]): Catalogue {
  let catalogue = catalogues.get(models);
  if (catalogue !== undefined) return catalogue;
  const literalLength = (pattern: string) => pattern.replaceAll("*", "").length;
  const patterns = Object.keys(models).filter((key) => key.includes("*"));
  const names = Object.keys(models).filter((key) => !key.includes("*"));
  catalogue = {
    patterns: patterns.sort((a, b) => literalLength(b) - literalLength(a) || a.length - b.length),
    namesByLowerCase: new Map(names.reverse().map((name) => [name.toLowerCase(), name])),
  };
  catalogues.set(models, catalogue);
  return catalogue;
}

function matches(pattern: string, name: string): boolean {
  const [start, ...middle] = pattern.split("*");
  const end = middle.pop() ?? "";
  if (!name.startsWith(start)) return false;
  let position = start.length;
  for (const part of middle) {
    const index = name.indexOf(part, position);
    if (index < 0) return false;
    position = index + part.length;
  }
  return name.slice(position).endsWith(end);
}

// Providers

/** Returns the first usable response for the entry `name`, or else the failure that helps the client most. */
async function tryProviders(ctx: Context, config: Config, name: string, body: Record<string, any>): Promise<Response> {
  const client = ctx.consumer?.name ?? ctx.client.ip ?? "";
  const providers = coolingDownLast(inWeightedOrder(config.models[name].providers, client), body.model);
  const failures: Response[] = [];
  const failedProviders: { provider: Provider; failure: Response }[] = [];
  let chosen: Response | undefined;
  for (const provider of providers) {
    const response = await callProvider(ctx, provider, body);
    const isLast = failures.length === providers.length - 1;
    const isFailure = hasFallbackStatus(config, response);
    if (!isFailure && (isLast || !isEventStream(response) || (await startsWithContent(response)))) {
      chosen = response;
      recordSuccess("model_provider_failing", providerKey(name, provider));
      break;
    }
    failures.push(response);
    if (!(await isGatewayRejection(response, ctx.id))) {
      startCooldown(provider, body.model, response);
      failedProviders.push({ provider, failure: response });
    }
    if (isLast) break;
    // Only a 429 can still become the client's response.
    if (response.status !== 429) discard(response);
    count("model_fallbacks", 1, { model: name, service: provider.service });
  }
  for (const { provider, failure } of failedProviders) reportFailure(name, provider, failure, chosen?.ok ?? false);
  chosen ??= mostUsefulFailure(failures);
  for (const failure of failures) if (failure !== chosen) discard(failure);
  return chosen;
}

function providerKey(name: string, { service, model, prefix }: Provider): string {
  return JSON.stringify([name, service, prefix, model]);
}

/** An account's failure is reported immediately, unless no provider has accepted the request. */
function reportFailure(name: string, provider: Provider, { ok, status }: Response, wasServed: boolean): void {
  const isAccountFailure = ACCOUNT_STATUSES.includes(status);
  const cause = ok ? "streams that fail before their first content" : `status ${status}`;
  const remedy = isAccountFailure ? ": check its API key and credit" : "";
  recordFailure("model_provider_failing", {
    key: providerKey(name, provider),
    count: isAccountFailure && wasServed ? LASTING_FAILURES : 1,
    summary: "a provider of language models keeps failing",
    detail: `service \`${provider.service}\` responds to requests for \`${name}\` with ${cause}${remedy}`,
  });
}

function callProvider(ctx: Context, provider: Provider, body: Record<string, any>): Promise<Response> {
  const model = provider.model ?? body.model;
  // `ctx.url` contains the normalized path that was checked.
  const { pathname } = ctx.url;
  const hasModelInPath = GEMINI_PATH.test(pathname);
  let path = pathname;
  if (hasModelInPath) path = pathname.replace(/[^/]+(?=:)/, () => model);
  else if (provider.prefix !== undefined && isApiPath(readConfig(ctx), pathname))
    path = provider.prefix.replace(/\/$/, "") + pathname.slice("/v1".length);
  const content = jsonContent(ctx.request, hasModelInPath ? geminiBody(body, model) : { ...body, model });
  const url = withPath(ctx.url, path);
  return ctx.next(url, { service: provider.service, method: "POST", headers: content.headers, body: content.body });
}

function withPath(url: URL, path: string): string {
  if (path === url.pathname) return url.href;
  const changed = new URL(url);
  changed.pathname = path;
  return changed.href;
}

/** Leaves the model to the path, except in a batch of embeddings, where each request must repeat it. */
function geminiBody({ model: _, ...body }: Record<string, any>, model: string): object {
  if (!Array.isArray(body.requests)) return body;
  return { ...body, requests: body.requests.map((request: object) => ({ ...request, model: `models/${model}` })) };
}

/**
 * Orders the providers by weighted rendezvous hashing. A client keeps its provider on every node, and if a provider
 * fails, only that provider's clients move.
 */
function inWeightedOrder(providers: Provider[], client: string): Provider[] {
  if (providers.length === 1) return providers;
  const score = ({ service, model, weight }: Provider) => {
    if (weight === undefined) return -1;
    const hash = createHash("sha256")
      .update(JSON.stringify([client, service, model]))
      .digest("hex");
    const fraction = (Number.parseInt(hash.slice(0, 8), 16) + 0.5) / 2 ** 32;
    return -weight / Math.log(fraction);
  };
  const scored = providers.map((provider) => ({ provider, score: score(provider) }));
  return scored.sort((a, b) => b.score - a.score).map(({ provider }) => provider);
}

// Cooldowns are stored in `dgate/cache`, which is bounded and shared by all workers of a node.

function cooldownKey({ service, model, prefix }: Provider, requested: string): string {
  return `cooldown:${JSON.stringify([service, prefix, model ?? requested])}`;
}

function coolingDownLast(providers: Provider[], requested: string): Provider[] {
  if (providers.length === 1) return providers;
  const isCoolingDown = providers.map((provider) => cache.getSync(cooldownKey(provider, requested)));
  return [...providers.filter((_, at) => !isCoolingDown[at]), ...providers.filter((_, at) => isCoolingDown[at])];
}

function startCooldown(provider: Provider, requested: string, failure: Response): void {
  const duration = Math.ceil(Math.min(retryAfterMs(failure) ?? DEFAULT_COOLDOWN_MS, MAX_COOLDOWN_MS));
  if (duration > 0) cache.setSync(cooldownKey(provider, requested), true, { ttl: `${duration}ms` });
}

/** The pause that a response asks for. Like the providers' SDKs, this prefers the header in milliseconds. */
function retryAfterMs({ headers }: Response): number | undefined {
  const isNumber = (value: string) => /^\d+(\.\d+)?$/.test(value);
  const milliseconds = headers.get("retry-after-ms") ?? "";
  if (isNumber(milliseconds)) return Number(milliseconds);
  const value = headers.get("retry-after") ?? "";
  if (isNumber(value)) return Number(value) * 1000;
  const date = value.endsWith("GMT") ? Date.parse(value) : Number.NaN;
  return Number.isNaN(date) ? undefined : Math.max(date - Date.now(), 0);
}

/** Whether one of the gateway's own limits or plugins rejected the request, which says nothing about the provider. */
async function isGatewayRejection(response: Response, requestId: string): Promise<boolean> {
  if (response.headers.get("content-type") !== "application/problem+json") return false;
  const problem: any = await response
    .clone()
    .json()
    .catch(() => undefined);
  return problem?.request_id === requestId && !/^(upstream_|no_endpoint$|circuit_open$)/.test(problem.code);
}

function hasFallbackStatus({ fallback_on }: Config, { status }: Response): boolean {
  return status >= 400 && (fallback_on.includes(status) || fallback_on.includes(`${Math.floor(status / 100)}xx`));
}

/** The last failure, or if all providers are rate limited, the one that lets the client retry soonest. */
function mostUsefulFailure(failures: Response[]): Response {
  const newestFirst = failures.toReversed();
  if (failures.some(({ status }) => status !== 429)) return newestFirst[0];
  const pause = (response: Response) => retryAfterMs(response) ?? Number.MAX_SAFE_INTEGER;
  return newestFirst.sort((a, b) => pause(a) - pause(b))[0];
}

function discard(response: Response): void {
  response.body?.cancel().catch(() => {});
}

// Streams

function isEventStream({ ok, headers }: Response): boolean {
  return ok && (headers.get("content-type")?.startsWith("text/event-stream") ?? false);
}

/**
 * Returns false for a stream that fails before its first content. Only a clone is read, so the original can bypass
 * JavaScript.
 */
async function startsWithContent(response: Response): Promise<boolean> {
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

// Responses of the gateway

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

function list(config: Config, groups: readonly string[]): Response {
  const names = Object.keys(config.models).filter((name) => !name.includes("*") && allowedEntry(config, groups, name));
  const page = { has_more: false, first_id: names.at(0) ?? null, last_id: names.at(-1) ?? null };
  return Response.json({ object: "list", data: names.map(modelEntry), ...page }, PRIVATE);
}

function describe(config: Config, groups: readonly string[], path: string): Response {
  try {
    const name = decodeURIComponent(path.slice(LIST_PATH.length + 1));
    return allowedEntry(config, groups, name) ? Response.json(modelEntry(name), PRIVATE) : unknownModel();
  } catch {
    return unknownModel();
  }
}

function unknownModel(subject = "The model"): Response {
  return errorResponse(
    404,
    "model_not_found",
    `${subject} does not exist, or you may not use it. See GET ${LIST_PATH}.`,
  );
}

/** Builds an error in a format that the OpenAI and Anthropic SDKs can display. */
function errorResponse(status: number, code: string, message: string): Response {
  return Response.json(
    { type: "error", error: { type: "invalid_request_error", code, message } },
    { status, ...PRIVATE },
  );
}

// Request bodies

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

/** Returns undefined unless the text is a JSON object. */
function parseObject(text: string): Record<string, any> | undefined {
  try {
    return /^\s*\{/.test(text) ? parseJson(text) : undefined;
  } catch {
    return undefined;
  }
}

/** Reserializes the body, so the upstream parses exactly what was checked, even if the original had duplicate keys. */
function jsonContent(request: Request, body: object): { headers: Headers; body: string } {
  const headers = new Headers(request.headers);
  headers.set("content-type", "application/json");
  headers.delete("content-encoding");
  return { headers, body: JSON.stringify(body) };
}
