// Limits the speed of downloads, and keeps their `Content-Length`, validators and ranges.
//
//   plugins:
//     - { name: module/bandwidth-limit, config: { limit: 1MiB, burst: 5MiB } }
import { type ConfigSchema, type HandlerContext, now, type ResponseContext, sleep } from "dgate";
import * as cache from "dgate/cache";
import { raise } from "dgate/conditions";
import { createHash } from "dgate/crypto";
import { parseSize, toNetwork } from "dgate/values";

const size = { type: ["integer", "string"], format: "dgate-size" };

export const configSchema = {
  description: "Limits the speed of downloads.",
  type: "object",
  properties: {
    limit: {
      ...size,
      minimum: 1,
      pattern: "[1-9]",
      "x-expect": "a size above 0, such as `512KiB`",
      description: "The bytes per second for each key, such as 512KiB.",
    },
    burst: {
      ...size,
      minimum: 0,
      description: "The bytes that are sent at full speed after a pause. By default, one second of the limit.",
    },
    by: {
      enum: ["client_ip", "consumer", "request", "route"],
      description:
        "The key whose downloads share the limit: by default, `consumer` if `limit_from` is set, and otherwise `client_ip` (the /64 network for IPv6). Requests without a consumer are limited by IP address.",
    },
    limit_from: {
      type: "string",
      minLength: 1,
      description: "A field in the consumer's `metadata` that overrides `limit`, for per-consumer tiers.",
    },
    zone: {
      type: "string",
      minLength: 1,
      maxLength: 64,
      description:
        "Routes in a namespace share the limit if their zone and other settings are the same. Without a zone, each route has its own limit.",
    },
  },
  required: ["limit"],
  additionalProperties: false,
} satisfies ConfigSchema;

interface Config {
  limit: number | string;
  burst?: number | string;
  by?: "client_ip" | "consumer" | "request" | "route";
  limit_from?: string;
  zone?: string;
}

/** Small slices keep the speed even, and let concurrent downloads take turns. */
const SLICES_PER_SECOND = 20;
const RECHECK_MS = 500;
/** A bucket that expires during a download allows one extra burst. */
const BUCKET_TTL = "1h";

// The gateway assumes that a module's stream is a changed body, so it replaces copied validators and requests a copied
// range again in full. These bytes are unchanged. The handler therefore marks the headers, which makes them its own,
// and the response modifier restores them. Plugins in between still recognize them, and update them if they do change
// the body.
const MARK = ".dgate-paced";

const MARKED_HEADERS = [
  {
    name: "etag",
    mark: (tag: string) => tag.replace(/"?$/, (quote) => MARK + quote),
    restore: (tag: string) => tag.replaceAll(MARK, ""),
  },
  {
    name: "last-modified",
    mark: (date: string) => date + MARK,
    restore: (date: string) => date.replaceAll(MARK, ""),
  },
  {
    // A leading zero keeps the range valid.
    name: "content-range",
    mark: (range: string) => range.replace(" ", " 0"),
    restore: (range: string) => range.replace(/ 0+(?=\d)/, " "),
  },
];

export const position = "listed";

export async function requestHandler(ctx: HandlerContext<Config>) {
  // A module reads a compressed body decoded, which would change its length and invalidate its ranges.
  const requestHeaders = new Headers(ctx.request.headers);
  requestHeaders.set("accept-encoding", "identity");
  const response = await ctx.next(ctx.request, { headers: requestHeaders });
  if (!response.body || ctx.request.method === "HEAD") return response;

  const allowance = new Allowance(ctx);
  const declaredLength = response.headers.get("content-length");
  // Without a length, the body may have been decoded, and the gateway's assumption is then correct.
  if (declaredLength === null) return new Response(pace(response.body, allowance), response);
  const length = Number(declaredLength);
  // A body that must wait is always a stream, which learns when its client has left.
  if (length === 0 || allowance.tryTake(length)) return response;

  const limited = new Response(pace(response.body, allowance).pipeThrough(new FixedLengthStream(length)), response);
  editHeaders(limited.headers, "mark");
  return limited;
}

export function responseModifier({ response }: ResponseContext<Config>) {
  editHeaders(response.headers, "restore");
}

function editHeaders(headers: Headers, edit: "mark" | "restore"): void {
  for (const header of MARKED_HEADERS) {
    const value = headers.get(header.name);
    if (value === null) continue;
    const edited = header[edit](value);
    if (edited !== value) headers.set(header.name, edited);
  }
}

function pace(body: ReadableStream<Uint8Array>, allowance: Allowance): ReadableStream<Uint8Array> {
  const reader = body.getReader();
  let unsent: Uint8Array = new Uint8Array();
  return new ReadableStream<Uint8Array>(
    {
      async pull(controller) {
        while (unsent.length === 0) {
          const { value } = await reader.read();
          if (!value) return controller.close();
          unsent = value;
        }
        const slice = unsent.subarray(0, allowance.nextSliceBytes());
        unsent = unsent.subarray(slice.length);
        await allowance.take(slice.length);
        controller.enqueue(slice);
      },
      cancel(reason) {
        allowance.refund();
        return reader.cancel(reason);
      },
    },
    { highWaterMark: 0 },
  );
}

/** A token bucket, kept as the time in microseconds until which its bytes are spent. */
class Allowance {
  readonly #sliceBytes: number;
  readonly #microsPerByte: number;
  readonly #burstMicros: number;
  /** The bucket's key in `dgate/cache`, which all workers share. Undefined if the request has its own bucket. */
  readonly #key?: string;
  #spentUntil = 0;
  /** The cost of the bytes that are reserved, but not sent yet. */
  #reservedMicros = 0;

  constructor(ctx: HandlerContext<Config>) {
    const { config } = ctx;
    const limit = consumerLimit(ctx) ?? parseSize(config.limit);
    this.#sliceBytes = Math.ceil(limit / SLICES_PER_SECOND);
    this.#microsPerByte = 1e6 / limit;
    this.#burstMicros = parseSize(config.burst ?? limit) * this.#microsPerByte;
    const by = config.by ?? (config.limit_from ? "consumer" : "client_ip");
    if (by === "request") return;
    const scope = config.zone === undefined ? ["route", ctx.route.name] : ["zone", config.zone];
    const parts = JSON.stringify([scope, limit, this.#burstMicros, by, clientKey(by, ctx)]);
    this.#key = `bandwidth-limit:${createHash("sha256").update(parts).digest("base64")}`;
  }

  /** Slices shrink while many downloads wait, so that a turn comes within seconds even among thousands. */
  nextSliceBytes(): number {
    const queueSeconds = this.#queueMs() / 1000;
    return Math.ceil(this.#sliceBytes / Math.max(queueSeconds, 1) ** 2);
  }

  /** Waits until these bytes may be sent. */
  async take(length: number): Promise<void> {
    let waitMs = this.#reserve(length);
    while (waitMs > RECHECK_MS) {
      await sleep(RECHECK_MS);
      if (this.#reservedMicros === 0) return;
      // The queue is shorter if other downloads have been cancelled.
      waitMs = Math.min(waitMs - RECHECK_MS, this.#queueMs());
    }
    if (waitMs >= 1) await sleep(waitMs);
    this.#reservedMicros = 0;
  }

  /** Takes a small number of bytes, if they may be sent now. */
  tryTake(length: number): boolean {
    if (length > this.#sliceBytes) return false;
    if (this.#reserve(length) < 1) return true;
    this.refund();
    return false;
  }

  /** Returns the reserved bytes to the bucket, because they will not be sent. */
  refund(): void {
    if (this.#reservedMicros > 0) this.#spend(-this.#reservedMicros);
    this.#reservedMicros = 0;
  }

  /** Reserves the time for these bytes, and returns the milliseconds until they may be sent. */
  #reserve(length: number): number {
    const start = now() * 1000;
    this.#reservedMicros = Math.ceil(length * this.#microsPerByte);
    this.#spend(this.#reservedMicros);
    if (this.#spentUntil < start + this.#reservedMicros) {
      // The bucket is full. This write can undo a concurrent download's reservation, which is only one slice.
      this.#spentUntil = Math.ceil(start + this.#reservedMicros);
      if (this.#key) cache.setSync(this.#key, this.#spentUntil, { ttl: BUCKET_TTL });
    }
    return (this.#spentUntil - this.#burstMicros - start) / 1000;
  }

  /** The time until all reserved bytes of all downloads may be sent. */
  #queueMs(): number {
    const spentUntil = this.#key ? (cache.getSync<number>(this.#key) ?? 0) : this.#spentUntil;
    return (spentUntil - this.#burstMicros) / 1000 - now();
  }

  #spend(micros: number): void {
    if (this.#key) this.#spentUntil = cache.incrementSync(this.#key, { by: micros, ttl: BUCKET_TTL });
    else this.#spentUntil += micros;
  }
}

function clientKey(by: string, { consumer, client: { ip }, route }: HandlerContext<Config>): string[] {
  if (by === "route") return [route.name];
  if (by === "consumer" && consumer) return ["consumer", consumer.name];
  // One IPv6 client can use a whole /64 network.
  return [toNetwork(ip, { ipv6: 64 }) ?? "unknown"];
}

let nextWarning = 0;

/** The consumer's own limit, if its metadata has a valid one. */
function consumerLimit({ config, consumer }: HandlerContext<Config>): number | undefined {
  if (!config.limit_from || !consumer) return undefined;
  const value = (consumer.metadata as Record<string, unknown> | null | undefined)?.[config.limit_from];
  if (value === undefined || value === null) return undefined;
  const limit = sizeOrZero(value);
  if (limit > 0) return limit;

  const summary = "a consumer's own bandwidth limit is invalid, so the default limit applies";
  const detail = `set \`${config.limit_from}\` in the metadata of ${JSON.stringify(consumer.name)} to a size above 0, such as 10MiB`;
  raise("bandwidth_limit_invalid", { summary, detail });
  if (performance.now() >= nextWarning) {
    nextWarning = performance.now() + 60_000;
    console.warn(`${summary}: ${detail}`);
  }
  return undefined;
}

function sizeOrZero(value: unknown): number {
  if (typeof value !== "number" && typeof value !== "string") return 0;
  try {
    return parseSize(typeof value === "number" ? Math.floor(value) : value);
  } catch {
    return 0;
  }
}
