// Verifies webhooks, stores them, and delivers them to a service at least once. To deploy it, set
// the provider and your service's URL in webhook-relay.yaml, and run:
//
//   WEBHOOK_SECRET=… dgate apply -f webhook-relay.yaml

import { env as currentEnv } from "cloudflare:workers";
import { Buffer } from "node:buffer";
import { type ConfigSchema, type Context, HttpError, now } from "dgate";
import { clear, raise } from "dgate/conditions";
import { createHash, createHmac, timingSafeEqual } from "dgate/crypto";
import { count, observe } from "dgate/metrics";
import { collection, isPersistent, type StateError } from "dgate/state";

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
  /** `receivedAt` for people who list events. */
  received?: string;
}

/** In Base64 and with its headers, an event must fit into a 1 MiB document. */
const MAX_BODY_BYTES = 700 * 1024;
const SIGNATURE_TOLERANCE_SECONDS = 300;
const DEDUPLICATION_WINDOW = "96h";
const DELIVERY_TIMEOUT_MS = 10_000;
const FIRST_RETRY_MS = 5000;
const MAX_RETRY_MS = 3_600_000;
/** An event is stuck after this many failed attempts, or if it fails after waiting this long. */
const STUCK_ATTEMPTS = 3;
const STUCK_AFTER_MS = 60_000;
/** A stuck event is reported until its next attempt, and for this long in case that attempt is late. */
const STUCK_GRACE_MS = 120_000;

const queue = collection<StoredEvent>("webhook-relay-queue");
/** The expiring `seen:` markers, by which duplicates are recognized. */
const state = collection<number>("webhook-relay-state");

export const position = "last";

export default { fetch: receive, queue: deliverBatch } satisfies ExportedHandler<Env, StoredEvent>;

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

/** The settings without those of any route, which is what a delivery gets. */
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
    sender: isKnownToDeliveries(sender) ? sender.name : undefined,
    service: sender.service,
    url: request.url,
    headers,
    base64: Buffer.from(body).toString("base64"),
    receivedAt: received.getTime(),
    received: received.toISOString(),
  };
}

/** Whether a delivery can look up the sender's secret and service, which it cannot if the route sets them. */
function isKnownToDeliveries(sender: Sender): boolean {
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

/** Returns false for a duplicate. The event and its marker commit together. */
async function storeOnce(event: StoredEvent, maxBacklog: number): Promise<boolean> {
  // Earlier versions of this module identified every event by its service.
  const serviceMarker = seenMarker(event.service, event);
  const marker = event.sender === undefined ? serviceMarker : seenMarker(`sender:${event.sender}`, event);
  if ((await state.get(marker)) || (await state.get(serviceMarker))) return false;
  const { backlogCount } = await queue.metrics();
  if (backlogCount >= maxBacklog) throw rejection(503, "backlog_full", "too many events are waiting");

  try {
    const send = [{ queue: queue.name, body: event }];
    await state.put(marker, now(), { if_version: 0, ttl: DEDUPLICATION_WINDOW, send });
    return true;
  } catch (error) {
    if (hasCode(error, "conflict")) return false;
    throw error;
  }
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

interface Failure {
  error: string;
  /** The delay that the service has asked for with `Retry-After`. */
  retryAfterMs?: number;
}

async function deliverBatch({ messages }: MessageBatch<StoredEvent>, env: Env, ctx: Context): Promise<void> {
  // One event that cannot be read must not end the batch while other deliveries are in flight.
  const results = await Promise.allSettled(messages.map((message) => deliver(message, env, ctx)));
  const rejected = results.find((result) => result.status === "rejected");
  if (rejected) throw rejected.reason;
  if (!results.every((result) => result.status === "fulfilled" && result.value)) return;

  // Another event that is still stuck raises the condition again at its next attempt.
  const hasRecovered = messages.some(({ attempts }) => attempts > STUCK_ATTEMPTS);
  if (hasRecovered || (await queue.metrics()).backlogCount <= messages.length) clear("webhook_stuck");
}

/** Makes one attempt, and returns whether the service has accepted the event. */
async function deliver(message: Message<StoredEvent>, env: Env, ctx: Context): Promise<boolean> {
  const { body: event, attempts } = message;
  const failure = await send(event, attempts, env, ctx).catch((error): Failure => ({ error: String(error) }));
  const waitedMs = Math.max(now() - event.receivedAt, 0);
  if (!failure) {
    message.ack();
    observe("webhook_delay_seconds", waitedMs / 1000, {}, [1, 5, 10, 60, 600, 3600, 86_400]);
    return true;
  }

  const backoffMs = Math.min(FIRST_RETRY_MS * 2 ** (attempts - 1), MAX_RETRY_MS);
  const requestedMs = Math.min(failure.retryAfterMs ?? 0, MAX_RETRY_MS);
  const delaySeconds = Math.ceil(Math.max(backoffMs * (0.75 + Math.random() / 4), requestedMs) / 1000);
  message.retry({ delaySeconds, error: failure.error });
  console.warn(`cannot deliver event ${event.id}: ${failure.error}, in attempt ${attempts}`);
  if (attempts >= STUCK_ATTEMPTS || waitedMs >= STUCK_AFTER_MS) {
    raise("webhook_stuck", {
      summary: "acknowledged webhooks are still waiting for delivery",
      detail: `event ${event.id} from ${new Date(event.receivedAt).toISOString()} last failed with ${failure.error}: when the service works again, \`dgate patch documents --collection ${queue.name} --state delayed delivery.due:=null\` retries all events immediately`,
      ttl: `${delaySeconds * 1000 + STUCK_GRACE_MS}ms`,
    });
  }
  return false;
}

/** Signs and sends the event. Returns nothing if the service has accepted it. */
async function send(event: StoredEvent, attempt: number, env: Env, ctx: Context): Promise<Failure | undefined> {
  const body = Buffer.from(event.base64, "base64");
  const headers = new Headers(event.headers);
  headers.set("x-relay-event-id", event.id);
  headers.set("x-relay-attempt", String(attempt));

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

function integerSetting(env: Env, name: string, fallback: number): number {
  const value = Number(env[name] ?? fallback);
  if (!Number.isInteger(value) || value < 1) throw new Error(`env.${name} must be a positive integer`);
  return value;
}

function hasCode(error: unknown, code: StateError["code"]): boolean {
  return error instanceof Error && "code" in error && error.code === code;
}
