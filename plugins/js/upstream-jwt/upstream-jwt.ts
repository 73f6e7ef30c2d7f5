// Sends the consumer's identity to the upstream as a signed JWT, and publishes the keys that verify it.
//
//   plugins:
//     - key-auth
//     - { name: module/upstream-jwt, config: { secret: "${secret:upstream-jwt}" } }
//
// Each day's key is derived from the secret, so all nodes agree on it, and no private key is stored.
import { type ConfigSchema, type Consumer, type HandlerContext, HttpError, type RequestContext } from "dgate";
import { createHash, createHmac } from "dgate/crypto";
import { parseDuration } from "dgate/values";

const secret = { type: "string", minLength: 32, writeOnly: true };

export const configSchema = {
  description: "Sends the consumer's identity to the upstream as a signed JWT.",
  type: "object",
  properties: {
    secret: {
      ...secret,
      description:
        "A random string of at least 32 characters, from which the keys are derived. Anyone who knows it can sign tokens.",
    },
    standby_secret: {
      ...secret,
      description: "The next or previous `secret`. Its keys are published, but sign nothing.",
    },
    issuer: { type: "string", minLength: 1, default: "dgate", description: "The `iss` claim." },
    audience: {
      type: "string",
      minLength: 1,
      description:
        "The `aud` claim: by default, the name of the service. Verify it, so that one backend cannot use its tokens at another.",
    },
    ttl: {
      type: "string",
      format: "dgate-duration",
      pattern: "^([1-9][0-9]{1,3}s|[1-9][0-9]{0,2}m|([1-9]|1[0-9])h)$",
      "x-expect": "a duration with one unit, from `10s` to `19h`",
      default: "5m",
      description: "The lifetime of a token, from `10s` to `19h`. A token is reused for up to a fifth of it.",
    },
    metadata: {
      type: "array",
      items: { type: "string", minLength: 1 },
      default: [],
      description: "The fields of the consumer's metadata that the `metadata` claim contains.",
    },
    header: {
      type: "string",
      pattern: "^[A-Za-z0-9-]+$",
      "x-expect": "a header name",
      default: "authorization",
      description: "The request header for the token. In Authorization, it follows `Bearer`.",
    },
    jwks_path: {
      type: "string",
      pattern: "^/[A-Za-z0-9._~/-]*$",
      "x-expect": "a path such as `/jwks.json`",
      default: "/.well-known/dgate/jwks.json",
      description:
        "The path at which the plugin responds with the public keys. Authentication that is listed earlier applies to it.",
    },
  },
  required: ["secret"],
  additionalProperties: false,
} satisfies ConfigSchema;

interface Config {
  secret: string;
  standby_secret?: string;
  issuer: string;
  audience?: string;
  ttl: string;
  metadata: string[];
  header: string;
  jwks_path: string;
}

interface SigningKey {
  privateKey: CryptoKey;
  /** The public key, as it is published. */
  jwk: { kid: string };
}

/** What an engine remembers about one plugin entry, until the day changes. */
interface DailyState {
  day: number;
  /** Today's key comes first. */
  keys: Promise<SigningKey[]>;
  /** The ID of today's key, after its first use. */
  keyId?: string;
}

const DAY_MS = 86_400_000;
/** The total length of the cached tokens and their claims: about 10,000 tokens. */
const MAX_CACHED_LENGTH = 5_000_000;
/** `iat` is set back, because libraries such as PyJWT reject a token from the future, and clocks differ. */
const BACKDATE_SECONDS = 30;

const states = new WeakMap<Config, DailyState>();
/** The signed tokens of all plugin entries, by the key's ID and the claims. */
const tokens = new Map<string, string>();
let cachedLength = 0;

// The keys are public, so they are served before the authentication plugins that follow in the list.
export function requestModifier({ config, request }: RequestContext<Config>) {
  // The client controls `Host`, so `ctx.url` can be invalid.
  const { url } = request;
  if (!url.includes(config.jwks_path) || /\/\/[^/]*([^?]*)/.exec(url)?.[1] !== config.jwks_path) return;
  if (request.method !== "GET" && request.method !== "HEAD")
    throw new HttpError(405, { headers: { allow: "GET, HEAD" } });
  const headers = { "cache-control": "public, max-age=300" };
  return dailyState(config).keys.then((keys) => Response.json({ keys: keys.map(({ jwk }) => jwk) }, { headers }));
}

// The handler runs directly before the service, so other plugins see the client's own header.
export const position = "last";

export function requestHandler(ctx: HandlerContext<Config>): Promise<Response> {
  const { config, consumer } = ctx;
  if (!consumer) return forward(ctx);
  const state = dailyState(config);
  const payload = JSON.stringify(claimsOf(ctx, consumer));
  const cached = state.keyId && tokens.get(state.keyId + payload);
  return cached ? forward(ctx, cached) : tokenFor(state, payload).then((token) => forward(ctx, token));
}

/** Forwards the request with the token in `header`. Without a token, it removes that header. */
function forward(ctx: HandlerContext<Config>, token?: string): Promise<Response> {
  const { config, request } = ctx;
  const headers = new Headers(request.headers);
  if (token === undefined) headers.delete(config.header);
  else headers.set(config.header, config.header.toLowerCase() === "authorization" ? `Bearer ${token}` : token);
  return ctx.next(request, { headers });
}

function claimsOf(ctx: HandlerContext<Config>, consumer: Consumer): object {
  const { config } = ctx;
  const ttl = parseDuration(config.ttl) / 1000;
  // The times advance in steps, so that a consumer's token can be reused for a fifth of its lifetime.
  const step = Math.floor(ttl / 5);
  const issuedAt = Math.floor(Date.now() / 1000 / step) * step;
  return {
    iss: config.issuer,
    aud: config.audience ?? ctx.service?.name ?? ctx.route.name,
    sub: consumer.name,
    iat: issuedAt - BACKDATE_SECONDS,
    exp: issuedAt + ttl,
    groups: consumer.groups,
    metadata: selectedMetadata(consumer, config.metadata),
  };
}

function selectedMetadata({ metadata }: Consumer, names: string[]): object {
  if (names.length === 0) return {};
  return Object.fromEntries(Object.entries(metadata ?? {}).filter(([name]) => names.includes(name)));
}

async function tokenFor(state: DailyState, payload: string): Promise<string> {
  const [{ privateKey, jwk }] = await state.keys;
  state.keyId = jwk.kid;
  const cacheKey = jwk.kid + payload;
  const cached = tokens.get(cacheKey);
  if (cached) return cached;

  const header = JSON.stringify({ alg: "ES256", typ: "JWT", kid: jwk.kid });
  const content = [header, payload].map((json) => Buffer.from(json).toString("base64url")).join(".");
  const signature = await crypto.subtle.sign({ name: "ECDSA", hash: "SHA-256" }, privateKey, Buffer.from(content));
  const token = `${content}.${Buffer.from(signature).toString("base64url")}`;
  if (cachedLength >= MAX_CACHED_LENGTH) {
    tokens.clear();
    cachedLength = 0;
  }
  tokens.set(cacheKey, token);
  cachedLength += cacheKey.length + token.length;
  return token;
}

function dailyState(config: Config): DailyState {
  const day = Math.floor(Date.now() / DAY_MS);
  const known = states.get(config);
  if (known?.day === day) return known;
  const state = { day, keys: publishedKeys(config, day) };
  states.set(config, state);
  return state;
}

/** Tomorrow's key is published for verifiers that cache the set, and yesterday's for tokens that are still valid. */
export function publishedKeys(config: Pick<Config, "secret" | "standby_secret">, day: number): Promise<SigningKey[]> {
  const secrets = [...new Set([config.secret, config.standby_secret ?? config.secret])];
  return Promise.all(secrets.flatMap((secret) => [day, day + 1, day - 1].map((day) => deriveKey(secret, day))));
}

/** The PKCS #8 encoding of a P-256 private key, up to its 32 bytes (RFC 5915). */
const PKCS8_PREFIX = "3041020100301306072a8648ce3d020106082a8648ce3d030107042730250201010420";
const P256_ORDER = 0xffffffff00000000ffffffffffffffffbce6faada7179e84f3b9cac2fc632551n;

/** Nodes of different releases must derive the same key, so this function can never change. */
async function deriveKey(secret: string, day: number): Promise<SigningKey> {
  // Reducing more bits than the order has gives an unbiased key (FIPS 186-5, A.2.1).
  const bits = createHmac("sha512", secret).update(`upstream-jwt ${day}`).digest("hex");
  const scalar = (BigInt(`0x${bits}`) % (P256_ORDER - 1n)) + 1n;
  const encoded = Buffer.from(PKCS8_PREFIX + scalar.toString(16).padStart(64, "0"), "hex");
  const algorithm = { name: "ECDSA", namedCurve: "P-256" };
  const privateKey = await crypto.subtle.importKey("pkcs8", encoded, algorithm, true, ["sign"]);
  const { crv, kty, x, y } = await crypto.subtle.exportKey("jwk", privateKey);
  // The key's ID is its thumbprint (RFC 7638).
  const kid = createHash("sha256").update(JSON.stringify({ crv, kty, x, y })).digest("base64url");
  const jwk = { kty, crv, x, y, kid, alg: "ES256", use: "sig" };
  return { privateKey, jwk };
}
