// Types for Cloudflare Workers-style handlers and `env` bindings.

/**
 * The module's `env` variables and bindings. Their types come from a wrangler file, or from your own declaration:
 *
 *     declare global { interface Env { REGION: string; LINKS: KVNamespace } }
 */
interface Env {
  // biome-ignore lint/suspicious/noExplicitAny: an undeclared value is a string or a binding
  [name: string]: any;
}

/** The third argument of `fetch`, `scheduled` and `queue`. */
type ExecutionContext = import("dgate").Context;

/** A default export in the style of Cloudflare Workers. Use it with `satisfies`. */
interface ExportedHandler<E = Env, MessageBody = unknown> {
  /** Handles a request. If the module also exports a hook, its resource must set `api: workers`. */
  fetch?(request: Request, env: E, ctx: ExecutionContext): Response | Promise<Response>;
  /**
   * Runs on the module's `schedule`. `ctx` has no request, but `ctx.next(request, { service })` calls a service.
   * Return "idle" to omit the run from the log.
   */
  scheduled?(event: ScheduledController, env: E, ctx: ExecutionContext): unknown;
  /** Receives the messages of the queues in the module's `consumes`. `ctx` is the same as for `scheduled`. */
  queue?(batch: MessageBatch<MessageBody>, env: E, ctx: ExecutionContext): unknown;
}

interface ScheduledController {
  readonly type: "scheduled";
  /** The cron expression that triggered this run, as written in `schedule`. */
  readonly cron: string;
  /** The scheduled time, in milliseconds since 1970. */
  readonly scheduledTime: number;
  /** Does nothing, because scheduled runs are never retried. */
  noRetry(): void;
}

/** Information about the client. The location and network fields require `proxy.geoip_file`. */
interface IncomingRequestCfProperties {
  /** The country code, such as "NL". */
  readonly country?: string;
  readonly city?: string;
  readonly region?: string;
  /** The continent code, such as "EU". */
  readonly continent?: string;
  /** The time zone, such as "Europe/Amsterdam". */
  readonly timezone?: string;
  readonly latitude?: string;
  readonly longitude?: string;
  readonly asn?: number;
  readonly asOrganization?: string;
  /** The HTTP version, such as "HTTP/1.1" or "HTTP/2". */
  readonly httpProtocol: string;
  /** The TLS version, such as "TLSv1.3". Empty without TLS. */
  readonly tlsVersion: string;
}

interface Request {
  /** Information about the client. Present on the incoming request and on requests derived from it. */
  readonly cf?: IncomingRequestCfProperties;
}

interface Response {
  /**
   * The trailers of a gRPC response, such as `grpc-status`. They follow the last message, so this is null until the
   * body has been read to its end. It stays null if the response has no trailers. The client receives your changes.
   */
  readonly trailers: Headers | null;
}

interface KVValues<T> {
  text: string;
  json: T;
  arrayBuffer: ArrayBuffer;
  stream: ReadableStream<Uint8Array>;
}
type KVType<K> = K | { type?: K; cacheTtl?: number };
type KVEntry<V, M> = { value: V | null; metadata: M | null };
type KVKey<M> = { name: string; expiration?: number; metadata?: M };

/** A key-value store backed by a collection in `env`. Reading a missing key returns null. */
interface KVNamespace {
  get(key: string, type?: KVType<"text">): Promise<string | null>;
  get<T = unknown>(key: string, type: KVType<"json">): Promise<T | null>;
  get<K extends "arrayBuffer" | "stream">(key: string, type: KVType<K>): Promise<KVValues<never>[K] | null>;
  /** Reads up to 100 keys. */
  get(keys: string[], type?: KVType<"text">): Promise<Map<string, string | null>>;
  get<T = unknown>(keys: string[], type: KVType<"json">): Promise<Map<string, T | null>>;
  getWithMetadata<M = unknown>(key: string, type?: KVType<"text">): Promise<KVEntry<string, M>>;
  getWithMetadata<T = unknown, M = unknown>(key: string, type: KVType<"json">): Promise<KVEntry<T, M>>;
  getWithMetadata<M = unknown>(key: string, type: KVType<"arrayBuffer">): Promise<KVEntry<ArrayBuffer, M>>;
  getWithMetadata<M = unknown>(key: string, type: KVType<"stream">): Promise<KVEntry<ReadableStream<Uint8Array>, M>>;
  getWithMetadata<M = unknown>(keys: string[], type?: KVType<"text">): Promise<Map<string, KVEntry<string, M> | null>>;
  /** Stores a value. `expirationTtl` is in seconds from now, and `expiration` is in seconds since 1970. */
  put(
    key: string,
    value: string | BufferSource | ReadableStream<Uint8Array>,
    options?: { expiration?: number; expirationTtl?: number; metadata?: unknown },
  ): Promise<void>;
  delete(key: string): Promise<void>;
  /** Lists up to 1000 keys in order. A page can be shorter, so continue until `list_complete`. */
  list<M = unknown>(options?: {
    prefix?: string | null;
    limit?: number;
    cursor?: string | null;
  }): Promise<
    | { keys: KVKey<M>[]; list_complete: false; cursor: string }
    | { keys: KVKey<M>[]; list_complete: true; cursor?: undefined }
  >;
}

interface FetchEvent extends Event {
  readonly request: Request;
  /** Provides the response. If this is not called, the request is forwarded to the service. */
  respondWith(response: Response | Promise<Response>): void;
  waitUntil(work: Promise<unknown>): void;
  passThroughOnException(): void;
}
interface ScheduledEvent extends Event, Omit<ScheduledController, "type"> {
  waitUntil(work: Promise<unknown>): void;
}

interface PromiseRejectionEvent extends Event {
  readonly promise: Promise<unknown>;
  readonly reason: unknown;
}
declare var PromiseRejectionEvent: {
  prototype: PromiseRejectionEvent;
  new (type: string, init: EventInit & { promise: Promise<unknown>; reason?: unknown }): PromiseRejectionEvent;
};

interface ErrorEvent extends Event {
  readonly message: string;
  readonly filename: string;
  readonly lineno: number;
  readonly colno: number;
  readonly error: unknown;
}
declare var ErrorEvent: {
  prototype: ErrorEvent;
  new (type: string, init?: EventInit & Partial<Omit<ErrorEvent, keyof Event>>): ErrorEvent;
};

interface GlobalEvents {
  fetch: FetchEvent;
  scheduled: ScheduledEvent;
  queue: QueueEvent;
  /** Dispatched for an unhandled promise rejection. Call `preventDefault()` to keep it out of the log. */
  unhandledrejection: PromiseRejectionEvent;
  /** Dispatched by `reportError`. */
  error: ErrorEvent;
}
declare function addEventListener<K extends keyof GlobalEvents>(
  type: K,
  listener: (event: GlobalEvents[K]) => unknown,
  options?: Parameters<EventTarget["addEventListener"]>[2],
): void;
declare function addEventListener(...args: Parameters<EventTarget["addEventListener"]>): void;
declare function removeEventListener(type: string, listener: ((event: never) => unknown) | EventListenerOrObject): void;
declare function dispatchEvent(event: Event): boolean;
/** Writes an error to the log. */
declare function reportError(error: unknown): void;

declare var process: import("node:events").EventEmitter & {
  /** The strings and secrets in the module's `env`. The gateway's own environment variables are not exposed. */
  readonly env: Record<string, string | undefined>;
  /** Empty, because this is not Node. */
  readonly versions: Record<string, string>;
  nextTick<A extends unknown[]>(callback: (...args: A) => void, ...args: A): void;
  /** Returns seconds and nanoseconds on the `performance` clock, or relative to an earlier result. */
  readonly hrtime: { (since?: [number, number]): [number, number]; bigint(): bigint };
};
declare module "process" {
  export const env: typeof process.env;
  export const nextTick: typeof process.nextTick;
  export default process;
}
declare module "node:process" {
  export * from "process";
  export default process;
}
