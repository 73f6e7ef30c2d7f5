// Sends requests upstream with an access token from the OAuth 2.0 client credentials grant (RFC 6749, section 4.4).
//
//   plugins:
//     - name: module/oauth2-client-credentials
//       config: { url: "https://id.example.com/token", client_id: gateway, client_secret: "${secret:id}" }
import { type Context, HttpError } from "dgate";
import * as cache from "dgate/cache";
import { recordFailure, recordSuccess } from "dgate/conditions";
import { createHmac } from "dgate/crypto";

export const configSchema = {
  description: "Authenticates the gateway to an upstream with an OAuth 2.0 access token.",
  type: "object",
  properties: {
    url: {
      type: "string",
      pattern: "^https?://",
      "x-expect": "an http:// or https:// URL",
      description: "The provider's token endpoint. A private address must be in the module's `permissions.net`.",
    },
    client_id: { type: "string", description: "The gateway's client ID at the provider." },
    client_secret: { type: "string", writeOnly: true, description: "The gateway's client secret." },
    auth_method: {
      enum: ["client_secret_basic", "client_secret_post"],
      default: "client_secret_basic",
      description: "How the credentials are sent to the provider: with HTTP Basic authentication, or in the form.",
    },
    scopes: { type: "array", items: { type: "string" }, default: [], description: "The scopes to request." },
    parameters: {
      type: "object",
      additionalProperties: { type: "string" },
      default: {},
      description: "Further parameters of the token request, such as `audience` or `resource`.",
    },
    timeout_ms: { type: "integer", minimum: 1, default: 3000, description: "Timeout of a token request." },
  },
  required: ["url", "client_id", "client_secret"],
  additionalProperties: false,
};

interface Config {
  url: string;
  client_id: string;
  client_secret: string;
  auth_method: string;
  scopes: string[];
  parameters: Record<string, string>;
  timeout_ms: number;
}

interface Token {
  value: string;
  renewAt: number;
  expiresAt: number;
}

const DEFAULT_LIFETIME_SECONDS = 300;
/** The retry delay after a failed token request. */
const RETRY_MS = 1000;
/** An upstream that rejects every token causes at most one token request per interval. */
const DISCARD_INTERVAL_MS = 10_000;

/**
 * The token of one plugin entry in this engine. Engines share new tokens through `dgate/cache`. That
 * also serves the shadow copies of a rollout, which are not allowed to request a token.
 */
class TokenSource {
  #token?: Token;
  #pending?: Promise<void>;
  #retryAt = 0;
  #discardedAt = 0;
  #discardedValue?: string;
  /** Why the last token request failed. */
  failure = "the token has expired";

  /** Returns the token unless it is due for renewal. Unlike `get`, this needs no promise. */
  fresh(): string | undefined {
    return this.#token && Date.now() < this.#token.renewAt ? this.#token.value : undefined;
  }

  /** Returns a valid token, or undefined if none can be obtained. */
  async get(ctx: Context<Config>): Promise<string | undefined> {
    if (Date.now() >= Math.max(this.#token?.renewAt ?? 0, this.#retryAt) && !this.#pending) {
      this.#pending = this.#renew(ctx.config);
      ctx.waitUntil(this.#pending);
    }
    if (!this.#current()) await this.#pending;
    // Attempting a write excludes a shadow copy from the comparison, so its 503 causes no rollback.
    if (!this.#current()) await cache.delete(cacheKey(ctx.config)).catch(() => {});
    return this.#current();
  }

  /** Discards a token that the upstream has rejected, unless it is already replaced. */
  discard(value: string): void {
    if (this.#token?.value !== value || Date.now() < this.#discardedAt + DISCARD_INTERVAL_MS) return;
    this.#token = undefined;
    this.#discardedAt = Date.now();
    this.#discardedValue = value;
  }

  #current(): string | undefined {
    return this.#token && Date.now() < this.#token.expiresAt ? this.#token.value : undefined;
  }

  async #renew(config: Config): Promise<void> {
    const key = cacheKey(config);
    try {
      const shared = await cache.get<Token>(key);
      if (shared && shared.value !== this.#discardedValue && Date.now() < shared.renewAt) {
        this.#token = shared;
        return;
      }
      this.#token = await requestToken(config);
      recordSuccess("oauth2_token_failing", key);
      const seconds = Math.ceil((this.#token.renewAt - Date.now()) / 1000);
      if (seconds > 0) await cache.set(key, this.#token, { ttl: `${seconds}s` });
    } catch (error) {
      this.failure = `token request failed: ${error}`;
      console.error(this.failure);
      const summary = "an OAuth 2.0 access token for an upstream cannot be renewed";
      recordFailure("oauth2_token_failing", { key, summary, detail: `client ${config.client_id}: ${this.failure}` });
      this.#retryAt = Date.now() + RETRY_MS;
    } finally {
      this.#pending = undefined;
    }
  }
}

/** The namespace shares the cache. Without the secret, other modules cannot find the token. */
function cacheKey({ url, client_id, client_secret, auth_method, scopes, parameters }: Config): string {
  const inputs = JSON.stringify([url, client_id, auth_method, scopes, parameters]);
  return createHmac("sha256", client_secret).update(inputs).digest("base64");
}

const sources = new WeakMap<object, TokenSource>();

function sourceFor(config: Config): TokenSource {
  let source = sources.get(config);
  if (source !== undefined) return source;
  source = new TokenSource();
  sources.set(config, source);
  return source;
}

// The handler runs directly before the service, so no other plugin sees the token, and a rejected client never causes
// a token request.
export const position = "last";

export async function requestHandler(ctx: Context<Config>) {
  const source = sourceFor(ctx.config);
  const token = source.fresh() ?? (await source.get(ctx));
  if (!token) throw new HttpError(503, { reason: source.failure, headers: { "retry-after": "1" } });

  const response = await send(ctx, token);
  if (response.status !== 401) return response;
  source.discard(token);
  // The body was streamed, so it cannot be sent again.
  if (ctx.request.body !== null) return response;
  const replacement = await source.get(ctx);
  if (!replacement || replacement === token) return response;
  await response.body?.cancel();
  return send(ctx, replacement);
}

function send(ctx: Context<Config>, token: string): Promise<Response> {
  const headers = new Headers(ctx.request.headers);
  headers.set("authorization", `Bearer ${token}`);
  return ctx.next(ctx.request, { headers });
}

async function requestToken(config: Config): Promise<Token> {
  const headers = new Headers({ accept: "application/json" });
  const body = new URLSearchParams({ ...config.parameters, grant_type: "client_credentials" });
  if (config.scopes.length > 0) body.set("scope", config.scopes.join(" "));
  if (config.auth_method === "client_secret_post") {
    body.set("client_id", config.client_id);
    body.set("client_secret", config.client_secret);
  } else {
    const credentials = `${encodeURIComponent(config.client_id)}:${encodeURIComponent(config.client_secret)}`;
    headers.set("authorization", `Basic ${btoa(credentials)}`);
  }

  const requestedAt = Date.now();
  const signal = AbortSignal.timeout(config.timeout_ms);
  const response = await fetch(config.url, { method: "POST", headers, body, redirect: "manual", signal });
  const result = (await response.json().catch(() => null)) as Record<string, unknown> | null;
  if (!response.ok || !result?.access_token) {
    throw new Error(`the provider responded with status ${response.status}: ${result?.error ?? "no access_token"}`);
  }
  // Some providers send `expires_in` as a string, or omit it.
  const lifetime = (Number(result.expires_in) || DEFAULT_LIFETIME_SECONDS) * 1000;
  return {
    value: String(result.access_token),
    renewAt: requestedAt + lifetime * 0.75,
    expiresAt: requestedAt + lifetime * 0.95,
  };
}
