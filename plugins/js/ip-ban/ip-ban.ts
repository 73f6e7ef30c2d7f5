// Temporarily bans IP addresses after repeated 401 responses. List it before the authentication plugin.
//
//   plugins:
//     - { name: module/ip-ban, config: { max_failures: 10, ban_seconds: 600 } }
//     - key-auth
import { type Completion, type Context, type GatewayError, HttpError } from "dgate";
import * as cache from "dgate/cache";

const OCTET = "(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])";
const GROUP = "[0-9a-fA-F]{1,4}";
const GROUPS = `(${GROUP}(:${GROUP}){0,6})?`;
const IPV4_RANGE = `${OCTET}(\\.${OCTET}){3}(/(3[0-2]|[12]?[0-9]))?`;
const IPV6_RANGE = `(${GROUP}(:${GROUP}){7}|${GROUPS}::${GROUPS})(/(12[0-8]|1[01][0-9]|[1-9]?[0-9]))?`;

export const position = "before-auth";

export const configSchema = {
  description: "Temporarily bans IP addresses after repeated 401 responses.",
  type: "object",
  properties: {
    max_failures: { type: "integer", minimum: 1, default: 10, description: "The failures that cause a ban." },
    window_seconds: { type: "integer", minimum: 1, default: 60, description: "The window for counting failures." },
    ban_seconds: { type: "integer", minimum: 1, default: 600, description: "The duration of a ban." },
    statuses: {
      type: "array",
      items: { type: "integer", minimum: 400, maximum: 599 },
      default: [401],
      description: "The response statuses that count as failures.",
    },
    exempt: {
      type: "array",
      items: {
        type: "string",
        pattern: `^(${IPV4_RANGE}|${IPV6_RANGE})$`,
        "x-expect": "an IP address or a CIDR range",
      },
      default: [],
      description: "IP addresses and CIDR ranges that are never banned, such as 10.0.0.0/8.",
    },
    key_names: {
      type: "array",
      items: { type: "string", pattern: "^[A-Za-z0-9_.-]+$" },
      default: ["apikey", "x-api-key"],
      description: "Headers, query parameters and cookies that contain a credential, besides Authorization.",
    },
    group: { type: "string", maxLength: 64, default: "default", description: "Entries of a group share their bans." },
  },
  additionalProperties: false,
};

interface Config {
  max_failures: number;
  window_seconds: number;
  ban_seconds: number;
  statuses: number[];
  exempt: string[];
  key_names: string[];
  group: string;
}

// Counts and bans are stored in `dgate/cache`, which is bounded and shared by all workers. A ban has its own key, so that a concurrent count cannot overwrite it.

export function requestModifier(ctx: Context<Config>) {
  const client = clientKey(ctx);
  const bannedUntil = client && cache.getSync<number>(`ban:${client}`);
  if (!bannedUntil) return;
  const seconds = Math.max(1, Math.ceil((bannedUntil - Date.now()) / 1000));
  throw new HttpError(429, {
    detail: "This IP address is temporarily banned.",
    headers: { "retry-after": `${seconds}` },
  });
}

// `requestComplete` sees every outcome but no response headers, so these hooks save the challenge.
export const responseModifier = (ctx: Context<Config>) => saveChallenge(ctx, ctx.response);
export const errorHandler = (ctx: Context<Config>, error: GatewayError) => saveChallenge(ctx, error);

function saveChallenge(ctx: Context<Config>, outcome: Response | GatewayError): void {
  if (outcome.status === 401) ctx.state.authChallenge = outcome.headers.get("www-authenticate") ?? "";
}

export function requestComplete(ctx: Context<Config>, result: Completion) {
  const { config } = ctx;
  // An error handler may have changed the status, for example to redirect to a login page.
  const wasUnauthorized = result.error === "unauthorized" || ctx.state.authChallenge !== undefined;
  const statuses = wasUnauthorized ? [401, result.status] : [result.status];
  if (!statuses.some((status) => config.statuses.includes(status))) return;
  if (wasUnauthorized && isHandshake(ctx)) return;
  const client = clientKey(ctx);
  if (!client || cache.getSync(`ban:${client}`)) return;

  const key = `failures:${client}`;
  const count = cache.incrementSync(key, { ttl: `${config.window_seconds}s` });
  if (count < config.max_failures) return;
  cache.setSync(`ban:${client}`, Date.now() + config.ban_seconds * 1000, { ttl: `${config.ban_seconds}s` });
  cache.deleteSync(key);
  console.warn(`banned ${ctx.client.ip} for ${config.ban_seconds} s after ${count} failures`);
}

/** Browsers, Git and Docker wait for one of these challenges before they send their credentials. */
const FIRST_CHALLENGE = /(^|,)\s*(Basic|Digest|Negotiate|NTLM|Bearer realm="https?)\b/i;
/** NTLM's second message, or a correct Digest password with an expired nonce. */
const NEXT_CHALLENGE = /\b(NTLM|Negotiate) TlRMTVNTUAAC|\bDigest .*\bstale="?true/i;

/** Whether a 401 is a step that valid users also go through. */
function isHandshake(ctx: Context<Config>): boolean {
  const challenge = ctx.state.authChallenge as string | undefined;
  if (hasCredential(ctx)) return NEXT_CHALLENGE.test(challenge ?? "");
  // The challenge is unknown if a later module has handled the error.
  return challenge === undefined || FIRST_CHALLENGE.test(challenge);
}

function hasCredential({ request: { headers }, query, config }: Context<Config>): boolean {
  if (headers.has("authorization")) return true;
  const cookies = (headers.get("cookie") ?? "").split(";").map((cookie) => cookie.split("=")[0].trim());
  return config.key_names.some((name) => headers.has(name) || query.has(name) || cookies.includes(name));
}

/** The parsed `exempt` setting of each plugin entry. */
const exemptRanges = new WeakMap<object, string[]>();

/** Identifies the client in the cache. Undefined if the client cannot be banned. */
function clientKey({ client: { ip }, config }: Context<Config>): string | undefined {
  if (!ip) return undefined;
  if (config.exempt.length > 0) {
    const ranges = exemptRanges.get(config) ?? config.exempt.map(bitPrefix);
    exemptRanges.set(config, ranges);
    const address = bitPrefix(ip);
    if (ranges.some((range) => address.startsWith(range))) return undefined;
  }
  // One IPv6 client can use a whole /64 network.
  return `${config.group}:${ip.includes(".") ? ip : ipv6Groups(ip).slice(0, 4).join(":")}`;
}

/** The IP version and the significant bits of an address or range: `v4:00001010` for 10.0.0.0/8. */
function bitPrefix(range: string): string {
  const [ip, length = "128"] = range.split("/");
  const isV4 = ip.includes(".");
  const parts = isV4 ? ip.split(".").map(Number) : ipv6Groups(ip).map((group) => parseInt(group, 16));
  const bits = parts.map((part) => part.toString(2).padStart(isV4 ? 8 : 16, "0")).join("");
  return `${isV4 ? "v4" : "v6"}:${bits.slice(0, Number(length))}`;
}

function ipv6Groups(ip: string): string[] {
  const [head, tail = []] = ip.split("::").map((part) => part.split(":").filter(Boolean));
  const zeros = Array.from({ length: 8 - head.length - tail.length }, () => "0");
  return [...head, ...zeros, ...tail];
}
