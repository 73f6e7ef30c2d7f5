// Rejects the IP addresses that CrowdSec has banned, using a local copy of its decisions (a bouncer in stream mode).
//
//   plugins:
//     - { name: module/crowdsec, config: { url: "http://127.0.0.1:8081", api_key: "${secret:crowdsec}" } }
//
// The copy is in a collection, so it survives restarts and a cluster shares it. Requests trigger its updates, because
// a scheduled job cannot read an entry's settings.
import { type ConfigSchema, HttpError, now, type RequestContext, sleep } from "dgate";
import { clear, raise } from "dgate/conditions";
import { collection, type Document, type StateError } from "dgate/state";
import { NetworkSet, parseDuration, toNetwork } from "dgate/values";

export const position = "before-auth";

export const configSchema = {
  description: "Rejects the IP addresses that CrowdSec has banned.",
  type: "object",
  properties: {
    url: {
      type: "string",
      format: "uri",
      pattern: "^https?://[^?#@]+$",
      maxLength: 200,
      "x-expect": "an http:// or https:// URL without a user name or query",
      description: "The base URL of CrowdSec's Local API.",
    },
    api_key: {
      type: "string",
      pattern: "^[!-~]+$",
      writeOnly: true,
      "x-expect": "a key without spaces or line breaks",
      description: "The key from `cscli bouncers add`.",
    },
    refresh: {
      type: "string",
      format: "dgate-duration",
      pattern: "^[1-9][0-9]*[smh]([0-9]+[sm])*$",
      "x-expect": "a duration in whole seconds, such as `10s`",
      default: "10s",
      description: "How often the local copy is updated.",
    },
    fail_open: {
      type: "boolean",
      default: true,
      description: "Allows requests until the first copy is loaded. With `false`, they get 503.",
    },
    exempt: {
      type: "array",
      items: { type: "string", format: "dgate-network" },
      default: [],
      description: "IP addresses and CIDR ranges that are never rejected, such as 10.0.0.0/8.",
    },
  },
  required: ["url", "api_key"],
  additionalProperties: false,
} satisfies ConfigSchema;

interface Config {
  url: string;
  api_key: string;
  refresh: string;
  fail_open: boolean;
  exempt: string[];
}

/** The document `URL#status`. Times are in milliseconds since 1970. */
interface Status {
  /** When the last update started or, afterwards, ended. */
  attempted_at: number;
  /** Whether an update is running or was interrupted. */
  updating?: boolean;
  /** Why the last update failed. */
  error?: string;
  /** The last successful update. */
  updated_at?: number;
  /** The last download of all decisions. */
  downloaded_at?: number;
  /** The last update that changed a shard. */
  changed_at?: number;
  /** The prefix lengths in use, as in `Network`. */
  prefix_lengths?: number[];
}

/** The documents `URL#0` to `URL#255`: for each `networkKey`, the decisions by their ID. */
type Shard = Record<string, Record<string, Decision>>;

interface Decision {
  expires_at: number;
  scenario: string;
  /** The blocklist that contains the decision, if any. */
  blocklist?: string;
}

/** A decision as the Local API sends it. */
interface ApiDecision {
  id: number;
  value: string;
  origin: string;
  duration: string;
  scenario: string;
}

/** What an engine remembers about one plugin entry. */
interface Entry {
  baseUrl: string;
  refreshMs: number;
  exempt: NetworkSet;
  /** The shards that have been read since `changedAt`. */
  shards: Map<number, Shard>;
  /** IP addresses that have no decision in `shards`. */
  allowed: Set<string>;
  changedAt?: number;
  /** The status that was read last, which is used until `statusExpiresAt`. */
  status?: Status;
  statusExpiresAt: number;
  reportedVersion?: number;
  nextAttempt: number;
}

const SHARDS = 256;
const DOWNLOAD_TIMEOUT_MS = 20_000;
/** After this time, the `wall` limit in plugin.json has ended an update, and another node can start one. */
const UPDATE_LEASE_MS = 60_000;
/** Changes can be lost, for example to another bouncer with the same key, so all decisions are downloaded regularly. */
const DOWNLOAD_INTERVAL_MS = 3_600_000;
const MAX_WAIT_MS = 1000;
/** The status can change before an update is due, because an entry with a shorter `refresh` can share the copy. */
const MAX_STATUS_AGE_MS = 50;
const MAX_ALLOWED_ADDRESSES = 4096;
/** About 350,000 decisions, which fit into the `memory` limit in plugin.json. */
const MAX_DOWNLOAD_BYTES = 64 * 1024 * 1024;

const statuses = collection<Status>("crowdsec-decisions");
const shards = collection<Shard>("crowdsec-decisions");
const entries = new WeakMap<Config, Entry>();

export function requestModifier(ctx: RequestContext<Config>) {
  const entry = entries.get(ctx.config) ?? addEntry(ctx.config);
  const status = now() < entry.statusExpiresAt ? entry.status : undefined;
  if (status && status.changed_at === entry.changedAt && entry.allowed.has(ctx.client.ip ?? "")) return;
  return checkClient(ctx, entry, status);
}

async function checkClient(ctx: RequestContext<Config>, entry: Entry, cachedStatus?: Status): Promise<void> {
  const status = cachedStatus ?? (await currentStatus(ctx, entry));
  if (entry.exempt.has(ctx.client.ip)) return;
  if (!status?.updated_at) {
    if (ctx.config.fail_open) return;
    throw new HttpError(503, { reason: "CrowdSec's decisions are not loaded yet", headers: { "retry-after": "5" } });
  }

  const decision = await findDecision(entry, status, ctx.client.ip ?? "");
  if (!decision) return;
  ctx.log.crowdsec_scenario = decision.scenario;
  throw new HttpError(403, { detail: "This IP address is banned.", headers: { "cache-control": "no-store" } });
}

function addEntry(config: Config): Entry {
  const entry: Entry = {
    baseUrl: config.url.replace(/\/+$/, ""),
    refreshMs: parseDuration(config.refresh),
    exempt: new NetworkSet(config.exempt),
    shards: new Map(),
    allowed: new Set(),
    statusExpiresAt: 0,
    nextAttempt: 0,
  };
  entries.set(config, entry);
  return entry;
}

async function findDecision(entry: Entry, status: Status, ip: string): Promise<Decision | undefined> {
  const client = storedNetwork(ip);
  if (!client) return;
  if (entry.changedAt !== status.changed_at) {
    entry.changedAt = status.changed_at;
    entry.shards = new Map();
    entry.allowed = new Set();
  }
  // Another request can replace both while this one waits for a shard.
  const { shards: loaded, allowed } = entry;
  for (const length of status.prefix_lengths ?? []) {
    if (isIpv4(client) && length < IPV4_PREFIX_LENGTH) continue;
    const key = networkKey({ hex: client.hex, length });
    const number = shardNumber(key);
    const shard = loaded.get(number) ?? (await shards.get(`${entry.baseUrl}#${number}`))?.data ?? {};
    loaded.set(number, shard);
    const decision = shard[key] && Object.values(shard[key]).find(({ expires_at }) => expires_at > now());
    if (decision) return decision;
  }
  if (allowed.size >= MAX_ALLOWED_ADDRESSES) allowed.clear();
  allowed.add(ip);
}

/** Reads the status of the copy, and starts an update if one is due. */
async function currentStatus(ctx: RequestContext<Config>, entry: Entry): Promise<Status | undefined> {
  const id = `${entry.baseUrl}#status`;
  let stored = await statuses.get(id);
  const interval = stored?.data.updating ? UPDATE_LEASE_MS : entry.refreshMs;
  if (now() >= Math.max((stored?.data.attempted_at ?? 0) + interval, entry.nextAttempt)) {
    entry.nextAttempt = now() + entry.refreshMs;
    const finished = update(ctx.config, entry.baseUrl, stored).catch((error: StateError) => {
      // After a conflict, another engine or node is updating the copy.
      if (error.code !== "conflict") reportFailure(`cannot store the decisions: ${error}`, stored?.data);
    });
    ctx.waitUntil(finished);
    // On a quiet gateway the copy can be hours old, so this request waits briefly, unless the API is down.
    if (!stored?.data.error) await Promise.race([finished, sleep(MAX_WAIT_MS)]);
    stored = await statuses.get(id);
  }
  // Conditions belong to a node, so each node derives its own from the shared status.
  if (stored && stored.version !== entry.reportedVersion) {
    entry.reportedVersion = stored.version;
    if (stored.data.error) reportFailure(stored.data.error, stored.data);
    else if (!stored.data.updating) clear("crowdsec_outdated");
  }
  entry.status = stored?.data;
  entry.statusExpiresAt = statusExpiry(entry);
  return entry.status;
}

/** Once an update is due or running, each request reads the status, so that new decisions apply immediately. */
function statusExpiry({ status, refreshMs }: Entry): number {
  if (!status || status.updating) return 0;
  return Math.min(status.attempted_at + refreshMs, now() + MAX_STATUS_AGE_MS);
}

function reportFailure(cause: string, status?: Status): void {
  const summary = status?.updated_at
    ? `CrowdSec's decisions have not been updated since ${new Date(status.updated_at).toISOString()}`
    : "CrowdSec's decisions have never been loaded";
  raise("crowdsec_outdated", { summary, detail: cause, severity: status?.updated_at ? "warning" : "error" });
}

/** Only one update runs at a time in a cluster, because the Local API reports each change only once per key. */
async function update(config: Config, baseUrl: string, stored: Document<Status> | null): Promise<void> {
  const id = `${baseUrl}#status`;
  const previous: Status = stored?.data ?? { attempted_at: 0 };
  const started = { ...previous, attempted_at: now(), updating: true };
  const lease = await statuses.put(id, started, { if_version: stored?.version ?? 0, ttl: STATUS_TTL });

  const mayHaveLostChanges = previous.updating || previous.error !== undefined;
  const isComplete = mayHaveLostChanges || now() - (previous.downloaded_at ?? 0) >= DOWNLOAD_INTERVAL_MS;
  let next: Status;
  try {
    const { added, deleted } = await download(config, baseUrl, isComplete);
    const hasChanged = await store(baseUrl, added, deleted);
    const lengths = new Set(deleted === "all others" ? [] : previous.prefix_lengths);
    for (const { network } of added) lengths.add(network.length);
    next = {
      attempted_at: now(),
      updated_at: now(),
      downloaded_at: isComplete ? now() : previous.downloaded_at,
      changed_at: hasChanged || isComplete ? now() : previous.changed_at,
      prefix_lengths: [...lengths],
    };
  } catch (error) {
    next = { ...previous, attempted_at: now(), updating: false, error: `cannot update from ${baseUrl}: ${error}` };
  }
  await statuses.put(id, next, { if_version: lease.version, ttl: STATUS_TTL });
}

interface Change extends Decision {
  id: number;
  network: Network;
}

interface Changes {
  added: Change[];
  deleted: Change[] | "all others";
}

async function download(config: Config, baseUrl: string, isComplete: boolean): Promise<Changes> {
  // Without `dedup=false`, only an address's longest decision is listed, and deleting it would lift the others.
  const url = `${baseUrl}/v1/decisions/stream?startup=${isComplete}&dedup=false`;
  type Stream = { new?: ApiDecision[] | null; deleted?: ApiDecision[] | null };
  const body = await readJson<Stream | null>(await get(config, url));
  // Another server's JSON must not count as an empty list.
  if (body?.new === undefined) throw new Error("the response is not a list of decisions; check `url`");
  if (!isComplete) return { added: toChanges(body.new), deleted: toChanges(body.deleted) };
  if (body.deleted?.length) return { added: toChanges(body.new), deleted: "all others" };

  // If its database fails, the Local API ends `new` early, and leaves `deleted` empty. The status is still 200.
  // This endpoint is more expensive for CrowdSec than the stream, but reports a failure.
  const response = await get(config, `${baseUrl}/v1/decisions?scopes=ip,range`);
  if (response.status === 404) {
    // A proxy passes only the stream. Its list may be incomplete, so it adds bans and lifts none.
    await response.body?.cancel();
    return { added: toChanges(body.new), deleted: [] };
  }
  body.new = null; // Two lists may not fit into the memory limit.
  return { added: toChanges(await readJson<ApiDecision[] | null>(response)), deleted: "all others" };
}

function get(config: Config, url: string): Promise<Response> {
  return fetch(url, {
    headers: { "x-api-key": config.api_key, "user-agent": "crowdsec-dgate-bouncer/v1" },
    redirect: "manual",
    signal: AbortSignal.timeout(DOWNLOAD_TIMEOUT_MS),
  });
}

async function readJson<T>(response: Response): Promise<T> {
  if (!response.ok) {
    const suspect = response.status === 403 ? "`api_key`" : "`url` and CrowdSec's log";
    throw new Error(`the response has status ${response.status}; check ${suspect}`);
  }
  const text = await response.text();
  if (text.length > MAX_DOWNLOAD_BYTES) throw new Error("the decisions exceed 64 MiB; subscribe to fewer blocklists");
  return JSON.parse(text);
}

function toChanges(decisions?: ApiDecision[] | null): Change[] {
  const receivedAt = now();
  const changes: Change[] = [];
  for (const decision of decisions ?? []) {
    const { id, value, duration, scenario } = decision;
    const network = storedNetwork(value);
    if (!network) {
      console.warn(`ignored decision ${id}, because ${JSON.stringify(value)} is not an IP address or range`);
      continue;
    }
    const expires_at = receivedAt + remainingMs(duration);
    changes.push({ id, network, scenario, expires_at, blocklist: blocklistName(decision) });
  }
  return changes;
}

/** The community blocklist has several scenarios. For the other blocklists, the scenario is the list's name. */
function blocklistName({ origin, scenario }: ApiDecision): string | undefined {
  if (origin === "lists") return `lists:${scenario}`;
  return origin === "CAPI" ? origin : undefined;
}

/** CrowdSec's durations can be negative, or longer than the gateway's longest. */
function remainingMs(duration: string): number {
  if (duration.startsWith("-")) return 0;
  return /^\d{6,}h/.test(duration) ? MAX_TTL_SECONDS * 1000 : Math.round(parseDuration(duration));
}

/** Applies changes to the shards, and returns whether any shard has changed. */
async function store(baseUrl: string, added: Change[], deleted: Changes["deleted"]): Promise<boolean> {
  const byShard = (changes: Change[]) => {
    const lists = Array.from({ length: SHARDS }, (): Change[] => []);
    for (const change of changes) lists[shardNumber(networkKey(change.network))].push(change);
    return lists;
  };
  const isComplete = deleted === "all others";
  const deletions = byShard(isComplete ? [] : deleted);
  const additions = byShard(added);
  let hasChanged = false;
  // One shard at a time keeps the memory small, and lets the engine serve requests in between.
  for (let number = 0; number < SHARDS; number++) {
    if (!isComplete && additions[number].length + deletions[number].length === 0) continue;
    const id = `${baseUrl}#${number}`;
    const old = (await shards.get(id))?.data ?? {};
    const shard = applyChanges(old, additions[number], deletions[number], isComplete);
    if (JSON.stringify(shard) === JSON.stringify(old)) continue;
    await writeShard(id, shard);
    hasChanged = true;
  }
  return hasChanged;
}

/** A shard expires with its last decision, so a copy that is no longer used disappears. */
async function writeShard(id: string, shard: Shard): Promise<void> {
  let lastExpiry = 0;
  for (const decisions of Object.values(shard)) {
    for (const { expires_at } of Object.values(decisions)) lastExpiry = Math.max(lastExpiry, expires_at);
  }
  const seconds = Math.min(Math.ceil((lastExpiry - now()) / 1000), MAX_TTL_SECONDS);
  await (seconds > 0 ? shards.put(id, shard, { ttl: `${seconds}s` }) : shards.delete(id));
}

/** Ten years. A permanent ban in CrowdSec can be longer than the longest `ttl`. */
const MAX_TTL_SECONDS = 315_360_000;
/** Only a document that expires is working data, which is not exported and does not prevent a rollback. */
const STATUS_TTL = `${MAX_TTL_SECONDS}s` as const;
/** The API reports the remaining time, so the computed expiry of one decision varies slightly. */
const EXPIRY_TOLERANCE_MS = 60_000;

function applyChanges(old: Shard, added: Change[], deleted: Change[], isComplete: boolean): Shard {
  const shard: Shard = isComplete ? {} : structuredClone(old);
  if (!isComplete) for (const change of added) removeDecision(shard, change);
  for (const { id, network, scenario, expires_at, blocklist } of added) {
    const key = networkKey(network);
    const known = old[key]?.[id];
    const isSame = known?.scenario === scenario && Math.abs(known.expires_at - expires_at) < EXPIRY_TOLERANCE_MS;
    shard[key] ??= {};
    shard[key][id] = { expires_at: isSame ? known.expires_at : expires_at, scenario, blocklist };
  }
  for (const change of deleted) removeDecision(shard, change);
  return shard;
}

/** Also removes the decision's predecessors: when CrowdSec refreshes a blocklist, it erases them without reporting it. */
function removeDecision(shard: Shard, { id, network, blocklist }: Change): void {
  const key = networkKey(network);
  const decisions = shard[key] ?? {};
  delete decisions[id];
  for (const [otherId, other] of Object.entries(decisions)) {
    if (blocklist && other.blocklist === blocklist && Number(otherId) < id) delete decisions[otherId];
  }
  if (Object.keys(decisions).length === 0) delete shard[key];
}

function shardNumber(key: string): number {
  let hash = 0;
  for (let index = 0; index < key.length; index++) hash = (hash * 31 + key.charCodeAt(index)) % 65521;
  return hash % SHARDS;
}

/** An IPv6 address as 32 hexadecimal digits, and its prefix length. IPv4 is mapped into `::ffff:0:0/96`. */
interface Network {
  hex: string;
  length: number;
}

const IPV4_PREFIX = "00000000000000000000ffff";
const IPV4_PREFIX_LENGTH = 96;

const isIpv4 = ({ hex }: Network) => hex.startsWith(IPV4_PREFIX);

/** Converts an address or range to the form from which the keys in a shard are made. */
function storedNetwork(text: string | null | undefined): Network | undefined {
  const [ip, length] = toNetwork(text)?.split("/") ?? [];
  if (!ip) return undefined;
  if (!ip.includes(":")) {
    const address = ip.split(".").reduce((sum, octet) => sum * 256 + Number(octet), 0);
    return { hex: IPV4_PREFIX + address.toString(16).padStart(8, "0"), length: IPV4_PREFIX_LENGTH + Number(length) };
  }
  const digits = (part: string) => part.replace(/(\w+):?/g, (_, group) => group.padStart(4, "0"));
  const [head, tail = ""] = ip.split("::").map(digits);
  return { hex: head.padEnd(32 - tail.length, "0") + tail, length: Number(length) };
}

/** The significant digits and the length: `20010db8/32` for 2001:db8::/32, and `ipv4:0a/104` for 10.0.0.0/8. */
function networkKey({ hex, length }: Network): string {
  const wholeDigits = length >> 2;
  const unusedBits = 4 - (length % 4);
  const lastDigit = unusedBits === 4 ? "" : ((parseInt(hex[wholeDigits], 16) >> unusedBits) << unusedBits).toString(16);
  return `${hex.slice(0, wholeDigits).replace(IPV4_PREFIX, "ipv4:")}${lastDigit}/${length}`;
}
