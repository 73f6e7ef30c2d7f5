// Temporarily bans IP addresses after repeated 401 responses. List it before the authentication plugin.
//
//   plugins:
//     - { name: module/ip-ban, config: { max_failures: 10, ban_seconds: 600 } }
//     - key-auth
import { type Completion, type Context, type GatewayError, HttpError } from "dgate";
import * as cache from "dgate/cache";
import { raise } from "dgate/conditions";
import { collection, type StateError } from "dgate/state";
import { NetworkSet, toNetwork } from "dgate/values";

export const position = "before-auth";

export const configSchema = {
  description: "Temporarily bans IP addresses after repeated 401 responses.",
  type: "object",
  properties: {
    max_failures: { type: "integer", minimum: 1, default: 10, description: "The failures that cause a ban." },
    window_seconds: {
      type: "integer",
      minimum: 1,
      default: 60,
      description: "The window for counting failures, starting at the first one.",
    },
    ban_seconds: {
      type: "integer",
      minimum: 1,
      default: 600,
      description: "The duration of a ban, up to 100 years. Requests during a ban do not extend it.",
    },
    statuses: {
      type: "array",
      items: { type: "integer", minimum: 400, maximum: 599 },
      default: [401],
      description: "The response statuses that count as failures.",
    },
    exempt: {
      type: "array",
      items: { type: "string", format: "dgate-network" },
      default: [],
      description: "IP addresses and CIDR ranges that are never banned, such as 10.0.0.0/8.",
    },
    key_names: {
      type: "array",
      items: {
        type: "string",
        pattern: "^[A-Za-z0-9_.-]+$",
        "x-expect": "a name of letters, digits, `_`, `.` and `-`",
      },
      default: ["apikey", "x-api-key"],
      description: "Headers, query parameters and cookies with a credential that the upstream or a module checks.",
    },
    group: {
      type: "string",
      maxLength: 64,
      default: "default",
      description:
        "Entries with the same namespace and group share counters and bans. Changing the group lifts all bans.",
    },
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

interface Ban {
  /** When the ban ends, as an ISO date. An operator's own ban may lack it. */
  until?: string;
}

/** The longest `ttl` of a document or a cached value, which is about 100 years. */
const MAX_SECONDS = 36_500 * 86_400;
const MAX_STORED_BANS = 10_000;
const RECHECK_MS = 250;
/** Listing this many bans costs less than reading the bans of as many clients one by one. */
const LIST_SIZE = 100;

/** The documents that ban clients on all nodes. `dgate/cache` has a node's counts, and the bans that are not stored. */
const bans = collection<Ban | null>("ip-ban-list");
/** Permissions do not change during an engine's life. */
let mayUseCollection = true;

/** What this engine has just read from the collection, and need not read again before `recheckAt`. */
interface RecentReads {
  recheckAt: number;
  /** The clients that were found without a ban. */
  allowed: Set<string>;
  /** The IDs of all stored bans, if they were listed and fit into one page. */
  banned?: Set<string>;
}

let recent: RecentReads = { recheckAt: 0, allowed: new Set() };

export function requestModifier(ctx: Context<Config>) {
  const client = clientId(ctx);
  if (!client) return;
  const now = performance.now();
  if (now >= recent.recheckAt) recent = { recheckAt: now + RECHECK_MS, allowed: new Set() };
  const unstored = cache.getSync<Ban>(`ban:${client}`);
  if (unstored) throw rejection(unstored);
  if (!mayUseCollection || recent.allowed.has(client)) return;
  if (recent.banned && !recent.banned.has(client)) return;
  return checkStoredBan(client, recent);
}

async function checkStoredBan(client: string, reads: RecentReads): Promise<void> {
  const ban = await findStoredBan(client);
  if (ban) throw rejection(ban);
  if (reads.allowed.has(client)) return;
  reads.allowed.add(client);
  if (reads.allowed.size !== LIST_SIZE) return;
  // Without a complete list, each client's ban is still read separately.
  const page = await bans.list({ limit: LIST_SIZE }).catch(() => undefined);
  if (page && !page.next) reads.banned = new Set(page.items.map(({ id }) => id));
}

function rejection({ until }: Ban): HttpError {
  const seconds = Math.ceil((Date.parse(until ?? "") - Date.now()) / 1000);
  return new HttpError(429, {
    detail: "This IP address is temporarily banned.",
    headers: Number.isNaN(seconds) ? {} : { "retry-after": `${Math.max(seconds, 1)}` },
  });
}

async function findStoredBan(client: string): Promise<Ban | undefined> {
  try {
    const document = await bans.get(client);
    return document ? (document.data ?? {}) : undefined;
  } catch (error) {
    // `startBan` reports a collection that cannot be used.
    if ((error as StateError).code === "forbidden") mayUseCollection = false;
  }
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
  const isFailure = config.statuses.includes(result.status) || (wasUnauthorized && config.statuses.includes(401));
  if (!isFailure || (wasUnauthorized && isOrdinaryRejection(ctx, result))) return;
  return countFailure(ctx);
}

async function countFailure(ctx: Context<Config>): Promise<void> {
  const { config } = ctx;
  const client = clientId(ctx);
  if (!client || cache.getSync(`ban:${client}`) || (await findStoredBan(client))) return;

  const key = `failures:${client}`;
  const count = cache.incrementSync(key, { ttl: `${Math.min(config.window_seconds, MAX_SECONDS)}s` });
  if (count < config.max_failures) return;
  cache.deleteSync(key);
  console.warn(`banned ${ctx.client.ip} for ${config.ban_seconds} s after ${count} failures`);
  await startBan(client, Math.min(config.ban_seconds, MAX_SECONDS));
}

/** The ban applies on this node immediately, and stays in its memory if it cannot be stored. */
async function startBan(client: string, seconds: number): Promise<void> {
  const ban = { until: new Date(Date.now() + seconds * 1000).toISOString() };
  const ttl = `${seconds}s` as const;
  cache.setSync(`ban:${client}`, ban, { ttl });
  try {
    if ((await countNewBan()) > MAX_STORED_BANS) return reportUnstored(`${MAX_STORED_BANS} bans are already stored`);
    await bans.put(client, ban, { ttl });
    // Once every engine has rechecked the client, only the document counts, so that deleting it lifts the ban.
    cache.setSync(`ban:${client}`, ban, { ttl: `${2 * RECHECK_MS}ms` });
  } catch (error) {
    const { code, message } = error as StateError;
    const remedy = `run \`dgate put collection ${bans.name}\`, and list the collection in the module's \`permissions.state\``;
    reportUnstored(code === "forbidden" || code === "not_found" ? `${message}: ${remedy}` : message);
  }
}

/** Returns the number of stored bans, including a new one. Each node recounts the documents at most once a minute. */
async function countNewBan(): Promise<number> {
  const add = (by: number) => cache.incrementSync("stored-bans", { by, ttl: "1m" });
  let total = add(1);
  if (total > 1) return total;
  let cursor: string | null = null;
  do {
    const page = await bans.list({ limit: 1000, cursor });
    total = add(page.items.length);
    cursor = page.next;
  } while (cursor && total <= MAX_STORED_BANS);
  return total;
}

function reportUnstored(detail: string): void {
  raise("ip_ban_not_stored", { summary: "new bans apply only on this node, and end when it restarts", detail });
}

/** These requests have no body, so without a credential they guess nothing. */
const SAFE_METHODS = ["GET", "HEAD", "OPTIONS"];
/** Browsers, Git and Docker wait for one of these challenges before they send their credentials. */
const FIRST_CHALLENGE = /(^|,)\s*(Basic|Digest|Negotiate|NTLM|Bearer realm="https?)\b/i;
/** NTLM's second message, or a correct Digest password with an expired nonce. */
const NEXT_CHALLENGE = /\b(NTLM|Negotiate) TlRMTVNTUAAC|\bDigest .*\bstale="?true/i;
/** How `jwt` and `key-auth` report a wrong credential. Some upstreams report a missing one in the same way. */
const WRONG_CREDENTIAL = /\berror="invalid_(token|key)"/;

/** Whether valid users also get this 401, because they are logged out or in the middle of a handshake. */
function isOrdinaryRejection(ctx: Context<Config>, result: Completion): boolean {
  const challenge = ctx.state.authChallenge as string | undefined;
  if (result.attempts === 0 && WRONG_CREDENTIAL.test(challenge ?? "")) return false;
  if (hasCredential(ctx)) return NEXT_CHALLENGE.test(challenge ?? "");
  if (SAFE_METHODS.includes(ctx.request.method)) return true;
  // The challenge is unknown if a later module has handled the error.
  return challenge === undefined || FIRST_CHALLENGE.test(challenge);
}

function hasCredential(ctx: Context<Config>): boolean {
  const { headers, url } = ctx.request;
  if (headers.has("authorization") || headers.has("signature-input")) return true;
  const query = url.includes("?") ? ctx.query : undefined;
  const cookies = headers.get("cookie")?.split(";");
  const cookieNames = cookies?.map((cookie) => cookie.split("=")[0].trim());
  return ctx.config.key_names.some((name) => headers.has(name) || query?.has(name) || cookieNames?.includes(name));
}

/** The parsed `exempt` setting of each plugin entry. */
const exemptNetworks = new WeakMap<Config, NetworkSet>();

/** The ID of the client's ban, such as `192.0.2.1` or `2001:db8::@shop`. Undefined if it cannot be banned. */
function clientId({ client: { ip }, config }: Context<Config>): string | undefined {
  if (config.exempt.length > 0) {
    const exempt = exemptNetworks.get(config) ?? new NetworkSet(config.exempt);
    exemptNetworks.set(config, exempt);
    if (exempt.has(ip)) return undefined;
  }
  // One IPv6 client can use a whole /64 network.
  const address = ip?.includes(":") ? toNetwork(ip, { ipv6: 64 })?.split("/")[0] : ip;
  if (!address) return undefined;
  return config.group === "default" ? address : `${address}@${config.group}`;
}
