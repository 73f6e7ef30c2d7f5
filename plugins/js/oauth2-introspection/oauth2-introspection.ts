// Authenticates bearer tokens at an OAuth 2.0 introspection endpoint (RFC 7662).
//
//   plugins:
//     - name: module/oauth2-introspection
//       config: { url: "https://id.example.com/introspect", client_id: gateway, client_secret: "${secret:id}", audience: orders }
import { type Context, HttpError } from "dgate";
import * as cache from "dgate/cache";
import { createHmac } from "dgate/crypto";

export const credentials = [{ header: "authorization", hide: { unless: "forward_token" } }];

export const configSchema = {
  description: "Authenticates opaque OAuth 2.0 tokens at an introspection endpoint.",
  type: "object",
  properties: {
    url: {
      type: "string",
      pattern: "^https?://",
      "x-expect": "an http:// or https:// URL",
      description:
        "The provider's introspection endpoint. A private address must be in the module's `permissions.net`.",
    },
    client_id: { type: "string", description: "The gateway's client ID at the provider." },
    client_secret: {
      type: "string",
      writeOnly: true,
      description: "The gateway's client secret, which is sent with HTTP Basic authentication.",
    },
    audience: {
      type: "string",
      minLength: 1,
      description: "A value that the token's `aud` must contain. Required, unless `allow_missing_audience` is set.",
    },
    allow_missing_audience: {
      type: "boolean",
      default: false,
      description: "Whether access tokens without `aud` are accepted.",
    },
    leeway_seconds: {
      type: "integer",
      minimum: 0,
      default: 30,
      description: "Clock skew allowed for `nbf` and `exp`.",
    },
    scopes: { type: "array", items: { type: "string" }, default: [], description: "Scopes that are all required." },
    cache_seconds: {
      type: "integer",
      minimum: 0,
      default: 60,
      description:
        "How long each node caches an active token, but never beyond `exp`. A revoked token works for up to this time.",
    },
    timeout_ms: { type: "integer", minimum: 1, default: 3000, description: "Timeout of a call to the provider." },
    forward_token: {
      type: "boolean",
      default: false,
      description: "Whether the upstream receives the `Authorization` header.",
    },
  },
  required: ["url", "client_id", "client_secret"],
  if: { properties: { allow_missing_audience: { const: true } }, required: ["allow_missing_audience"] },
  else: { required: ["audience"] },
  additionalProperties: false,
};

interface Config {
  url: string;
  client_id: string;
  client_secret: string;
  audience?: string;
  allow_missing_audience: boolean;
  leeway_seconds: number;
  scopes: string[];
  cache_seconds: number;
  timeout_ms: number;
  forward_token: boolean;
}

interface Claims {
  active: boolean;
  sub?: string;
  username?: string;
  user_name?: string;
  user_id?: string;
  /** WSO2 reports `APPLICATION` for a token without a user. */
  aut?: string;
  client_id?: string;
  aud?: string | string[];
  scope?: string | string[];
  exp?: number;
  nbf?: number;
  token_type?: string;
  token_use?: string;
  typ?: string;
  cnf?: object;
}

/** The longest `ttl` of a cached value. */
const MAX_CACHE_SECONDS = 36_500 * 86_400;

/** Calls in progress by cache key, so that concurrent requests with the same token share one. */
const pending = new Map<string, Promise<Claims>>();

export function authenticate(ctx: Context<Config>) {
  const { config, request } = ctx;
  const token = /^Bearer +([\w.~+/-]+=*)$/i.exec(request.headers.get("authorization") ?? "")?.[1];
  if (!token) throw challenge(401, "the request has no bearer token");

  const key = cacheKey(token, config);
  const cached = cache.getSync<Claims>(key);
  // Cached claims are checked too, because each route can have its own audience and scopes.
  if (cached) return identify(cached, config);
  return introspectOnce(token, key, ctx).then(
    (claims) => identify(claims, config),
    (error) => {
      throw new HttpError(503, { reason: `token introspection failed: ${error}`, headers: { "retry-after": "5" } });
    },
  );
}

/** Returns the consumer, or throws if the claims do not satisfy the configuration. */
function identify(claims: Claims, config: Config) {
  const problem = tokenProblem(claims, config) ?? audienceProblem(claims, config);
  if (problem) throw challenge(401, problem, "invalid_token");
  const name = consumerName(claims);
  if (!name) throw challenge(401, "the token has no `sub`, `username` or `client_id`", "invalid_token");
  const scopeList = typeof claims.scope === "string" ? claims.scope : [claims.scope].flat().join(" ");
  const scopes = scopeList.split(" ").filter(Boolean);
  const missing = config.scopes.filter((scope) => !scopes.includes(scope));
  if (missing.length > 0) throw challenge(403, `the token lacks the scope ${missing.join(", ")}`, "insufficient_scope");

  return { name, groups: scopes, metadata: claims };
}

/** Only a token without a user identifies its application, or all its users would be one consumer. */
function consumerName(claims: Claims): string | undefined {
  if (typeof claims.sub === "string" && claims.sub !== "") return claims.sub;
  // In an application's own token, WSO2's `username` is the developer who has registered it.
  const users = claims.aut === "APPLICATION" ? [] : [claims.username, claims.user_name, claims.user_id];
  const name: unknown = [claims.sub, ...users, claims.client_id].find((value) => (value ?? "") !== "");
  return typeof name === "string" || typeof name === "number" ? String(name) : undefined;
}

const ACCESS_TOKEN_TYPE = /^(bearer|access|(urn:ietf:params:oauth:token-type:)?access_token|at\+jwt)$/i;
/** All that Django OAuth Toolkit reports. It knows only access tokens, so it names no type. */
const DJANGO_CLAIMS = ["active", "aud", "client_id", "exp", "scope", "username"];

function isOtherType(type: string | undefined): boolean {
  if (!type) return false;
  // WSO2 reports the format of an access token, and `Refresh` for a refresh token.
  return !ACCESS_TOKEN_TYPE.test(type) && !/^jwt$/i.test(type);
}

function tokenProblem(claims: Claims, { leeway_seconds: leeway }: Config): string | undefined {
  const now = Date.now() / 1000;
  if (!claims.active) return "the provider reports the token as inactive";
  // The comparisons are negated, so that a time that is not a number fails them.
  if (!((claims.nbf ?? 0) <= now + leeway)) return "the token is not valid yet: check the clocks and `leeway_seconds`";
  if (!(now - leeway < (claims.exp ?? Infinity))) return "the token has expired";
  if (claims.cnf) return "the token is bound to a key, and needs a proof of possession";
  // Providers also report refresh and ID tokens as active.
  const hasOtherType = isOtherType(claims.token_type) || isOtherType(claims.token_use);
  if (hasOtherType || /^(id|refresh|offline)$/i.test(claims.typ ?? "")) return "the token is not an access token";
}

function audienceProblem(claims: Claims, config: Config): string | undefined {
  if (config.audience && claims.aud === config.audience) return undefined;
  const audiences = [claims.aud ?? []].flat();
  if (config.audience && audiences.includes(config.audience)) return undefined;
  if (audiences.length > 0) return `the token is for ${audiences.join(", ")}, which does not match \`audience\``;
  if (!config.allow_missing_audience) return "the token has no `aud`: set `allow_missing_audience` to accept it";
  // Some providers describe a refresh token with neither an audience nor a type.
  if (claims.token_type || claims.token_use || ACCESS_TOKEN_TYPE.test(claims.typ ?? "")) return undefined;
  if (claims.exp && Object.keys(claims).every((claim) => DJANGO_CLAIMS.includes(claim))) return undefined;
  return "the token has neither `aud` nor `token_type`, so it may be a refresh token";
}

/** A copy of this plugin shares the namespace's cache. Without the secret, no module can find or forge an entry. */
function cacheKey(token: string, config: Config): string {
  const inputs = JSON.stringify([config.url, config.client_id, config.cache_seconds, token]);
  return createHmac("sha256", config.client_secret).update(inputs).digest("base64");
}

function introspectOnce(token: string, key: string, ctx: Context<Config>): Promise<Claims> {
  let call = pending.get(key);
  if (!call) {
    call = introspect(token, key, ctx.config).finally(() => pending.delete(key));
    pending.set(key, call);
    // Other requests still need the result if this client disconnects.
    ctx.waitUntil(call.catch(() => {}));
  }
  return call;
}

async function introspect(token: string, key: string, config: Config): Promise<Claims> {
  const client = `${encodeURIComponent(config.client_id)}:${encodeURIComponent(config.client_secret)}`;
  const response = await fetch(config.url, {
    method: "POST",
    headers: { authorization: `Basic ${btoa(client)}`, accept: "application/json" },
    body: new URLSearchParams({ token, token_type_hint: "access_token" }),
    redirect: "manual",
    signal: AbortSignal.timeout(config.timeout_ms),
  });
  const body = (await response.json().catch(() => null)) as (Claims & { error?: string }) | null;
  // This error is about the client's token, and not about the provider.
  if (body?.error === "unsupported_token_type") return { active: false };
  if (!response.ok) throw new Error(`the provider responded with status ${response.status}`);
  if (typeof body?.active !== "boolean") throw new Error("the provider's response has no boolean `active`");

  // Inactive tokens are not cached, so that random tokens cannot fill the cache.
  const seconds = Math.floor(
    Math.min(config.cache_seconds, MAX_CACHE_SECONDS, (body.exp ?? Infinity) - Date.now() / 1000),
  );
  if (body.active && seconds > 0) cache.setSync(key, body, { ttl: `${seconds}s` });
  return body;
}

/** The client sees the OAuth 2.0 `error`. Only the log shows the `reason`. */
function challenge(status: number, reason: string, error?: string): HttpError {
  const headers = { "www-authenticate": error ? `Bearer error="${error}"` : "Bearer" };
  return new HttpError(status, { reason, headers });
}
