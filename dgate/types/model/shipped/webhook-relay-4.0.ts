// The relay of release 4.0, which runs until the gateway has migrated its module. Do not change how it stores
// events, because cluster members of that release share them.
//
// There are no transactions, so an event is always written to its new location before it is deleted from the old one.
// A crash can therefore duplicate an event, but never lose it.

import { env as currentEnv } from "cloudflare:workers";
import { Buffer } from "node:buffer";
import { type ConfigSchema, type Context, type Duration, HttpError, now } from "dgate";
import { clear, raise } from "dgate/conditions";
import { createHash, createHmac, timingSafeEqual } from "dgate/crypto";
import { count, observe, setGauge } from "dgate/metrics";
import { type Collection, collection, isPersistent, type StateError } from "dgate/state";

export const configSchema = {
  description: "Verifies and stores webhooks, and delivers them to a service with retries.",
  type: "object",
  properties: {
    sender: {
      type: "string",
      description: "Selects a sender's settings in the module's `env`: with SHOP, they are SHOP_SECRET and so on.",
    },
  },
  additionalProperties: false,
} satisfies ConfigSchema;

interface Env {
  PROVIDER: string;
  SECRET: string;
  /** Also accepted, during a key rotation. */
  PREVIOUS_SECRET?: string;
  SERVICE: string;
  /** With `SHOP`, the four settings above are `SHOP_PROVIDER`, `SHOP_SECRET` and so on. `config.sender` overrides it. */
  SENDER?: string;
  MAX_BACKLOG?: string;
  MAX_ATTEMPTS?: string;
  MAX_DEAD_LETTERS?: string;
  [setting: string]: string | undefined;
}

interface StoredEvent {
  /** The provider's ID. */
  id: string;
  /**
   * The name of the sender whose current settings apply to each attempt. Absent if the route had its own secret or
   * service, or if an earlier version of this module stored the event.
   */
  sender?: string;
  /** The service at the time of receipt, for an event without a `sender`. */
  service: string;
  url: string;
  headers: [string, string][];
  base64: string;
  receivedAt: number;
  attempts: number;
  lastError?: string;
  lastAttemptAt?: number;
  /** `receivedAt` for people who list events. */
  received?: string;
}

/** An operator writes any value. The job replaces it with this if the search needs several runs. */
interface ReplayProgress {
  startedAt: number;
  /** The index in `REPLAY_SOURCES`. */
  source: number;
  cursor: string | null;
  replayed: number;
}

/** In Base64 and with its headers, an event must fit into a 1 MiB document. */
const MAX_BODY_BYTES = 700 * 1024;
const SIGNATURE_TOLERANCE_SECONDS = 300;
const DEDUPLICATION_WINDOW = "96h";
const DELIVERY_TIMEOUT_MS = 10_000;
/** Longer than a delivery and its writes. */
const LEASE = "20s";
const FIRST_RETRY_MS = 5000;
const MAX_RETRY_MS = 3_600_000;
/** An event is stuck after this many failed attempts, or after waiting this long. */
const STUCK_ATTEMPTS = 3;
const STUCK_AFTER_MS = 60_000;
const CONCURRENCY = 16;
/** These two keep a run within the module's `limits`. */
const MAX_RUN_MS = 10_000;
const MAX_BATCHES = 300;
/** A run lasts up to this long if it has waited for services that time out. */
const MAX_EXTENDED_RUN_MS = 30_000;
/** The part of a run that replays may take, so that deliveries continue meanwhile. */
const MAX_REPLAY_MS = 4000;

/** IDs start with the due time, so finding the next events does not depend on the backlog's size. */
const queue = collection<StoredEvent>("webhook-relay-queue");
const deadLetters = collection<StoredEvent>("webhook-relay-dead");
const replayRequests = collection<Partial<ReplayProgress> | null>("webhook-relay-replay");
/** The `backlog` and `dead` counters, and the expiring `seen:` and `lease:` markers. */
const state = collection<number>("webhook-relay-state");

export const position = "last";

export default { fetch: receive, scheduled: deliverDueEvents } satisfies ExportedHandler<Env>;

// Senders

/** A source of webhooks, and their destination. */
interface Sender {
  /** Empty for the default sender. */
  name: string;
  provider?: string;
  /** The current secret comes first. */
  secrets: string[];
  service: string;
}

/** The settings without those of any route, which is what the delivery job gets. */
const moduleEnv = { ...currentEnv } as Env;

/** Returns undefined if `env` lacks the sender's secret or service. */
function readSender(env: Env, name: string): Sender | undefined {
  const prefix = name ? `${name}_` : "";
  const secret = env[`${prefix}SECRET`];
  const previousSecret = env[`${prefix}PREVIOUS_SECRET`];
  const service = env[`${prefix}SERVICE`] ?? env.SERVICE;
  if (!secret || !service) return undefined;
  const secrets = previousSecret ? [secret, previousSecret] : [secret];
  return { name, provider: env[`${prefix}PROVIDER`] ?? env.PROVIDER, secrets, service };
}

function allSenders(env: Env): Sender[] {
  const settings = Object.keys(env).filter((key) => /(^|_)SECRET$/.test(key) && !key.endsWith("PREVIOUS_SECRET"));
  return settings.flatMap((key) => readSender(env, key.replace(/_?SECRET$/, "")) ?? []);
}

// Signatures

interface Provider {
  /** The headers that the service receives, besides `Content-Type` and `User-Agent`. */
  eventHeaders: RegExp;
  isFresh(headers: Headers): boolean;
  /** Checks the signature, whatever its age. */
  isSignedWith(headers: Headers, body: Uint8Array, secret: string): boolean;
  /** Replaces the signature with one that is valid now. */
  sign(headers: Headers, body: Uint8Array, secrets: string[]): void;
  eventId(headers: Headers, body: Uint8Array): unknown;
}

const PROVIDERS: Record<string, Provider> = {
  github: {
    eventHeaders: /^x-(github|hub)-/,
    isFresh: () => true,
    isSignedWith: (headers, body, secret) =>
      constantTimeEquals(headers.get("x-hub-signature-256") ?? "", githubSignature("sha256", body, secret)),
    sign(headers, body, secrets) {
      // There is room for only one signature, and it never expires, so it stays until its secret is retired.
      if (secrets.some((secret) => this.isSignedWith(headers, body, secret))) return;
      headers.set("x-hub-signature-256", githubSignature("sha256", body, secrets[0]));
      if (headers.has("x-hub-signature")) headers.set("x-hub-signature", githubSignature("sha1", body, secrets[0]));
    },
    eventId: (headers) => headers.get("x-github-delivery"),
  },
  stripe: {
    eventHeaders: /^stripe-/,
    isFresh: (headers) => isRecent(stripeHeader(headers).time),
    isSignedWith(headers, body, secret) {
      const { time, fields } = stripeHeader(headers);
      const expected = stripeSignature(time, body, secret);
      return fields.some((field) => constantTimeEquals(field, expected));
    },
    sign(headers, body, secrets) {
      const time = currentSeconds();
      const signatures = secrets.map((secret) => stripeSignature(time, body, secret));
      headers.set("stripe-signature", [`t=${time}`, ...signatures].join(","));
    },
    eventId(_, body) {
      try {
        return JSON.parse(new TextDecoder().decode(body)).id;
      } catch {
        return undefined;
      }
    },
  },
  standard: {
    eventHeaders: /^(webhook|svix)-/,
    isFresh: (headers) => isRecent(standardHeaders(headers).time),
    isSignedWith(headers, body, secret) {
      const { id, time, signatures } = standardHeaders(headers);
      const expected = standardSignature(id, time, body, secret);
      return signatures.some((signature) => constantTimeEquals(signature, expected));
    },
    sign(headers, body, secrets) {
      const { id } = standardHeaders(headers);
      const time = currentSeconds();
      const signatures = secrets.map((secret) => standardSignature(id, time, body, secret));
      for (const prefix of headers.has("svix-signature") ? ["webhook", "svix"] : ["webhook"]) {
        headers.set(`${prefix}-id`, id);
        headers.set(`${prefix}-timestamp`, time);
        headers.set(`${prefix}-signature`, signatures.join(" "));
      }
    },
    eventId: (headers) => standardHeaders(headers).id,
  },
};

function githubSignature(algorithm: "sha1" | "sha256", body: Uint8Array, secret: string): string {
  return `${algorithm}=${createHmac(algorithm, secret).update(body).digest("hex")}`;
}

function stripeHeader(headers: Headers): { time: string; fields: string[] } {
  const fields = (headers.get("stripe-signature") ?? "").split(",");
  return { time: fields.find((field) => field.startsWith("t="))?.slice(2) ?? "", fields };
}

function stripeSignature(time: string, body: Uint8Array, secret: string): string {
  return `v1=${createHmac("sha256", secret).update(`${time}.`).update(body).digest("hex")}`;
}

/** Svix uses the same scheme with its own header names. */
function standardHeaders(headers: Headers): { id: string; time: string; signatures: string[] } {
  const prefix = headers.has("webhook-signature") ? "webhook" : "svix";
  const value = (name: string) => headers.get(`${prefix}-${name}`) ?? "";
  return { id: value("id"), time: value("timestamp"), signatures: value("signature").split(" ") };
}

function standardSignature(id: string, time: string, body: Uint8Array, secret: string): string {
  const key = Buffer.from(secret.replace(/^whsec_/, ""), "base64");
  if (key.length === 0) throw new Error("a Standard Webhooks secret must be `whsec_` followed by Base64");
  return `v1,${createHmac("sha256", key).update(`${id}.${time}.`).update(body).digest("base64")}`;
}

function currentSeconds(): string {
  return String(Math.floor(Date.now() / 1000));
}

function isRecent(seconds: string): boolean {
  return /^\d+$/.test(seconds) && Math.abs(Date.now() / 1000 - Number(seconds)) <= SIGNATURE_TOLERANCE_SECONDS;
}

function constantTimeEquals(given: string, expected: string): boolean {
  const bytes = Buffer.from(given);
  return bytes.length === expected.length && timingSafeEqual(bytes, Buffer.from(expected));
}

// Receiving

let hasCheckedStorage = false;
let hasWarnedOfRouteSettings = false;

async function receive(request: Request, env: Env, ctx: Context): Promise<Response> {
  if (!hasCheckedStorage && !isPersistent()) {
    console.warn("the gateway has no `storage`, so a restart loses acknowledged webhooks: set `storage.path`");
  }
  hasCheckedStorage = true;

  const config = ctx.config as { sender?: string } | undefined;
  const event = await readEvent(request, env, config?.sender ?? env.SENDER ?? "");
  const maxBacklog = integerSetting(env, "MAX_BACKLOG", 10_000);
  try {
    const isNew = await storeOnce(event, maxBacklog);
    count("webhooks_received", 1, { result: isNew ? "stored" : "duplicate" });
    return Response.json({ duplicate: !isNew }, { status: isNew ? 202 : 200 });
  } catch (error) {
    if (error instanceof HttpError) throw error;
    if (hasCode(error, "too_large")) throw rejection(413, "too_large", "the event and its headers are too large");
    console.error(`cannot store event ${event.id}: ${error}`);
    throw rejection(503, "unavailable", "the event could not be stored: send it again");
  }
}

async function readEvent(request: Request, env: Env, senderName: string): Promise<StoredEvent> {
  const sender = readSender(env, senderName);
  const prefix = senderName ? `${senderName}_` : "";
  if (!sender) throw new Error(`set env.${prefix}SECRET and env.${prefix}SERVICE`);
  const provider = PROVIDERS[sender.provider ?? ""];
  if (!provider) throw new Error(`env.${prefix}PROVIDER must be one of ${Object.keys(PROVIDERS).join(", ")}`);

  const body = new Uint8Array(await request.arrayBuffer());
  if (body.length > MAX_BODY_BYTES) throw rejection(413, "too_large", `the limit is ${MAX_BODY_BYTES} bytes`);
  const isSigned = sender.secrets.some((secret) => provider.isSignedWith(request.headers, body, secret));
  if (!isSigned || !provider.isFresh(request.headers)) {
    throw rejection(401, "bad_signature", "the signature is missing, invalid or expired");
  }
  const id = provider.eventId(request.headers, body);
  if (typeof id !== "string" || !/^[!-~]{1,256}$/.test(id)) throw rejection(400, "no_id", "the event has no valid ID");

  const headers = [...request.headers].filter(
    ([name]) => name === "content-type" || name === "user-agent" || provider.eventHeaders.test(name),
  );
  const received = new Date(now());
  return {
    id,
    sender: isKnownToJob(sender) ? sender.name : undefined,
    service: sender.service,
    url: request.url,
    headers,
    base64: Buffer.from(body).toString("base64"),
    receivedAt: received.getTime(),
    received: received.toISOString(),
    attempts: 0,
  };
}

/** Whether the delivery job can look up the sender's secret and service, which it cannot if the route sets them. */
function isKnownToJob(sender: Sender): boolean {
  const known = readSender(moduleEnv, sender.name);
  if (known?.service === sender.service && known.secrets[0] === sender.secrets[0]) return true;
  if (!hasWarnedOfRouteSettings) {
    console.warn(
      "deliveries cannot follow a SECRET or SERVICE in a route's `env`: set `SENDER: NAME` on the route, and NAME_SECRET and NAME_SERVICE on the module",
    );
  }
  hasWarnedOfRouteSettings = true;
  return false;
}

/** Returns false for a duplicate. The marker is written last, so it proves that the event is stored. */
async function storeOnce(event: StoredEvent, maxBacklog: number): Promise<boolean> {
  // Earlier versions of this module identified every event by its service.
  const serviceMarker = seenMarker(event.service, event);
  const marker = event.sender === undefined ? serviceMarker : seenMarker(`sender:${event.sender}`, event);
  if ((await state.get(marker)) || (await state.get(serviceMarker))) return false;
  const backlog = await state.get("backlog");
  if (backlog && backlog.data >= maxBacklog) throw rejection(503, "backlog_full", "too many events are waiting");

  const key = await enqueue(event, 0);
  if (!(await createMarker(marker, DEDUPLICATION_WINDOW))) {
    await queue.delete(key);
    return false;
  }
  await adjustBacklog(1);
  return true;
}

function seenMarker(scope: string, event: StoredEvent): string {
  const identity = `${scope} ${new URL(event.url).pathname} ${event.id}`;
  return `seen:${createHash("sha256").update(identity).digest("hex")}`;
}

function rejection(status: number, result: string, detail: string): HttpError {
  count("webhooks_received", 1, { result });
  return new HttpError(status, { detail, headers: status === 503 ? { "retry-after": "30" } : {} });
}

// Delivery

type Outcome = "delivered" | "retry" | "dead" | "skipped";

interface Failure {
  error: string;
  /** The delay that the service has asked for with `Retry-After`. */
  retryAfterMs?: number;
}

interface Limits {
  attempts: number;
  deadLetters: number;
}

/** Returns "idle" if no event was due, which keeps the run out of the log. */
async function deliverDueEvents(_: ScheduledController, env: Env, ctx: Context): Promise<"idle" | undefined> {
  const limits = {
    attempts: integerSetting(env, "MAX_ATTEMPTS", 36),
    deadLetters: integerSetting(env, "MAX_DEAD_LETTERS", 10_000),
  };
  const start = now();
  let deadline = start + MAX_RUN_MS;
  await handleReplayRequests(start + MAX_REPLAY_MS);

  // A service that fails all its events in a batch is probably down, so its other events wait for the next run.
  const failingServices = new Set<string>();
  const allServices = allSenders(env).map(({ service }) => service);
  let cursor: string | null = null;
  let isIdle = true;
  for (let batch = 0; batch < MAX_BATCHES && now() < deadline; batch++) {
    const page = await queue.list({ limit: CONCURRENCY, cursor });
    const due = page.items.filter(isDue);
    if (due.length > 0) isIdle = false;
    const ready = due.filter(({ data }) => !failingServices.has(serviceOf(data, env)));
    const outcomes = await allFinished(ready.map(({ id }) => attempt(id, limits, env, ctx)));
    await adjustBacklog(-outcomes.filter((outcome) => outcome === "delivered" || outcome === "dead").length);
    const services = ready.map(({ data }) => serviceOf(data, env));
    for (const service of new Set(services)) {
      if (outcomes.some((outcome, index) => services[index] === service && outcome !== "retry")) continue;
      failingServices.add(service);
      deadline = Math.min(now() + MAX_RUN_MS, start + MAX_EXTENDED_RUN_MS);
    }
    const areAllFailing = failingServices.size > 0 && allServices.every((service) => failingServices.has(service));
    if (!page.next || due.length < page.items.length || areAllFailing) break;
    cursor = page.next;
  }
  const waiting = await queue.list({ limit: CONCURRENCY });
  await recountBacklog(waiting);
  reportStuckEvents(waiting);
  await reportDeadLetters();
  return isIdle ? "idle" : undefined;
}

function serviceOf(event: StoredEvent, env: Env): string {
  if (event.sender === undefined) return event.service;
  return readSender(env, event.sender)?.service ?? event.service;
}

/**
 * Looks only at the front of the queue, because events are large. A longer queue may hide a stuck event, so the
 * condition is then left to expire.
 */
function reportStuckEvents({ items, next }: QueuePage): void {
  const isStuck = ({ data }: StoredDocument) =>
    data.attempts >= STUCK_ATTEMPTS || now() - data.receivedAt >= STUCK_AFTER_MS;
  const event = (items.find((item) => isStuck(item) && item.data.lastError) ?? items.find(isStuck))?.data;
  if (!event && !next) clear("webhook_stuck");
  if (!event) return;
  const cause = event.lastError ? `last failed with ${event.lastError}` : "waits behind other events";
  raise("webhook_stuck", {
    summary: "acknowledged webhooks are still waiting for delivery",
    detail: `event ${event.id} from ${new Date(event.receivedAt).toISOString()} ${cause}: when the service works again, \`dgate put document ${replayRequests.name}/all data=now\` retries all events immediately`,
    ttl: "2m",
  });
}

/** In a cluster, the job can move to another node, so the condition expires unless the next runs raise it again. */
async function reportDeadLetters(): Promise<void> {
  const [first] = (await deadLetters.list({ limit: 1 })).items;
  if (!first) return clear("webhook_dead_letters");
  raise("webhook_dead_letters", {
    summary: "acknowledged webhooks could not be delivered",
    detail: `event ${first.data.id} failed with ${first.data.lastError}: \`dgate list documents --collection ${deadLetters.name}\` lists all dead letters, and \`dgate put document ${replayRequests.name}/all data=now\` replays them`,
    ttl: "2m",
  });
}

/** An event's key starts with its due time, which is too late if the gateway's clock has been corrected since. */
function isDue({ id, data }: StoredDocument): boolean {
  const wait = Number.parseInt(id, 10) - now();
  return wait <= 0 || wait > MAX_RETRY_MS || data.attempts === 0;
}

/** Like `Promise.all`, but one failure does not end the run while other deliveries are in flight. */
async function allFinished<T>(work: Promise<T>[]): Promise<T[]> {
  await Promise.allSettled(work);
  return Promise.all(work);
}

/** Returns a waiting event, unless another run has taken it. Runs can overlap in a cluster. */
async function lease(key: string): Promise<StoredEvent | undefined> {
  // The lease is never released, because a retry gets a new key.
  if (!(await createMarker(`lease:${key}`, LEASE))) return undefined;
  // After its write, this node sees everything that an earlier holder of the lease has done.
  return (await queue.get(key))?.data;
}

async function attempt(key: string, limits: Limits, env: Env, ctx: Context): Promise<Outcome> {
  const stored = await lease(key);
  if (!stored) return "skipped";

  const event = { ...stored, attempts: stored.attempts + 1, lastAttemptAt: now() };
  const failure = await send(event, env, ctx).catch((error): Failure => ({ error: String(error) }));
  event.lastError = failure?.error;
  let outcome: Outcome;
  if (!failure) {
    outcome = "delivered";
    const seconds = Math.max(now() - event.receivedAt, 0) / 1000;
    observe("webhook_delay_seconds", seconds, {}, [1, 5, 10, 60, 600, 3600, 86_400]);
  } else if (event.attempts >= limits.attempts && (await storeDeadLetter(event, limits.deadLetters))) {
    outcome = "dead";
  } else {
    outcome = "retry";
    const backoff = Math.min(FIRST_RETRY_MS * 2 ** (event.attempts - 1), MAX_RETRY_MS);
    const requestedMs = Math.min(failure.retryAfterMs ?? 0, MAX_RETRY_MS);
    const delayMs = Math.max(backoff * (0.75 + Math.random() / 4), requestedMs);
    await enqueue(event, delayMs);
    const next = `attempt ${event.attempts + 1} follows in ${Math.round(delayMs / 1000)} s`;
    console.warn(`cannot deliver event ${event.id}: ${event.lastError}; ${next}`);
  }
  await queue.delete(key);
  count("webhook_attempts", 1, { result: outcome });
  return outcome;
}

/** Signs and sends the event. Returns nothing if the service has accepted it. */
async function send(event: StoredEvent, env: Env, ctx: Context): Promise<Failure | undefined> {
  const body = Buffer.from(event.base64, "base64");
  const headers = new Headers(event.headers);
  headers.set("x-relay-event-id", event.id);
  headers.set("x-relay-attempt", String(event.attempts));

  const provider = Object.values(PROVIDERS).find(({ eventHeaders }) =>
    event.headers.some(([name]) => eventHeaders.test(name)),
  );
  const namedSender = event.sender === undefined ? undefined : readSender(env, event.sender);
  const sender =
    namedSender ??
    allSenders(env).find(({ secrets }) => secrets.some((secret) => provider?.isSignedWith(headers, body, secret)));
  if (sender) provider?.sign(headers, body, sender.secrets);

  async function post(service: string): Promise<Failure | undefined> {
    const signal = AbortSignal.timeout(DELIVERY_TIMEOUT_MS);
    const response = await ctx.next(event.url, { service, method: "POST", headers, body, signal });
    // Reading to the end lets the connection be reused. Only the status decides the outcome.
    await response.body?.pipeTo(new WritableStream()).catch(() => {});
    if (response.ok) return undefined;
    const error = `status ${response.status} from the service ${service}`;
    return { error, retryAfterMs: parseRetryAfter(response.headers.get("retry-after") ?? "") };
  }

  if (namedSender) return post(namedSender.service);
  try {
    return await post(event.service);
  } catch (error) {
    // `ctx.next` throws a TypeError if the service does not exist. Other services may belong to the event's route.
    if (error instanceof TypeError && sender) return post(sender.service);
    throw error;
  }
}

/** Returns milliseconds. The header contains seconds or a date. */
function parseRetryAfter(header: string): number | undefined {
  if (/^\d+$/.test(header)) return Number(header) * 1000;
  const time = Date.parse(header);
  return Number.isNaN(time) ? undefined : time - Date.now();
}

/**
 * Returns false if the next ID is in use. Dead letters cycle through `capacity` IDs, which bounds them without a count
 * that an operator's deletions would invalidate.
 */
async function storeDeadLetter(event: StoredEvent, capacity: number): Promise<boolean> {
  const id = String((await state.increment("dead")) % capacity).padStart(9, "0");
  if (!(await unlessConflict(deadLetters.put(id, event, { if_version: 0 })))) {
    console.error(`event ${event.id} stays in the backlog: replay or delete dead letters to make room`);
    return false;
  }
  console.error(`event ${event.id} is now the dead letter ${id}: ${event.lastError}`);
  return true;
}

// Replays

type QueuePage = Awaited<ReturnType<typeof queue.list>>;
type StoredDocument = QueuePage["items"][number];

interface ReplaySource {
  events: Collection<StoredEvent>;
  /** Moves an event to the front of the queue. */
  replay(document: StoredDocument): Promise<void>;
}

/** Waiting events come first, because replayed dead letters join them. */
const REPLAY_SOURCES: ReplaySource[] = [
  {
    events: queue,
    async replay({ id }) {
      if (Number.parseInt(id, 10) <= now()) return;
      const event = await lease(id);
      if (!event) return;
      await enqueue(event, 0);
      await queue.delete(id);
    },
  },
  {
    events: deadLetters,
    async replay({ id, data, revision }) {
      await enqueue({ ...data, attempts: 0 }, 0);
      // An overlapping run may have reused the ID.
      await unlessConflict(deadLetters.delete(id, { if_revision: revision }));
      await adjustBacklog(1);
    },
  },
];

/** The ID of a replay request is the ID of an event, the ID of a dead letter, or `all`. */
async function handleReplayRequests(deadline: number): Promise<void> {
  const requests = await replayRequests.list({ limit: CONCURRENCY, revision: true });
  for (const { id, data, revision } of requests.items) {
    const start = { startedAt: now(), source: 0, cursor: null, replayed: 0 };
    const progress = data?.startedAt ? { ...start, ...data } : start;
    while (progress.source < REPLAY_SOURCES.length && now() < deadline) await replayPage(id, progress);
    // A conflict means that the operator has repeated the request, which then starts again.
    if (progress.source < REPLAY_SOURCES.length) {
      await unlessConflict(replayRequests.put(id, progress, { if_revision: revision }));
      return;
    }
    if (progress.replayed === 0) console.warn(`cannot replay \`${id}\`: no undelivered event matches`);
    else console.info(`replaying \`${id}\`, which matches ${progress.replayed} of the undelivered events`);
    await unlessConflict(replayRequests.delete(id, { if_revision: revision }));
  }
}

/** Replays the matching events of the next page, and advances `progress`. Pages are small because events are large. */
async function replayPage(wanted: string, progress: ReplayProgress): Promise<void> {
  const source = REPLAY_SOURCES[progress.source];
  const page = await source.events.list({ limit: CONCURRENCY, cursor: progress.cursor, revision: true });
  const matches = page.items.filter(({ id, data }) => {
    // An event that has failed again since the request must not be replayed in a loop.
    const isAlreadyRetried = (data.lastAttemptAt ?? 0) >= progress.startedAt;
    return !isAlreadyRetried && ["all", id, data.id].includes(wanted);
  });
  await allFinished(matches.map((document) => source.replay(document)));
  progress.replayed += matches.length;
  progress.cursor = page.next;
  if (!page.next) progress.source++;
}

// Storage

async function enqueue(event: StoredEvent, delayMs: number): Promise<string> {
  const key = `${Math.round(now() + delayMs)}-${crypto.randomUUID()}`;
  await queue.put(key, event);
  return key;
}

/** Returns false if the marker exists. */
function createMarker(id: string, ttl: Duration): Promise<boolean> {
  return unlessConflict(state.put(id, now(), { if_version: 0, ttl }));
}

/** Returns whether a conditional write was applied. */
async function unlessConflict(write: Promise<unknown>): Promise<boolean> {
  try {
    await write;
    return true;
  } catch (error) {
    if (hasCode(error, "conflict")) return false;
    throw error;
  }
}

async function adjustBacklog(by: number): Promise<void> {
  if (by === 0) return;
  await state.increment("backlog", { by }).catch((error) => console.warn(`cannot update the backlog: ${error}`));
}

/** A crash can leave the counter slightly wrong, so it is corrected whenever the queue is short. */
async function recountBacklog(page: QueuePage): Promise<void> {
  const counted = (await state.get("backlog"))?.data ?? 0;
  const backlog = page.next ? Math.max(counted, page.items.length) : page.items.length;
  await adjustBacklog(backlog - counted);
  setGauge("webhook_backlog", backlog);
}

function integerSetting(env: Env, name: string, fallback: number): number {
  const value = Number(env[name] ?? fallback);
  if (!Number.isInteger(value) || value < 1) throw new Error(`env.${name} must be a positive integer`);
  return value;
}

function hasCode(error: unknown, code: StateError["code"]): boolean {
  return error instanceof Error && "code" in error && error.code === code;
}
