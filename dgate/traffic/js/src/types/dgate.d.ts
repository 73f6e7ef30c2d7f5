// Type declarations for DGate modules, as printed by `dgate module types`.
//
// One ambient file: it declares the modules "dgate", "dgate/state", "dgate/cache", "dgate/secrets",
// "dgate/crypto", "dgate/events", "dgate/metrics", "dgate/conditions", "dgate/usage", "dgate/values" and "dgate/test",
// and the web globals that exist in a module.
// Use it without the DOM library and without @types/node, so that the editor reports APIs that modules do not have:
//
//   { "compilerOptions": { "strict": true, "noEmit": true, "target": "ES2022", "lib": ["ES2024"], "types": [],
//                          "module": "esnext", "moduleResolution": "bundler", "skipLibCheck": true } }
//
// The ES library itself declares `Intl`. Modules support a subset of it, for `en-US`.
// Durations are strings such as "250ms", "5s" or "1m30s". Times without a unit are milliseconds.

/** Hooks and their context. */
declare module "dgate" {
  /** A value or a promise of it. Every hook can be `async`. */
  export type MaybePromise<T> = T | Promise<T>;

  /** A duration with its unit, such as "250ms", "5s" or "1m30s". Units are ns, us, ms, s, m, h, d. */
  export type Duration = `${number}${"ns" | "us" | "ms" | "s" | "m" | "h" | "d"}${string}`;

  /**
   * The request context, with the members of all hooks. Use it for helpers that any hook may call, and a type such as
   * {@link RequestContext} for a hook itself. Use `state` to share values with later hooks.
   *
   * Those types set the last two parameters to `false`. The other value is `any`, not `true`, so that every context can
   * be passed to a function that expects any other.
   */
  export interface Context<Config = any, in out HasResponse = any, in out Forwards = any> {
    /**
     * The `config` of the `module/NAME` entry, with the defaults of `configSchema`. It is deeply frozen, and stays the
     * same object while the entry is unchanged. It is undefined if the module runs from a route's `modules` list.
     */
    config: Config;
    /** The request id, as in `X-Request-Id`, the log and error responses. */
    readonly id: string;
    /**
     * The request that the next hook or the upstream will receive. Its headers are mutable. To change the method, URL
     * or body, assign or return a new `Request`; `new Request(url, ctx.request)` copies everything else.
     *
     * The body is available in `requestModifier` and `requestHandler`, and the upstream still receives it after you
     * read it. Buffering a body larger than `proxy.limits.max_buffered_body` fails, and the client gets 413.
     *
     * A new request keeps the client's host, `X-Forwarded-*`, `X-Request-Id` and the trace headers, unless it sets
     * them. The host of its URL does not select the upstream; the service does.
     */
    request: Request;
    /**
     * The response, in `responseModifier` only. Its status and headers are mutable. To change the body, assign or
     * return a new `Response`.
     */
    get response(): [HasResponse] extends [true] ? MutableResponse : never;
    set response(response: [HasResponse] extends [true] ? Response : never);
    /** The parsed URL of `request`. Changing it does not change the request. */
    readonly url: URL;
    /** Path parameters of the route, percent-decoded: `{id}` and `{*rest}`. */
    readonly params: Record<string, string>;
    /** The same object as `url.searchParams`. */
    readonly query: URLSearchParams;
    /** Information about the client and its connection. */
    readonly client: Client;
    readonly namespace: { readonly name: string; readonly tags: string[] };
    readonly route: { readonly name: string; readonly tags: string[]; readonly paths: string[] };
    /** The service that the request is meant for: the one that has been selected, or else the route's. */
    readonly service?: {
      readonly name: string;
      readonly tags: string[];
      /** The configured endpoint URLs, excluding weights and backup endpoints. */
      readonly urls: string[];
      /** The URLs with `backup: true`, if there are any. */
      readonly backups?: string[];
    };
    /** This module, with the revision that last changed it. */
    readonly module: { readonly name: string; readonly revision: number };
    /** The authenticated consumer, if there is one. */
    readonly consumer?: Consumer;
    /** The zero-based attempt number, available in `fetchUpstream` and `errorHandler`. */
    readonly attempt: number;
    /**
     * In `fetchUpstream`, the service's available endpoints; return one to select it. The list omits endpoints that are
     * unhealthy, paused or have weight 0, so it can be empty. Backups replace the primaries once no untried primary is
     * available. Empty in other hooks.
     */
    readonly endpoints: Endpoint[];
    /**
     * Values shared with later hooks for this request. This module's hooks can share any value, such as a promise or a
     * `Map`. Other modules and plugins receive the values as JSON, and see your changes when your hook ends.
     */
    readonly state: Record<string, unknown>;
    /**
     * Custom fields for this request's access log entry, as in `ctx.log.team = "red"`. Setting an invalid or built-in
     * field name throws a TypeError.
     */
    readonly log: Record<string, unknown>;
    /**
     * Keeps background work running after the response is sent or the client disconnects, up to the `wall` limit. The
     * other limits still apply. If the promise rejects, the error is only logged.
     */
    waitUntil(work: Promise<unknown>): void;
    /**
     * Marks the response as potentially specific to one user, so that the `cache` plugin treats the request as if it
     * had an `Authorization` header. Throws in `responseModifier`, which runs too late.
     */
    setPersonal(): void;
    /** The module's `env`, merged with any values that the route sets. */
    readonly env: Env;
    /**
     * With `service`, any hook can send a request to a service in the namespace, through that service's plugins.
     * Without it, `fetch` and `requestHandler` send a request, by default `ctx.request`, through the rest of the route:
     * later handlers, then the route's service.
     *
     * If the service fails, this resolves to the error response that a client would receive.
     */
    next(
      ...args: [Forwards] extends [true]
        ? [request?: Request | URL | string, init?: RequestInit & { service?: string }]
        : [request: Request | URL | string | undefined, init: RequestInit & { service: string }]
    ): Promise<Response>;
    /** Forwards the request to the service if the `fetch` handler later throws without having read the body. */
    passThroughOnException(): void;
    /** Unused in DGate. It is declared because frameworks such as Hono expect it in the context type. */
    readonly props: unknown;
  }

  /** The context of `authenticate` and `requestModifier`. It has no `response`, and `next` needs a `service`. */
  export type RequestContext<Config = any> = Context<Config, false, false>;

  /** The context of `fetchUpstream`. It has no `response`, and `next` needs a `service`. */
  export type UpstreamContext<Config = any> = Context<Config, false, false>;

  /** The context of `requestHandler` and `fetch`. It has no `response`, but `next` returns one. */
  export type HandlerContext<Config = any> = Context<Config, false>;

  /** The context of `responseModifier`, the only one with a `response`. `next` needs a `service`. */
  export type ResponseContext<Config = any> = Context<Config, any, false>;

  /** The context of `errorHandler`. It has no `response`, and `next` needs a `service`. */
  export type ErrorContext<Config = any> = Context<Config, false, false>;

  /** The context of `requestComplete`. It has no `response`, and `next` needs a `service`. */
  export type CompletionContext<Config = any> = Context<Config, false, false>;

  /** One address of a service. A host name has an endpoint for each of its IP addresses. */
  export interface Endpoint {
    /** The unique label in logs and metrics, such as `http://app:8080 (10.0.0.7)`. */
    readonly id: string;
    /** The URL, without a trailing slash. */
    readonly url: string;
    /** The weight of the URL or the SRV record, at least 1. */
    readonly weight: number;
    /** The number of requests that this node has in flight to the endpoint. */
    readonly inFlight: number;
    /** Whether an earlier attempt of this request went to the endpoint. */
    readonly tried: boolean;
  }

  export interface Client {
    /** The client's IP address, from the connection or a trusted proxy. `null` if it is unknown. */
    readonly ip: string | null;
    /** The port of the connection. */
    readonly port: number;
    /** The client's location, network and protocol. The same as `request.cf`. */
    readonly cf: IncomingRequestCfProperties;
    /** The TLS connection. `cert` is the client certificate, if the domain's `mtls` has accepted one. */
    readonly tls?: {
      /** The TLS version, such as "TLSv1.3". */
      readonly version: string;
      readonly sni?: string;
      readonly cert?: { readonly subject: string; readonly sha256: string };
    };
  }

  export interface Consumer {
    readonly name: string;
    readonly groups: string[];
    /** The `metadata` of the declared consumer or the external identity. */
    readonly metadata: unknown;
  }

  /** A response with a mutable status from 200 to 599. Other values throw a RangeError. */
  export interface MutableResponse extends Response {
    status: number;
  }

  /** Error codes of the gateway. Later versions can add more. */
  export type ErrorCode =
    | "bad_request"
    | "unauthorized"
    | "forbidden"
    | "rate_limited"
    | "rejected"
    | "unavailable"
    | "auth_unavailable"
    | "client_closed"
    | "request_timeout"
    | "body_too_large"
    | "internal"
    | "module_error"
    | "module_limit"
    | "upstream_connect_failed"
    | "upstream_connect_timeout"
    | "outbound_proxy_failed"
    | "upstream_reset"
    | "upstream_protocol"
    | "upstream_timeout"
    | "overloaded"
    | "circuit_open"
    | "no_endpoint"
    | (string & {});

  /** The error that prevented a response, passed as the second argument to `errorHandler`. */
  export interface GatewayError {
    /** The error code, as in error responses. */
    readonly code: ErrorCode;
    /** A message for the log. Do not send it to clients, because it can contain internal addresses. */
    readonly message: string;
    /** The status of the default response: 502 for network errors, 504 for timeouts, 500 for modules. */
    readonly status: number;
    /** The number of upstream attempts, including retries. */
    readonly attempts: number;
    /** The upstream of the last attempt. */
    readonly upstream?: string;
    /** The exception that a module threw, or the `reason` of an `HttpError`. */
    readonly cause?: unknown;
    /** A copy of the headers that belong to the error, such as `WWW-Authenticate` and `Retry-After`. */
    readonly headers: Headers;
    /** What is wrong with the request, if a plugin such as `openapi` has rejected it. It is safe to send to the client. */
    readonly errors?: readonly Violation[];
  }

  /** One problem of an invalid request. */
  export interface Violation {
    /** The part of the request. */
    readonly in: "path" | "query" | "header" | "cookie" | "body";
    /** The parameter's name, or a JSON pointer into the body, such as `/lines/0/count`. */
    readonly name: string;
    /** What is wrong, without the request's value. */
    readonly message: string;
  }

  export interface HttpErrorOptions {
    /** The message for the client. */
    detail?: string;
    /** An explanation for the log. The client never sees it. */
    reason?: string;
    /** Headers for the response, such as `Retry-After`. Headers that describe a body are ignored. */
    headers?: HeadersInit;
  }

  /**
   * Throw it to reject a request as a native plugin does: error handlers and `error-pages` apply, and the default
   * response is a problem document or a `grpc-status`. It is not a module failure, so `on_error: continue` does not
   * skip it.
   */
  export class HttpError extends Error {
    /** @param status an integer from 400 to 599. Other values throw a RangeError. */
    constructor(status: number, options?: HttpErrorOptions);
    readonly status: number;
    readonly detail?: string;
    readonly reason?: string;
    readonly headers: Headers;
  }

  /** How a request ended, with the values of the access log. It is the second argument of `requestComplete`. */
  export interface Completion {
    /** The final status, or 499 if the client disconnected before the response. */
    readonly status: number;
    /** The time from the request head to the end of the response, or until the WebSocket closed. */
    readonly durationMs: number;
    /** The size of the request body. */
    readonly bytesIn: number;
    /** The number of response body bytes sent, after compression. */
    readonly bytesOut: number;
    /** The number of bytes that the client sent over its WebSocket, including frame headers. Absent without a WebSocket. */
    readonly socketBytesIn?: number;
    /** The number of bytes sent to the client over its WebSocket, including frame headers. Absent without a WebSocket. */
    readonly socketBytesOut?: number;
    /** The number of upstream attempts, including retries. It is 0 for rejections and cache hits. */
    readonly attempts: number;
    /** The error's code, even if an error handler replaced the response. */
    readonly error?: ErrorCode;
    /** The endpoint of the last attempt. */
    readonly upstream?: string;
    /** The client's IP address, masked or omitted as `log.client` specifies. */
    readonly client?: string;
    /** The request's path, with secrets redacted. */
    readonly path: string;
    /** The request's `User-Agent`, with secrets redacted. */
    readonly userAgent?: string;
  }

  /**
   * A result of a `requestHandler`. A string is sent as text/plain, other JSON values as application/json. Functions,
   * maps, sets and headers are not allowed.
   */
  export type HandlerResult = Response | string | number | boolean | null | readonly unknown[] | JsonObject;

  /** An object that `JSON.stringify` serializes completely. */
  export type JsonObject = object & {
    readonly bind?: never;
    readonly bodyUsed?: never;
    readonly forEach?: never;
    readonly then?: never;
  };

  /** A client that a module has authenticated. It shares nothing with a declared consumer of the same name. */
  export interface Identity {
    /** The client's name: 1 to 256 bytes that are valid in a header value. */
    name: string;
    /** The groups that `acl` checks. */
    groups?: readonly string[];
    /** JSON data, for example for the `limit_from` setting of `rate-limit`. */
    metadata?: object;
  }

  /**
   * The result of `authenticate`: an external identity, the name of a declared consumer, a `Response` for the client,
   * or `undefined`, `null` or `false` for a 401.
   */
  export type Authentication = Identity | string | Response | false | null | undefined;

  /**
   * Identifies the consumer, if the module is listed as `module/NAME` in `plugins`. It runs before the module's
   * `requestModifier`, and can change the request headers. An exception gives a 500, even with `on_error: continue`.
   */
  export type Authenticate<Config = any> = (ctx: RequestContext<Config>) => MaybePromise<Authentication | void>;

  /** The value of a top-level field in the entry's `config`. */
  export interface FromConfig {
    config: string;
  }

  /** A location of a credential. It is skipped if its name comes from an optional field that is not set. */
  export type CredentialLocation = (
    | { header: string | FromConfig; query?: never; cookie?: never }
    | { query: string | FromConfig; header?: never; cookie?: never }
    | { cookie: string | FromConfig; header?: never; query?: never }
  ) & {
    /**
     * Removes the credential after `authenticate`. Later authentication plugins can still read it. Default false.
     * `{ unless: "field" }` removes it unless that field of `ctx.config` is true.
     */
    hide?: boolean | FromConfig | { unless: string };
  };

  /**
   * Where `authenticate` reads the client's credential, exported as `credentials`. An empty list means that the
   * credential is elsewhere, such as in the body or the client certificate.
   */
  export type Credentials = readonly CredentialLocation[];

  /**
   * Where the module belongs in a route's chain, exported as `position`.
   *
   * For a request handler:
   * - `"listed"`: it passes requests on to the later entries, as middleware does.
   * - `"last"`: it is a function, or it prepares the upstream's request, for example by signing it. It runs directly
   *   before the service, wherever the module is listed.
   *
   * For the other hooks:
   * - `"before-auth"`: they stay in front of the access control that is listed later, to see the requests that it rejects.
   * - `"after-auth"`: that access control runs first, so they see the consumer.
   *
   * An entry's `position` field adds to the export.
   */
  export type Position = "listed" | "last" | "before-auth" | "after-auth";

  /** A JSON Schema for `ctx.config`, exported as `configSchema`. The `default` of each top-level property is applied. */
  export interface ConfigSchema {
    /** Shown by `dgate get plugin` and in the dashboard. */
    description?: string;
    properties?: Record<string, ConfigSchema | boolean>;
    required?: readonly string[];
    [keyword: string]: unknown;
  }

  /**
   * Runs once, before the request is forwarded. Return nothing to continue with your changes to `ctx.request`, or
   * return a replacement `Request`. Return a `Response` to respond immediately without calling the upstream; only the
   * response modifiers of earlier modules see that response.
   */
  export type RequestModifier<Config = any> = (ctx: RequestContext<Config>) => MaybePromise<Request | Response | void>;

  /**
   * Selects the upstream before each attempt; `ctx.attempt` counts from 0. Return a base URL, to which the request
   * path is appended, or return nothing to let the next module or the load balancer decide. Private addresses require
   * a `net` permission unless the service lists the URL. Changes to `ctx.request.headers` apply only to this attempt.
   * For custom load balancing, return an item of `ctx.endpoints`.
   */
  export type FetchUpstream<Config = any> = (
    ctx: UpstreamContext<Config>,
  ) => MaybePromise<string | URL | Endpoint | null | void>;

  /**
   * Handles the request instead of the upstream, and must return a value. A function exports `position = "last"`, and a
   * handler that passes requests on with `ctx.next` exports `position = "listed"`.
   */
  export type RequestHandler<Config = any> = (ctx: HandlerContext<Config>) => MaybePromise<HandlerResult>;

  /**
   * Runs on the final response after any retries, including responses with an error status. Return nothing to send the
   * response with your changes to `ctx.response`, or return a replacement `Response`.
   */
  export type ResponseModifier<Config = any> = (ctx: ResponseContext<Config>) => MaybePromise<Response | void>;

  /**
   * Runs after any retries when a network error, timeout, open circuit breaker, module exception or module limit
   * prevents a response. Return a `Response`, which skips the response modifiers, or return nothing to let the next
   * module decide. If no handler responds, the client gets a problem document.
   */
  export type ErrorHandler<Config = any> = (
    ctx: ErrorContext<Config>,
    error: GatewayError,
  ) => MaybePromise<Response | void>;

  /**
   * Runs once for each client request that reached the `module/NAME` entry, after the response has ended or the client
   * has disconnected. `ctx.request` has no body. The hook cannot delay or change the response, and graceful shutdown
   * waits for it.
   */
  export type RequestComplete<Config = any> = (
    ctx: CompletionContext<Config>,
    result: Completion,
  ) => MaybePromise<unknown>;

  /** A call to a language model. It is the first argument of `tokenCost`. */
  export interface ModelCall {
    /** The model that the response names, or else the requested one. It is empty if neither names one. */
    readonly model: string;
    /** The service that was called. */
    readonly service?: string;
    /** The path of the request. */
    readonly path: string;
    /** The reported or estimated tokens. The counts do not overlap, and `output` includes reasoning. */
    readonly tokens: {
      readonly input: number;
      readonly cached: number;
      readonly cacheWrite: number;
      readonly output: number;
    };
    /** The provider's usage object. For a stream, it has the latest value of each field. */
    readonly usage?: Record<string, any>;
    /** The service tier as the response names it, such as `priority`. */
    readonly serviceTier?: string;
    /** The searches that the provider ran for the call, if there were any. */
    readonly searches?: { readonly web: number; readonly file: number };
    /**
     * The usage fields and hosted tools that `tokens` does not cover, if there are any, such as `input_audio_tokens`
     * or `code_interpreter_call`. A cost that omits one of them is an estimate.
     */
    readonly extras?: readonly string[];
  }

  /**
   * Returns the cost of a call, for `price_with` of the `token-usage` plugin. After `undefined`, its `prices` apply.
   * `ctx` has no request. `ctx.config` is set if the route also lists the module as a plugin.
   */
  export type TokenCost<Config = any> = (
    call: ModelCall,
    ctx: Context<Config | undefined>,
  ) => MaybePromise<number | { cost: number; estimated: boolean } | undefined>;

  /**
   * The hooks of a module, as named exports or as its default export:
   *
   * ```ts
   * import type { Module } from "dgate";
   *
   * export default {
   *   requestModifier(ctx) {
   *     ctx.request.headers.set("x-hello", "there");
   *   },
   * } satisfies Module;
   * ```
   */
  export interface Module<Config = any> extends ExportedHandler {
    configSchema?: ConfigSchema;
    credentials?: Credentials;
    /**
     * Headers in which the module tells the upstream who the client is. No route to that upstream accepts them from clients.
     * `authenticate` fails if it sets a custom header that is not listed.
     */
    identityHeaders?: readonly string[];
    position?: Position;
    authenticate?: Authenticate<Config>;
    requestModifier?: RequestModifier<Config>;
    fetchUpstream?: FetchUpstream<Config>;
    /** An alias for `fetchUpstream`. */
    fetchUpstreamUrl?: FetchUpstream<Config>;
    requestHandler?: RequestHandler<Config>;
    responseModifier?: ResponseModifier<Config>;
    errorHandler?: ErrorHandler<Config>;
    requestComplete?: RequestComplete<Config>;
    tokenCost?: TokenCost<Config>;
  }

  /** Resource limits for each hook call. A call that exceeds a limit fails with `module_limit`. */
  export interface Limits {
    /** Maximum JavaScript CPU time, excluding time spent waiting. Default 500ms. */
    cpu?: Duration;
    /** Maximum wall-clock time, including time spent waiting. Default 30s. */
    wall?: Duration;
    /** Maximum memory for the JavaScript engine, in bytes or as a size such as "64MiB". Default 128MiB. */
    memory?: number | `${number}${"B" | "KiB" | "MiB" | "GiB" | "KB" | "MB" | "GB"}`;
    /** Maximum number of `fetch` calls and side calls to services. Default 50. */
    fetches?: number;
  }

  /** What a module can access. An omitted list uses its default, and an empty list allows nothing. */
  export interface Permissions {
    /**
     * Hosts for `fetch`: "host" or "host:port". Default: every public address. Loopback and private addresses must
     * always be listed.
     */
    net?: string[];
    /**
     * The collections that the module may access. Default: all collections in its namespace, and public collections in
     * others.
     */
    state?: string[];
    /** The secrets that the module may read. Default: none. */
    secrets?: string[];
    /** The sources of the consumers whose quota usage the module may read, such as "declared". Default: none. */
    usage?: string[];
  }

  /**
   * Returns gateway time in milliseconds since 1970. Unlike `Date.now()`, it ignores brief jumps of the system clock
   * and is the same on all nodes of a cluster, so use it for times that you store.
   */
  export function now(): number;

  /** Resolves after `ms` milliseconds. */
  export function sleep(ms: number): Promise<void>;

  /**
   * Calls `fn` until it succeeds, at most `attempts` times, and returns its value or throws its last error. Between
   * calls it waits for a random time of up to 25, 50, 100 … milliseconds, at most 1 second.
   * @param attempts total number of calls, at least 1
   * @param fn gets the number of the attempt, from 0
   */
  export function retry<T>(attempts: number, fn: (attempt: number) => MaybePromise<T>): Promise<T>;
}

/**
 * Reads and writes documents in the namespace's collections. With persistent storage, a write resolves once it is on
 * disk.
 */
declare module "dgate/state" {
  import type { Duration } from "dgate";

  export interface Document<T> {
    readonly id: string;
    readonly data: T;
    /** The document's version, which increases with each write, and restarts at 1 if the document is recreated. */
    readonly version: number;
    /** Set with `{ revision: true }`. Increases with each write, even after a deletion or expiry. */
    readonly revision?: number;
  }

  export interface ReadOptions {
    /** In a cluster, first waits until this node has applied every previously acknowledged write. */
    consistent?: boolean;
    /** Adds `revision` to each returned document. */
    revision?: boolean;
  }

  /** A write fails with "conflict" unless these match. Use 0 to require that the document does not exist. */
  export interface Conditions {
    /** The version that the document must have. */
    if_version?: number;
    /** The revision that the document must have. Prefer it if the document can be deleted or can expire. */
    if_revision?: number;
  }

  export interface WriteOptions extends Conditions {
    /** Messages for queues of this namespace. The write and its messages commit together or not at all. */
    send?: Iterable<MessageSendRequest & { queue: string }>;
  }

  export interface PutOptions extends WriteOptions {
    /** Adds `revision` to the returned document. */
    revision?: boolean;
    /** Time until the document expires. Default: the collection's `ttl`. */
    ttl?: Duration;
  }

  export interface IncrementOptions {
    /** The integer to add, which may be negative. Default 1. */
    by?: number;
    /** The field to increment. By default, the document's whole value is the counter. */
    field?: string;
    /** Time until the document expires, if this call creates it. Default: the `ttl` of the collection. */
    ttl?: Duration;
  }

  export interface ListOptions extends ReadOptions {
    /** Lists only documents whose ID starts with this prefix. */
    prefix?: string;
    /** Page size. Default 100, at most 1000. */
    limit?: number;
    /** The `next` value from the previous page. */
    cursor?: string | null;
  }

  export interface Page<T> {
    /** The documents on this page, sorted by ID. */
    readonly items: Document<T>[];
    /** The `cursor` of the next page, or null. */
    readonly next: string | null;
  }

  /**
   * A collection. The type argument is not checked; set a `schema` on the collection for that. Every call can reject
   * with a {@link StateError}. Ids have 1 to 256 bytes without control characters. `send`, `sendBatch` and `metrics`
   * need a collection with `queue: true`.
   */
  export interface Collection<T = unknown> extends Queue<T> {
    readonly name: string;
    /** Reads a document. */
    get(id: string, options?: ReadOptions): Promise<Document<T> | null>;
    /** Creates or replaces a document, and returns it. `data` must match the schema of the collection. */
    put(id: string, data: T, options?: PutOptions): Promise<Document<T>>;
    /**
     * Adds to a counter in one atomic step, and returns its new value. It never fails with "conflict". A missing
     * document or field counts as 0, and an existing document keeps its expiry.
     */
    increment(id: string, options?: IncrementOptions): Promise<number>;
    /** Deletes a document, if it exists. */
    delete(id: string, options?: WriteOptions): Promise<void>;
    list(options?: ListOptions): Promise<Page<T>>;
  }

  /** An error from a collection operation. */
  export interface StateError extends Error {
    readonly code: StateErrorCode;
    /** "unknown" if an "unavailable" write may still take effect, so that repeating it could apply it twice. */
    readonly outcome: "not_applied" | "unknown";
  }

  /** Whether documents survive a restart, which requires `storage`. Call it in a hook. */
  export function isPersistent(): boolean;

  /**
   * - "conflict": the document does not match `if_version` or `if_revision`
   * - "invalid": the data does not match the schema, the id or an option is invalid, or a counter is not an integer or
   *   overflows
   * - "not_found": the collection does not exist
   * - "forbidden": missing permission, or a private or read-only collection of another namespace
   * - "too_large": the document, a message or a batch is too large
   * - "unavailable": a queue is full, the disk is full, read-only or has failed, or a cluster has no quorum
   */
  export type StateErrorCode = "conflict" | "invalid" | "not_found" | "forbidden" | "too_large" | "unavailable";

  /**
   * Opens a collection in this namespace. Use "namespace/name" for read-only access to a public collection in another
   * namespace. If the collection does not exist, its methods fail.
   */
  export function collection<T = unknown>(name: string): Collection<T>;
}

/**
 * An in-memory cache on this node, shared by all modules in the namespace. Values can be evicted at any time, least
 * recently used first.
 */
declare module "dgate/cache" {
  import type { Duration } from "dgate";

  /** Returns the cached value, or undefined on a miss. */
  export function getSync<T = unknown>(key: string): T | undefined;
  /** Stores a copy of a JSON value. A value that is too large fails with a RangeError. */
  export function setSync(key: string, value: unknown, options?: { ttl?: Duration }): void;
  /** Atomically adds `by` (default 1) to an integer and returns the sum. `ttl` applies only when the key is created. */
  export function incrementSync(key: string, options?: { by?: number; ttl?: Duration }): number;
  /** Removes a value, if it is cached. */
  export function deleteSync(key: string): void;

  /** Like `getSync`, but returns a promise. */
  export function get<T = unknown>(key: string): Promise<T | undefined>;
  /** Like `setSync`, but returns a promise. */
  export function set(key: string, value: unknown, options?: { ttl?: Duration }): Promise<void>;
  /** Like `incrementSync`, but returns a promise. */
  export function increment(key: string, options?: { by?: number; ttl?: Duration }): Promise<number>;
  /** Like `deleteSync`, but returns a promise. */
  function remove(key: string): Promise<void>;
  export { remove as delete };
}

/** Reads and writes server-sent events (SSE, `text/event-stream`). */
declare module "dgate/events" {
  /** A server-sent event. It contains only the fields that were present in the stream. */
  export interface ServerEvent {
    /** The event type. Browsers default to "message". */
    event?: string;
    id?: string;
    data: string;
    /** How long the client should wait before reconnecting, in milliseconds. */
    retry?: number;
  }

  /**
   * Iterates over a response's events. Iteration throws if the response is cut short, and exiting the loop cancels the
   * response.
   */
  export function events(response: Response): AsyncIterableIterator<ServerEvent>;

  /**
   * Creates a response that streams these events, with the status and headers of `response`. If the client
   * disconnects, `response` is cancelled.
   */
  export function eventStream(
    events: AsyncIterable<ServerEvent> | Iterable<ServerEvent>,
    response?: Response | ResponseInit,
  ): Response;
}

/** Custom counters, gauges and histograms, exported with the gateway's metrics. */
declare module "dgate/metrics" {
  export type Labels = Record<string, string | number | boolean | null | undefined>;

  /**
   * Increments `dgate_function_<name>_total`. A module can have up to 1,000 series; additional series are dropped.
   * @param by an integer of 0 or more, 1 by default
   */
  export function count(name: string, by?: number, labels?: Labels): void;

  /** Sets the gauge `dgate_function_current_<name>`, which all engines of the module share. */
  export function setGauge(name: string, value: number, labels?: Labels): void;

  /** Atomically adds to the gauge `dgate_function_current_<name>`, which starts at 0. `by` can be negative. */
  export function adjustGauge(name: string, by: number, labels?: Labels): void;

  /**
   * Records a value of 0 or more in the histogram `dgate_function_observed_<name>`.
   * @param buckets up to 20 inclusive upper bounds in ascending order. The default suits durations in seconds.
   */
  export function observe(name: string, value: number, labels?: Labels, buckets?: readonly number[]): void;
}

/** Reports ongoing problems in `dgate status`, the dashboard, the log and the `dgate_condition` metric. */
declare module "dgate/conditions" {
  import type { Duration } from "dgate";

  export interface Condition {
    /** One line that says what is wrong. */
    summary: string;
    /** The cause and what to do. */
    detail?: string;
    /** Default "warning". A notice does not affect the gateway's health. */
    severity?: "error" | "warning" | "notice";
    /** Time until the condition ends, unless it is raised again. Default "10m". */
    ttl?: Duration;
  }

  /**
   * Raises or replaces the condition `function_<code>` on this node. A module can have 16 conditions at a time.
   * @param code up to 64 lower-case letters, digits and `_`
   */
  export function raise(code: string, condition: Condition): void;

  /** Ends the module's condition, if it is raised. */
  export function clear(code: string): void;

  export interface Failure extends Omit<Condition, "ttl"> {
    /** Separates operations with the same code, such as two providers. A module tracks up to 64. */
    key?: string;
    /** The number of attempts that have failed together, such as the records of a batch. Default 1. */
    count?: number;
  }

  /**
   * Records a failed attempt. The condition `function_<code>` is raised while the last 5 attempts on this node have
   * failed, or a quarter of the last 64. It expires 5 minutes after the last failure.
   */
  export function recordFailure(code: string, failure: Failure): void;

  /** Records a successful attempt, which ends the condition unless attempts still fail frequently. */
  export function recordSuccess(code: string, key?: string): void;
}

/** Reads the quota usage of consumers whose source is listed in the module's `permissions.usage`. */
declare module "dgate/usage" {
  export interface QuotaHolder {
    /** As in `dgate usage`: "declared", "module/NAME", a token issuer or "external". */
    source: string;
    name: string;
    /** The metadata from which `limit_from` reads the limit. A declared consumer's own metadata applies instead. */
    metadata?: unknown;
    /** The groups that select one of a quota's `plans`. A declared consumer's own groups apply instead. */
    groups?: readonly string[];
  }

  /** A consumer's usage of one `rate-limit` plugin that has a `period` and `by: consumer`. */
  export interface QuotaUsage {
    /** Where the quota is configured: "route/NAME", "service/NAME", "zone/NAME", "namespace" or "global". */
    readonly budget: string;
    /** The unit of `used` and `limit`. */
    readonly count: "requests" | "tokens" | "cost";
    readonly period: "minute" | "hour" | "day" | "month";
    readonly used: number;
    /** `Infinity` for an unlimited plan. */
    readonly limit: number;
    /** The quota's `limit_from` setting. */
    readonly limitFrom: string | null;
    /** Whether the quota has a `plans` setting. */
    readonly hasPlans: boolean;
    /** The group in `plans` that applies to the consumer. */
    readonly plan: string | null;
    /** False if requests above the limit pass. */
    readonly enforced: boolean;
    /** The end of the current period, in milliseconds since 1970. */
    readonly resetsAt: number;
  }

  /**
   * Returns the consumer's usage of each quota in the module's namespace, and of each global quota. Rejects with the
   * code "forbidden" if the source is not permitted, and with "not_found" for an unknown declared consumer.
   */
  export function quotas(consumer: QuotaHolder): Promise<QuotaUsage[]>;
}

/** The gateway's own parsers and matchers, for addresses, paths, sizes and durations. */
declare module "dgate/values" {
  /** IP addresses and CIDR ranges, as in a route's `clients`. A lookup is a binary search. */
  export class NetworkSet {
    /** Throws a `TypeError` for a string that does not have the format `dgate-network`. */
    constructor(networks: readonly string[]);
    /** An IPv4-mapped address counts as IPv4. Returns false for a value that is not an IP address. */
    has(ip: string | null | undefined): boolean;
  }

  /** Path patterns, as in a route's `paths`. */
  export class PathSet {
    /** Throws a `TypeError` for a string that does not have the format `dgate-path`. */
    constructor(patterns: readonly string[]);
    /**
     * Looks up a path, or the path of an absolute URL such as `ctx.request.url`. "ambiguous" means that only some
     * upstreams read it as a path in the set. Exempt a request only for "yes", and protect it unless the result is "no".
     */
    match(pathOrUrl: string): "yes" | "no" | "ambiguous";
  }

  /**
   * Returns an IP address or CIDR range in canonical form, such as "10.1.2.3/32", or null if it is invalid. `prefix`
   * widens the result: `{ ipv4: 24, ipv6: 64 }` gives "10.1.2.0/24".
   */
  export function toNetwork(text: string | null | undefined, prefix?: { ipv4?: number; ipv6?: number }): string | null;

  /** Returns the bytes in a size such as "64KiB". Throws a `TypeError` if the size is invalid. */
  export function parseSize(size: string | number): number;

  /** Returns the milliseconds in a duration such as "1m30s". Throws a `TypeError` if the duration is invalid. */
  export function parseDuration(duration: string): number;
}

/** Reads the namespace's secrets that are listed in the module's `permissions.secrets`. */
declare module "dgate/secrets" {
  /**
   * Returns a secret's current value. Rejects with a {@link SecretError} if the secret does not exist or access is not
   * permitted.
   */
  export function get(name: string): Promise<string>;

  export interface SecretError extends Error {
    readonly code: "not_found" | "forbidden";
  }
}

/** Synchronous functions from `node:crypto`, for small data. */
declare module "dgate/crypto" {
  /** Algorithm names, as in node:crypto. */
  export type HashAlgorithm = "sha1" | "sha256" | "sha384" | "sha512";
  export type Encoding = "hex" | "base64" | "base64url";

  export interface Hash {
    /** Adds data. Text is encoded as UTF-8. Throws after `digest`. */
    update(data: string | BufferSource): this;
    /** Returns the digest as bytes, or as a string if you pass an encoding. Can be called only once. */
    digest(): Uint8Array;
    digest(encoding: Encoding): string;
  }

  export function createHash(algorithm: HashAlgorithm): Hash;
  export function createHmac(algorithm: HashAlgorithm, key: string | BufferSource): Hash;
  /** Hashes a password of at most 72 bytes with a random salt. @param cost from 4 to 15; the default is 10 */
  export function bcryptHash(password: string, cost?: number): string;
  /** Whether a password matches a bcrypt hash. Throws a TypeError if `hash` is none. */
  export function bcryptVerify(password: string, hash: string): boolean;
  /** Random bytes for keys and nonces. @param size at most 65536 */
  export function randomBytes(size: number): UnsharedBytes;
  /** Returns a random integer from `min` (default 0) up to, but not including, `max`. */
  export function randomInt(max: number): number;
  export function randomInt(min: number, max: number): number;
  export function randomUUID(): string;
  /** Compares in constant time. Throws a RangeError if the lengths differ. */
  export function timingSafeEqual(a: BufferSource, b: BufferSource): boolean;
}

/**
 * The test framework for `dgate module test`. Test files are named `*.test.ts` or `*.test.js`. Tests use real gateways
 * and have no network access, except for sockets to the hosts in `--permit-net`.
 *
 * Gateways, upstreams and mocks created in a test or in `beforeEach` are cleaned up after that test. All others last
 * until the file finishes.
 */
declare module "dgate/test" {
  import type { Consumer, Duration, Limits, MaybePromise, Permissions } from "dgate";
  import type { Collection } from "dgate/state";

  // ---- tests ----

  /** A number is a timeout in milliseconds. */
  export type TestOptions = number | { timeout?: Duration | number };

  export interface TestFunction {
    /** A test. It fails if `fn` throws, rejects or takes longer than `timeout` (5s by default). */
    (name: string, fn: () => MaybePromise<unknown>, options?: TestOptions): void;
    each: Each<unknown, [options?: TestOptions]>;
    /** Skips the test. */
    skip: Pick<TestFunction, "each"> & ((name: string, fn: () => unknown) => void);
    /** Runs only the tests of this file that are marked with `only`. */
    only: Pick<TestFunction, "each"> & ((name: string, fn: () => unknown) => void);
    /** Declares a placeholder for a test that is not written yet. */
    todo(name: string): void;
  }

  export interface DescribeFunction {
    /** A group of tests. `fn` cannot be async. */
    (name: string, fn: () => void): void;
    each: Each<void>;
    skip: Pick<DescribeFunction, "each"> & ((name: string, fn: () => void) => void);
    only: Pick<DescribeFunction, "each"> & ((name: string, fn: () => void) => void);
  }

  /** Declares a test. Tests run sequentially, in file order. */
  export const test: TestFunction;
  /** The same as `test`. */
  export const it: TestFunction;
  export const describe: DescribeFunction;
  /**
   * Runs once before the first test of this group or file. If it fails, those tests are skipped. `fn` may return a
   * function that cleans up after `afterAll`.
   *
   * @param timeout 10s by default; a number is in milliseconds
   */
  export function beforeAll(fn: () => MaybePromise<unknown>, timeout?: Duration | number): void;
  /** Runs once after the last test of this group or file, even if `beforeAll` failed. The last one declared runs first. */
  export function afterAll(fn: () => MaybePromise<unknown>, timeout?: Duration | number): void;
  /** Runs before each test of this group and its subgroups, outermost first. */
  export function beforeEach(fn: () => MaybePromise<unknown>): void;
  /** Runs after each test, even if it failed, innermost first. */
  export function afterEach(fn: () => MaybePromise<unknown>): void;

  // ---- expectations ----

  /** Checks a value. If a check fails, it throws an error with both values. */
  export const expect: ExpectFunction;

  export interface Expectation<T> extends Matchers<void> {
    /** Negates the matcher that follows. */
    readonly not: Matchers<void>;
    /** Applies the matcher to a promise's resolved value. The assertion must be awaited. */
    readonly resolves: AsyncMatchers;
    /** Applies the matcher to a promise's rejection reason. The assertion must be awaited. */
    readonly rejects: AsyncMatchers;
  }

  export interface AsyncMatchers extends Matchers<Promise<void>> {
    readonly not: Matchers<Promise<void>>;
  }

  export interface Matchers<R> {
    /** Asserts identity, using `Object.is`. */
    toBe(expected: unknown): R;
    /** Asserts deep equality, ignoring undefined properties. URLs and headers are compared by content. */
    toEqual(expected: unknown): R;
    /** Asserts that an object has at least these properties, recursively. Arrays must match completely. */
    toMatchObject(expected: object): R;
    /** Asserts that a string contains the substring or matches the regular expression. */
    toMatch(expected: string | RegExp): R;
    /** Asserts that a string contains the substring, or that an array or set contains the element (`Object.is`). */
    toContain(expected: unknown): R;
    toHaveLength(expected: number): R;
    toBeInstanceOf(expected: abstract new (...args: any[]) => unknown): R;
    toBeDefined(): R;
    toBeUndefined(): R;
    toBeNull(): R;
    toBeTruthy(): R;
    toBeFalsy(): R;
    toBeGreaterThan(expected: number | bigint): R;
    toBeGreaterThanOrEqual(expected: number | bigint): R;
    toBeLessThan(expected: number | bigint): R;
    toBeLessThanOrEqual(expected: number | bigint): R;
    /** Asserts that two numbers are equal to `digits` decimal places, 2 by default. */
    toBeCloseTo(expected: number, digits?: number): R;
    /**
     * Asserts that a function throws or, after `rejects`, that a promise rejects. `expected` can be a substring or
     * regular expression for the message, an error class, or an error to compare with.
     */
    toThrow(expected?: string | RegExp | Error | (abstract new (...args: any[]) => Error)): R;
  }

  // ---- a gateway ----

  export interface GatewayOptions {
    /**
     * The route's modules, in order. Each is a path relative to the test file, without an extension ("./jwt-check"),
     * or an object with a source or other fields. A module that exports only `scheduled` or `queue` is not on the route.
     */
    modules?: (string | ModuleOptions)[];
    /**
     * The plugins of the route. `module/NAME` loads the file NAME beside the test. If `modules` contains a module with
     * that name, the entry uses it instead, and the module runs only as a plugin. `dgate/NAME` is a shipped plugin,
     * whose collections must be in `collections`.
     */
    plugins?: (string | { name: string; config?: object })[];
    /** Declared consumers, with any field of the resource. */
    consumers?: { name: string; groups?: string[]; [field: string]: unknown }[];
    /**
     * The `env` of all modules, including shipped plugins. Its secrets, collections and queues must be in `secrets`
     * and `collections`.
     */
    env?: EnvOptions;
    /** The path or paths of the route. Default "/**". */
    path?: string | string[];
    /** Other fields of the route, such as `strip_path`, `methods` or `max_body`. */
    route?: Record<string, unknown>;
    /** The upstreams, or a service resource with upstreams in its `urls`. */
    service?: Upstream | Upstream[] | ServiceOptions;
    /** Additional services by name, for `ctx.next(request, { service })`. */
    services?: Record<string, Upstream | Upstream[] | ServiceOptions>;
    /** Collections: names, or resources with fields such as `schema` or `queue`. */
    collections?: (string | CollectionOptions)[];
    /** Secrets by name. Modules without `permissions` can read all of them. */
    secrets?: Record<string, string>;
    /**
     * Permissions for modules that have none of their own. By default they can use all secrets, collections and mocks
     * of the test.
     */
    permissions?: Permissions;
    /** Limits for modules that have none of their own. */
    limits?: Limits;
    /** The consumer that requests are authenticated as. */
    consumer?: Pick<Consumer, "name"> & Partial<Consumer>;
    /** The client IP address for requests that do not set one. Default 127.0.0.1. */
    client?: { ip: string };
    /** The namespace to create the resources in. Default "default". */
    namespace?: string;
  }

  /** A gateway that serves the files of a project. It can connect only to the test's mocks. */
  export interface ProjectOptions {
    /** The folder that you pass to `dgate apply -f` or `dgate dev`, relative to the test file. */
    project: string;
    /** One or several overlays, relative to the test file. */
    overlay?: string | string[];
    /** Values for `${NAME}` in the files. They override the environment and the project's `.env` file. */
    variables?: Record<string, string>;
    /** Mocks for the project's services, by `NAME` or `NAMESPACE/NAME`. Requests to other services fail with 502. */
    services?: Record<string, Upstream | Upstream[] | ServiceOptions>;
    /** Secrets by `NAME` or `NAMESPACE/NAME`, which replace the declared ones or are added to them. */
    secrets?: Record<string, string>;
    /** Consumers to add to the declared ones, such as the customers that sign up through the Admin API. */
    consumers?: GatewayOptions["consumers"];
    /** Values that override the `env` of all modules. */
    env?: EnvOptions;
    /** Values that override the `limits` of all modules. */
    limits?: Limits;
    /** The client IP address for requests that do not set one. Default 127.0.0.1. */
    client?: { ip: string };
    /** The namespace of the names in `services`, `secrets`, `consumers` and `collection()` that have none. */
    namespace?: string;
  }

  export interface ModuleOptions {
    /** A path relative to the test file, without an extension. Set either `file` or `source`. */
    file?: string;
    /** Inline TypeScript or JavaScript source code. */
    source?: string;
    /** The module's name. Default: the file name, or "module-0" and so on. */
    name?: string;
    /** Variables for this module, merged into the test gateway's `env`. */
    env?: EnvOptions;
    api?: "auto" | "workers";
    permissions?: Permissions;
    limits?: Limits;
    isolation?: "shared" | "request" | "thread";
    on_error?: "fail" | "continue";
    /** Cron expressions. The first one is the default for `runJob`. */
    schedule?: string[];
    overlap?: "allow" | "skip";
    /** The queues whose messages the module receives during `settled`. They must be in `collections`. */
    consumes?: ConsumedQueue[];
  }

  export interface ConsumedQueue {
    queue: string;
    max_batch_size?: number;
    /** Has no effect in a test. */
    max_batch_timeout?: Duration;
    max_retries?: number;
    retry_delay?: Duration;
    /** Has no effect in a test, which runs one batch at a time. */
    max_concurrency?: number;
    dead_letter_queue?: string;
  }

  export interface CollectionOptions {
    name: string;
    schema?: object;
    ttl?: Duration;
    /** Makes the collection a queue. */
    queue?: boolean;
    max_messages?: number;
  }

  export type EnvOptions = Record<
    string,
    | string
    | { json: unknown }
    | { secret: string }
    | { hyperdrive: string }
    | { collection: string }
    | { queue: string; delay?: Duration }
  >;

  /** A service, with any field of the resource. */
  export interface ServiceOptions {
    urls: (Upstream | string | { url: Upstream | string; weight?: number; backup?: boolean })[];
    retry?: Record<string, unknown>;
    timeouts?: Record<string, Duration | "none">;
    circuit_breaker?: Record<string, unknown>;
    [field: string]: unknown;
  }

  export interface FetchOptions extends RequestInit {
    /** The client's IP address. */
    client?: { ip: string };
  }

  export interface Gateway {
    /**
     * Sends a request and returns the response that a client would receive, including error responses. Paths are
     * relative to `http://localhost`. Redirects are not followed. If the gateway accepts a request with
     * `Upgrade: websocket`, the response has a `webSocket`, which closes when the test ends.
     */
    fetch(input: string | URL | Request, init?: FetchOptions): Promise<Response>;
    /**
     * Opens a collection to read and write documents, or to send messages. With `project`, the name can be
     * `NAMESPACE/NAME`. Otherwise it can be a KV or queue binding from the wrangler file.
     */
    collection<T = unknown>(name: string): Collection<T>;
    /** Opens a channel that exchanges messages with the `BroadcastChannel`s of this gateway's modules. */
    channel(name: string): BroadcastChannel;
    /**
     * Runs a module's `scheduled` handler once, and waits for its `waitUntil` work. Rejects with the name and message
     * of the handler's exception.
     * @param options `cron` defaults to the first entry of the module's `schedule`
     */
    runJob(module: string, options?: { cron?: string }): Promise<void>;
    /**
     * Delivers the messages of queues until none is due. Also waits for `requestComplete` hooks and for the work that
     * modules passed to `ctx.waitUntil`, but not for open WebSockets, response streams or channels.
     */
    settled(): Promise<void>;
    /** Console output and exceptions of the modules, oldest first. */
    readonly logs: readonly LogEntry[];
    /** The `ctx.log` fields from the most recent request that changed them. */
    readonly logFields: Record<string, unknown>;
    /** Returns a `dgate/metrics` counter, summed over all series with these labels. */
    counted(name: string, labels?: import("dgate/metrics").Labels): number;
    /** Returns a gauge, summed over all series with these labels, or undefined if it was never set. */
    gauge(name: string, labels?: import("dgate/metrics").Labels): number | undefined;
    /** Returns the number and the sum of a histogram's values, over all series with these labels. */
    observed(name: string, labels?: import("dgate/metrics").Labels): { count: number; sum: number };
  }

  export interface LogEntry {
    readonly level: "debug" | "info" | "warn" | "error";
    readonly module: string;
    /** The log message. For an exception, it includes the position in the TypeScript source. */
    readonly message: string;
    readonly request_id?: string;
  }

  /**
   * Creates a test gateway that serves a `project`, or else one route. If the options are invalid, its first use fails
   * with the errors that `dgate check` would report.
   */
  export function gateway(options: GatewayOptions | ProjectOptions): Gateway;

  // ---- upstreams and fetch ----

  /** Handles a request. If it throws, the connection is closed without a response. */
  export type Handler = (request: Request) => MaybePromise<Response>;

  export interface Upstream {
    /** The upstream's base URL, as in `ctx.service.urls`. */
    readonly url: string;
    /** The requests that the upstream received, including retries, oldest first. Their bodies are readable. */
    readonly requests: readonly Request[];
  }

  export interface UpstreamFunction {
    /** Creates a mock upstream. Without a handler, it responds with 200 and an empty body. */
    (handler?: Handler): Upstream;
    /** An upstream that refuses connections. */
    down(): Upstream;
  }

  export const upstream: UpstreamFunction;

  export interface FetchMock {
    /** The requests that the mock received, oldest first. */
    readonly requests: readonly Request[];
    /** Removes the mock. */
    restore(): void;
  }

  /**
   * Mocks the `fetch` calls that modules make, subject to their `permissions`. The newest matching mock wins. A call
   * fails with a TypeError if no mock matches or the handler throws.
   * @param target a URL without fragment in which `*` matches any text, or a regular expression for the whole URL
   */
  export function mockFetch(target: string | URL | RegExp, handler: Handler): FetchMock;
}
