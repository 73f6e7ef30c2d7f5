// Verifies webhooks, stores them, and delivers them to a service at least once. To deploy it, set
// the provider and your service's URL in webhook-relay.yaml, and run:
//
//   WEBHOOK_SECRET=… dgate apply -f webhook-relay.yaml
//
// There are no transactions, so an event is always written to its new location before it is deleted from the old one. A crash can therefore duplicate an event, but never lose it.

import { Buffer } from "node:buffer";
import { type Context, type Duration, HttpError } from "dgate";
import { createHash, createHmac, timingSafeEqual } from "dgate/crypto";
import { count, observe, setGauge } from "dgate/metrics";
import { collection, isPersistent, type StateError } from "dgate/state";

interface Env {
  PROVIDER: string;
  SECRET: string;
  /** Also accepted, during a key rotation. */
  PREVIOUS_SECRET?: string;
  SERVICE: string;
  MAX_BACKLOG?: string;
  MAX_ATTEMPTS?: string;
  MAX_DEAD_LETTERS?: string;
}

interface StoredEvent {
  /** The provider's ID. */
  id: string;
  service: string;
  url: string;
  headers: [string, string][];
  base64: string;
  receivedAt: number;
  attempts: number;
  lastError?: string;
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
const CONCURRENCY = 16;
/** These two keep a run within the module's `limits`. */
const MAX_RUN_MS = 10_000;
const MAX_BATCHES = 300;

/** IDs start with the due time, so finding the next events does not depend on the backlog's size. */
const queue = collection<StoredEvent>("webhook-relay-queue");
const deadLetters = collection<StoredEvent>("webhook-relay-dead");
const replayRequests = collection("webhook-relay-replay");
/** The `backlog` and `dead` counters, and the expiring `seen:` and `lease:` markers. */
const state = collection<number>("webhook-relay-state");

export default { fetch: receive, scheduled: deliverDueEvents } satisfies ExportedHandler<Env>;

// Signatures

interface Provider {
  /** The headers that the service receives, besides `Content-Type` and `User-Agent`. */
  eventHeaders: RegExp;
  verify(headers: Headers, body: Uint8Array, secret: string): boolean;
  eventId(headers: Headers, body: Uint8Array): unknown;
}

const PROVIDERS: Record<string, Provider | undefined> = {
  github: {
    eventHeaders: /^x-(github|hub)-/,
    verify(headers, body, secret) {
      const expected = createHmac("sha256", secret).update(body).digest("hex");
      return constantTimeEquals(headers.get("x-hub-signature-256") ?? "", `sha256=${expected}`);
    },
    eventId: (headers) => headers.get("x-github-delivery"),
  },
  stripe: {
    eventHeaders: /^stripe-/,
    verify(headers, body, secret) {
      const fields = (headers.get("stripe-signature") ?? "").split(",");
      const time = fields.find((field) => field.startsWith("t="))?.slice(2);
      const expected = createHmac("sha256", secret).update(`${time}.`).update(body).digest("hex");
      return isRecent(time) && fields.some((field) => constantTimeEquals(field, `v1=${expected}`));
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
    eventHeaders: /^webhook-/,
    verify(headers, body, secret) {
      const key = Buffer.from(secret.replace(/^whsec_/, ""), "base64");
      if (key.length === 0) throw new Error("a Standard Webhooks secret must be `whsec_` followed by Base64");
      const time = headers.get("webhook-timestamp");
      const prefix = `${headers.get("webhook-id")}.${time}.`;
      const expected = createHmac("sha256", key).update(prefix).update(body).digest("base64");
      const signatures = (headers.get("webhook-signature") ?? "").split(" ");
      return isRecent(time) && signatures.some((signature) => constantTimeEquals(signature, `v1,${expected}`));
    },
    eventId: (headers) => headers.get("webhook-id"),
  },
};

function isRecent(seconds: string | null | undefined): boolean {
  return /^\d+$/.test(seconds ?? "") && Math.abs(Date.now() / 1000 - Number(seconds)) <= SIGNATURE_TOLERANCE_SECONDS;
}

function constantTimeEquals(given: string, expected: string): boolean {
  const bytes = Buffer.from(given);
  return bytes.length === expected.length && timingSafeEqual(bytes, Buffer.from(expected));
}

// Receiving

let hasCheckedStorage = false;

async function receive(request: Request, env: Env): Promise<Response> {
  if (!hasCheckedStorage && !isPersistent()) {
    console.warn("the gateway has no `storage`, so a restart loses acknowledged webhooks: set `storage.path`");
  }
  hasCheckedStorage = true;

  const event = await readEvent(request, env);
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

async function readEvent(request: Request, env: Env): Promise<StoredEvent> {
  const provider = PROVIDERS[env.PROVIDER];
  if (!provider) throw new Error(`env.PROVIDER must be one of ${Object.keys(PROVIDERS).join(", ")}`);
  if (!env.SECRET || !env.SERVICE) throw new Error("set env.SECRET and env.SERVICE");

  const body = new Uint8Array(await request.arrayBuffer());
  if (body.length > MAX_BODY_BYTES) throw rejection(413, "too_large", `the limit is ${MAX_BODY_BYTES} bytes`);
  const secrets = [env.SECRET, env.PREVIOUS_SECRET];
  if (!secrets.some((secret) => secret && provider.verify(request.headers, body, secret))) {
    throw rejection(401, "bad_signature", "the signature is missing, invalid or expired");
  }
  const id = provider.eventId(request.headers, body);
  if (typeof id !== "string" || !/^[!-~]{1,256}$/.test(id)) throw rejection(400, "no_id", "the event has no valid ID");

  const headers = [...request.headers].filter(
    ([name]) => name === "content-type" || name === "user-agent" || provider.eventHeaders.test(name),
  );
  const base64 = Buffer.from(body).toString("base64");
  return { id, service: env.SERVICE, url: request.url, headers, base64, receivedAt: Date.now(), attempts: 0 };
}

/** Returns false for a duplicate. The marker is written last, so it proves that the event is stored. */
async function storeOnce(event: StoredEvent, maxBacklog: number): Promise<boolean> {
  const identity = `${event.service} ${new URL(event.url).pathname} ${event.id}`;
  const marker = `seen:${createHash("sha256").update(identity).digest("hex")}`;
  if (await state.get(marker)) return false;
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

function rejection(status: number, result: string, detail: string): HttpError {
  count("webhooks_received", 1, { result });
  return new HttpError(status, { detail, headers: status === 503 ? { "retry-after": "30" } : {} });
}

// Delivery

type Outcome = "delivered" | "retry" | "dead" | "skipped";

interface Limits {
  attempts: number;
  deadLetters: number;
}

async function deliverDueEvents(_: ScheduledController, env: Env, ctx: Context): Promise<void> {
  const limits = {
    attempts: integerSetting(env, "MAX_ATTEMPTS", 36),
    deadLetters: integerSetting(env, "MAX_DEAD_LETTERS", 10_000),
  };
  const deadline = Date.now() + MAX_RUN_MS;
  await replayDeadLetters();

  let cursor: string | null = null;
  for (let batch = 0; batch < MAX_BATCHES && Date.now() < deadline; batch++) {
    const page = await queue.list({ limit: CONCURRENCY, cursor });
    const due = page.items.filter(({ id }) => Number.parseInt(id, 10) <= Date.now());
    const outcomes = await allFinished(due.map(({ id }) => attempt(id, limits, ctx)));
    await adjustBacklog(-outcomes.filter((outcome) => outcome === "delivered" || outcome === "dead").length);
    // If a whole batch fails, the service is probably down, so the rest can wait for the next run.
    if (!page.next || due.length < page.items.length || outcomes.every((outcome) => outcome === "retry")) break;
    cursor = page.next;
  }
  await recountBacklog();
}

/** Like `Promise.all`, but one failure does not end the run while other deliveries are in flight. */
async function allFinished<T>(work: Promise<T>[]): Promise<T[]> {
  await Promise.allSettled(work);
  return Promise.all(work);
}

async function attempt(key: string, limits: Limits, ctx: Context): Promise<Outcome> {
  // Runs can overlap in a cluster. The lease is never released, because a retry gets a new key.
  if (!(await createMarker(`lease:${key}`, LEASE))) return "skipped";
  // After its write, this node sees everything that an earlier holder of the lease has done.
  const stored = await queue.get(key);
  if (!stored) return "skipped";

  const event = { ...stored.data, attempts: stored.data.attempts + 1 };
  event.lastError = await send(event, ctx);
  let outcome: Outcome;
  if (event.lastError === undefined) {
    outcome = "delivered";
    const seconds = Math.max(Date.now() - event.receivedAt, 0) / 1000;
    observe("webhook_delay_seconds", seconds, {}, [1, 5, 10, 60, 600, 3600, 86_400]);
  } else if (event.attempts >= limits.attempts && (await storeDeadLetter(event, limits.deadLetters))) {
    outcome = "dead";
  } else {
    outcome = "retry";
    const backoff = Math.min(FIRST_RETRY_MS * 2 ** (event.attempts - 1), MAX_RETRY_MS);
    await enqueue(event, backoff * (0.75 + Math.random() / 4));
  }
  await queue.delete(key);
  count("webhook_attempts", 1, { result: outcome });
  return outcome;
}

/** Returns the error, unless the service has accepted the event. */
async function send(event: StoredEvent, ctx: Context): Promise<string | undefined> {
  try {
    const response = await ctx.next(event.url, {
      service: event.service,
      method: "POST",
      headers: [...event.headers, ["x-relay-event-id", event.id], ["x-relay-attempt", String(event.attempts)]],
      body: Buffer.from(event.base64, "base64"),
      signal: AbortSignal.timeout(DELIVERY_TIMEOUT_MS),
    });
    // Reading to the end lets the connection be reused. Only the status decides the outcome.
    await response.body?.pipeTo(new WritableStream()).catch(() => {});
    return response.ok ? undefined : `status ${response.status}`;
  } catch (error) {
    console.warn(`cannot deliver event ${event.id}: ${error}`);
    return String(error);
  }
}

/**
 * Returns false if the next ID is in use. Dead letters cycle through `capacity` IDs, which bounds them without a count that an operator's deletions would invalidate.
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

/** The ID of a replay request is the ID of a dead letter, or `all`. */
async function replayDeadLetters(): Promise<void> {
  const requests = await replayRequests.list({ limit: CONCURRENCY });
  for (const { id } of requests.items) {
    const letters = await deadLetters.list({ prefix: id === "all" ? "" : id, revision: true });
    if (letters.items.length === 0) console.warn(`cannot replay \`${id}\`: no dead letter matches`);
    for (const letter of letters.items) {
      await enqueue({ ...letter.data, attempts: 0 }, 0);
      // An overlapping run may have reused the ID.
      await unlessConflict(deadLetters.delete(letter.id, { if_revision: letter.revision }));
    }
    await adjustBacklog(letters.items.length);
    if (!letters.next) await replayRequests.delete(id);
  }
}

// Storage

async function enqueue(event: StoredEvent, delayMs: number): Promise<string> {
  const key = `${Math.round(Date.now() + delayMs)}-${crypto.randomUUID()}`;
  await queue.put(key, event);
  return key;
}

/** Returns false if the marker exists. */
function createMarker(id: string, ttl: Duration): Promise<boolean> {
  return unlessConflict(state.put(id, Date.now(), { if_version: 0, ttl }));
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
async function recountBacklog(): Promise<void> {
  const counted = (await state.get("backlog"))?.data ?? 0;
  const page = await queue.list({ limit: CONCURRENCY });
  const backlog = page.next ? Math.max(counted, page.items.length) : page.items.length;
  await adjustBacklog(backlog - counted);
  setGauge("webhook_backlog", backlog);
}

function integerSetting(env: Env, name: keyof Env, fallback: number): number {
  const value = Number(env[name] ?? fallback);
  if (!Number.isInteger(value) || value < 1) throw new Error(`env.${name} must be a positive integer`);
  return value;
}

function hasCode(error: unknown, code: StateError["code"]): boolean {
  return error instanceof Error && "code" in error && error.code === code;
}
