// Sends a JSON record of each request to an HTTP collector, in batches. List it first, so that it
// also sees the requests that other plugins reject.
//
//   plugins:
//     - { name: module/http-log, config: { url: "https://logs.example.com/ingest" } }
import { type Completion, type ConfigSchema, type Context, sleep } from "dgate";
import { recordFailure, recordSuccess } from "dgate/conditions";
import { count } from "dgate/metrics";

export const position = "before-auth";

export const configSchema = {
  description: "Sends access records to an HTTP collector.",
  type: "object",
  properties: {
    url: {
      type: "string",
      format: "uri",
      pattern: "^https?://",
      "x-expect": "an http:// or https:// URL",
      description:
        "The collector's endpoint, which receives POST requests. A private address must be in the module's `permissions.net`.",
    },
    auth_header: {
      type: "string",
      pattern: "^[A-Za-z0-9_-]+$",
      "x-expect": "a header name",
      default: "authorization",
      description: "The header that carries `auth_value`.",
    },
    auth_value: {
      type: "string",
      pattern: "^[ -~]+$",
      "x-expect": "one line of ASCII characters",
      writeOnly: true,
      description: "The credential for the collector, such as `Bearer TOKEN`.",
    },
    format: { enum: ["json", "ndjson"], default: "json", description: "A JSON array, or one record per line." },
    batch_size: {
      type: "integer",
      minimum: 1,
      maximum: 10000,
      default: 100,
      description: "The maximum number of records per batch. A batch is also sent when it reaches about 256 KiB.",
    },
    flush_ms: {
      type: "integer",
      minimum: 1,
      maximum: 5000,
      default: 1000,
      description: "How long a batch waits for more records, at most 5000.",
    },
    max_pending_batches: {
      type: "integer",
      minimum: 1,
      maximum: 64,
      default: 16,
      description: "Concurrent deliveries per worker. Further batches are dropped.",
    },
    retries: {
      type: "integer",
      minimum: 0,
      maximum: 2,
      default: 2,
      description: "Retries after a network error, a timeout of 5 s, 408, 429 or 5xx. At most 2.",
    },
  },
  required: ["url"],
  additionalProperties: false,
} satisfies ConfigSchema;

interface Config {
  url: string;
  auth_header: string;
  auth_value?: string;
  format: "json" | "ndjson";
  batch_size: number;
  flush_ms: number;
  max_pending_batches: number;
  retries: number;
}

/** A batch is full at this number of characters, because clients control the size of a record. */
const MAX_BATCH_LENGTH = 256 * 1024;
// `flush_ms` and all attempts must fit into the module's `wall` limit, which is 30 s by default.
const ATTEMPT_TIMEOUT_MS = 5000;
const RETRY_DELAY_MS = 500;
/** A delivery ends within this time. It then also expires, because a hook that exceeds a limit cannot clean up. */
const MAX_DELIVERY_MS = 24_000;
/** A mistaken `Retry-After` must not stop the log for longer. */
const MAX_PAUSE_MS = 300_000;
const WARNING_INTERVAL_MS = 10_000;
const AUTHORITY = /\/\/([^/]*)/;

interface Batch {
  records: string[];
  length: number;
  /** When the batch must be sent, and afterwards when its delivery expires. */
  deadline: number;
}

interface Queue {
  filling?: Batch;
  pending: Set<Batch>;
  nextWarning: number;
  /** The collector has asked with `Retry-After` to get no batch before this time. */
  pausedUntil: number;
}

/** Each worker has one queue for each plugin entry. */
const queues = new WeakMap<Config, Queue>();

export function requestComplete(ctx: Context<Config>, result: Completion) {
  const { config } = ctx;
  const record = JSON.stringify(toRecord(ctx, result));
  const queue = queues.get(config) ?? addQueue(config);

  const now = performance.now();
  queue.filling ??= { records: [], length: 0, deadline: now + config.flush_ms };
  const batch = queue.filling;
  batch.records.push(record);
  batch.length += record.length;

  if (batch.records.length >= config.batch_size || batch.length >= MAX_BATCH_LENGTH || now >= batch.deadline) {
    return flush(config, queue, batch);
  }
  // Graceful shutdown waits for this hook, and therefore for the last batch.
  if (batch.records.length === 1) return flushLater(config, queue, batch);
}

function addQueue(config: Config): Queue {
  const queue: Queue = { pending: new Set(), nextWarning: 0, pausedUntil: 0 };
  queues.set(config, queue);
  return queue;
}

/** Omits the query and most headers, because they can contain credentials. */
function toRecord(ctx: Context<Config>, result: Completion) {
  const { method, url } = ctx.request;
  return {
    time: new Date().toISOString(),
    id: ctx.id,
    method,
    // The client controls `Host`, so `ctx.url` can be invalid.
    host: AUTHORITY.exec(url)?.[1],
    namespace: ctx.namespace.name,
    route: ctx.route.name,
    service: ctx.service?.name,
    consumer: ctx.consumer?.name,
    ...result,
    fields: { ...ctx.log },
  };
}

async function flushLater(config: Config, queue: Queue, batch: Batch) {
  await sleep(config.flush_ms);
  if (queue.filling === batch) await flush(config, queue, batch);
}

async function flush(config: Config, queue: Queue, batch: Batch) {
  queue.filling = undefined;
  // The first record's hook may still be sleeping, and must not keep the records in memory.
  const records = batch.records.splice(0);
  const now = performance.now();
  for (const other of queue.pending) {
    if (other.deadline < now) queue.pending.delete(other);
  }
  if (queue.pending.size >= config.max_pending_batches) {
    return reportLoss(config, queue, records.length, "dropped", "the collector is too slow for `max_pending_batches`");
  }
  batch.deadline = now + MAX_DELIVERY_MS;
  queue.pending.add(batch);
  const failure = await deliver(config, queue, records, batch.deadline);
  queue.pending.delete(batch);
  if (failure) return reportLoss(config, queue, records.length, "failed", failure);
  count("http_log_records", records.length, { result: "sent" });
  recordSuccess("http_log_failing", config.url);
}

/** Returns the reason if the collector did not accept the records. */
async function deliver(config: Config, queue: Queue, records: string[], deadline: number): Promise<string | undefined> {
  const isArray = config.format === "json";
  const body = isArray ? `[${records.join(",")}]` : `${records.join("\n")}\n`;
  const headers = new Headers({ "content-type": isArray ? "application/json" : "application/x-ndjson" });
  if (config.auth_value) headers.set(config.auth_header, config.auth_value);

  let failure: string | undefined;
  for (let attempt = 0; attempt <= config.retries; attempt++) {
    if (attempt > 0) await sleep(RETRY_DELAY_MS * (attempt + Math.random()));
    while (performance.now() < queue.pausedUntil) {
      if (queue.pausedUntil + ATTEMPT_TIMEOUT_MS > deadline)
        return "the collector's `Retry-After` is too long to wait for";
      await sleep(queue.pausedUntil - performance.now());
    }
    if (performance.now() + ATTEMPT_TIMEOUT_MS > deadline) return failure ?? "the batch has waited too long";
    try {
      const signal = AbortSignal.timeout(ATTEMPT_TIMEOUT_MS);
      // Following a redirect could turn the POST into a GET, which would lose the records.
      const response = await fetch(config.url, { method: "POST", headers, body, signal, redirect: "manual" });
      await response.body?.cancel();
      if (response.ok) return undefined;
      failure = `the collector responded with ${response.status}`;
      if (response.status < 500 && response.status !== 408 && response.status !== 429) break;
      const pauseMs = Math.min(retryAfterMs(response.headers), MAX_PAUSE_MS);
      queue.pausedUntil = Math.max(queue.pausedUntil, performance.now() + pauseMs);
    } catch (error) {
      failure = String(error);
    }
  }
  return failure;
}

/** The header contains seconds or a date. */
function retryAfterMs(headers: Headers): number {
  const header = headers.get("retry-after") ?? "";
  return /^\d+$/.test(header) ? Number(header) * 1000 : Date.parse(header) - Date.now() || 0;
}

function reportLoss(config: Config, queue: Queue, records: number, result: "dropped" | "failed", reason: string) {
  count("http_log_records", records, { result });
  recordFailure("http_log_failing", {
    key: config.url,
    count: records,
    summary: "access records do not reach their collector",
    // The rest of the URL may contain a credential.
    detail: `${URL.canParse(config.url) ? new URL(config.url).origin : "`url`"}: ${reason}`,
  });
  if (performance.now() < queue.nextWarning) return;
  queue.nextWarning = performance.now() + WARNING_INTERVAL_MS;
  console.warn(`lost a batch of access records: ${reason}`);
}
