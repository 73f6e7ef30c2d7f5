// ---------------------------------------------------------------------------------------------------------------
// Web globals, as specified by WHATWG and W3C. Everything that is not listed here does not exist in modules, such as
// the DOM. The messages of errors can change.
// ---------------------------------------------------------------------------------------------------------------

// ---- bodies and headers ----

type BufferSource = ArrayBuffer | ArrayBufferView;
/** `Uint8Array<ArrayBuffer>`, in a form that TypeScript before 5.7 accepts too. */
type UnsharedBytes = ReturnType<Uint8Array["slice"]>;
type RequestInfo = Request | string;
type BodyInit = string | BufferSource | Blob | FormData | URLSearchParams | ReadableStream<Uint8Array>;
type HeadersInit =
  Headers | Record<string, string> | Iterable<readonly [string, string]> | readonly (readonly [string, string])[];

/** Headers. Names are case-insensitive. An invalid name or value throws a TypeError. */
interface Headers {
  append(name: string, value: string): void;
  delete(name: string): void;
  /** All values of the header, joined by ", " ("; " for `Cookie`), or null. */
  get(name: string): string | null;
  /** All values of `Set-Cookie`. */
  getSetCookie(): string[];
  /** The same as `getSetCookie()`. Throws a `TypeError` for any name other than `Set-Cookie`. */
  getAll(name: string): string[];
  has(name: string): boolean;
  /** Replaces all values of the header. */
  set(name: string, value: string): void;
  forEach(callback: (value: string, name: string, headers: Headers) => void, thisArg?: unknown): void;
  /** Iterates over the headers, sorted by lowercase name. Repeated values are joined, except for `Set-Cookie`. */
  entries(): IterableIterator<[string, string]>;
  keys(): IterableIterator<string>;
  values(): IterableIterator<string>;
  [Symbol.iterator](): IterableIterator<[string, string]>;
}
declare var Headers: { prototype: Headers; new (init?: HeadersInit): Headers };

/** The body of a request or response. It can be read once; after that, reading fails with a TypeError. */
interface Body {
  /** The body as a stream, or null without a body. */
  readonly body: ReadableStream<Uint8Array> | null;
  readonly bodyUsed: boolean;
  arrayBuffer(): Promise<ArrayBuffer>;
  blob(): Promise<Blob>;
  bytes(): Promise<UnsharedBytes>;
  /**
   * Parses the body as a multipart or URL-encoded form. Rejects with a TypeError if it is invalid or has more than
   * 10,000 fields.
   */
  formData(): Promise<FormData>;
  /** Parses the body as JSON. Rejects with a SyntaxError if it is invalid. */
  json(): Promise<any>;
  /** Reads the body as a UTF-8 string. */
  text(): Promise<string>;
}

interface RequestInit {
  /** The HTTP method, by default GET. CONNECT, TRACE and TRACK throw a TypeError. */
  method?: string;
  headers?: HeadersInit;
  /** The request body, which is not allowed with GET or HEAD. */
  body?: BodyInit | null;
  signal?: AbortSignal | null;
  /** How to handle redirects, by default "follow". "manual" returns the redirect response itself. */
  redirect?: "follow" | "error" | "manual";
  /** Accepted without effect. Bodies always stream. */
  duplex?: "half";
}

interface Request extends Body {
  readonly method: string;
  /** The absolute request URL. */
  readonly url: string;
  readonly headers: Headers;
  /** The abort signal. On the incoming request, it fires when the client disconnects. */
  readonly signal: AbortSignal;
  /** The redirect mode, which is "manual" for the incoming request and for requests derived from it. */
  readonly redirect: "follow" | "error" | "manual";
  /** Copies the request and its body. Data that only one copy has read stays in memory. */
  clone(): Request;
}
declare var Request: { prototype: Request; new (input: string | URL | Request, init?: RequestInit): Request };

interface ResponseInit {
  /** The status code, from 200 to 599. Default 200. */
  status?: number;
  /** The reason phrase, which is not sent over HTTP/2. */
  statusText?: string;
  headers?: HeadersInit;
  /**
   * With `api: workers`, `manual` means that the body is already compressed as `Content-Encoding` says. Default
   * `automatic`: the gateway compresses it.
   */
  encodeBody?: "automatic" | "manual";
}

interface Response extends Body {
  readonly status: number;
  readonly statusText: string;
  /** Whether the status is in the range 200 to 299. */
  readonly ok: boolean;
  readonly headers: Headers;
  readonly type: "default" | "basic" | "error";
  /** The URL after redirects. Empty if the response does not come from `fetch`. */
  readonly url: string;
  readonly redirected: boolean;
  clone(): Response;
}
declare var Response: {
  prototype: Response;
  /** Creates a response. Statuses 204, 205 and 304 cannot have a body; an empty string counts as no body. */
  new (body?: BodyInit | null, init?: ResponseInit): Response;
  error(): Response;
  /** Creates a response with `data` serialized as JSON, and sets the content type. */
  json(data: unknown, init?: ResponseInit): Response;
  /** @param status 301, 302, 303, 307 or 308; default 302 */
  redirect(url: string | URL, status?: number): Response;
};

/**
 * Sends a request over http or https. It fails with a TypeError for network errors, invalid URLs and addresses
 * without a `net` permission, but not for error statuses. An aborted signal also ends the reading of the body. gzip,
 * deflate, br and zstd are decoded when you read the body.
 */
declare function fetch(input: string | URL | Request, init?: RequestInit): Promise<Response>;

// ---- URLs ----

interface URL {
  hash: string;
  host: string;
  hostname: string;
  href: string;
  readonly origin: string;
  password: string;
  pathname: string;
  port: string;
  protocol: string;
  search: string;
  /** The query parameters. Modifying them updates the URL. */
  readonly searchParams: URLSearchParams;
  username: string;
  toString(): string;
  toJSON(): string;
}
declare var URL: {
  prototype: URL;
  /** Throws a TypeError for an invalid URL. */
  new (url: string | URL, base?: string | URL): URL;
  canParse(url: string | URL, base?: string | URL): boolean;
};

interface URLSearchParams {
  readonly size: number;
  append(name: string, value: string): void;
  delete(name: string, value?: string): void;
  get(name: string): string | null;
  getAll(name: string): string[];
  has(name: string, value?: string): boolean;
  set(name: string, value: string): void;
  sort(): void;
  toString(): string;
  forEach(callback: (value: string, name: string, params: URLSearchParams) => void, thisArg?: unknown): void;
  entries(): IterableIterator<[string, string]>;
  keys(): IterableIterator<string>;
  values(): IterableIterator<string>;
  [Symbol.iterator](): IterableIterator<[string, string]>;
}
declare var URLSearchParams: {
  prototype: URLSearchParams;
  new (init?: string | URLSearchParams | Record<string, string> | Iterable<readonly [string, string]>): URLSearchParams;
};

// ---- text ----

interface TextEncoder {
  readonly encoding: "utf-8";
  encode(input?: string): UnsharedBytes;
  encodeInto(source: string, destination: Uint8Array): { read: number; written: number };
}
declare var TextEncoder: { prototype: TextEncoder; new (): TextEncoder };

interface TextDecoder {
  readonly encoding: string;
  readonly fatal: boolean;
  readonly ignoreBOM: boolean;
  /**
   * With `stream`, an incomplete character is kept for the next call. With `fatal`, invalid bytes throw a TypeError.
   */
  decode(input?: BufferSource, options?: { stream?: boolean }): string;
}
declare var TextDecoder: {
  prototype: TextDecoder;
  /** @param label an encoding, such as "utf-8". Unknown ones throw a RangeError */
  new (label?: string, options?: { fatal?: boolean; ignoreBOM?: boolean }): TextDecoder;
};

/** Decodes Base64 to a string of bytes. Invalid input throws an InvalidCharacterError. */
declare function atob(data: string): string;
/** Encodes a string of bytes as Base64. Characters above U+00FF throw an InvalidCharacterError. */
declare function btoa(data: string): string;

// ---- events and aborting ----

interface EventInit {
  bubbles?: boolean;
  cancelable?: boolean;
}
interface Event {
  readonly type: string;
  readonly target: EventTarget | null;
  readonly currentTarget: EventTarget | null;
  readonly bubbles: boolean;
  readonly cancelable: boolean;
  readonly defaultPrevented: boolean;
  readonly timeStamp: number;
  preventDefault(): void;
  stopImmediatePropagation(): void;
  stopPropagation(): void;
}
declare var Event: { prototype: Event; new (type: string, init?: EventInit): Event };

type EventListenerOrObject = ((event: Event) => void) | { handleEvent(event: Event): void };
interface EventTarget {
  addEventListener(
    type: string,
    listener: EventListenerOrObject | null,
    options?: { once?: boolean; signal?: AbortSignal } | boolean,
  ): void;
  removeEventListener(
    type: string,
    listener: EventListenerOrObject | null,
    options?: { capture?: boolean } | boolean,
  ): void;
  dispatchEvent(event: Event): boolean;
}
declare var EventTarget: { prototype: EventTarget; new (): EventTarget };

interface AbortSignal extends EventTarget {
  readonly aborted: boolean;
  readonly reason: any;
  onabort: ((this: AbortSignal, event: Event) => void) | null;
  throwIfAborted(): void;
}
declare var AbortSignal: {
  prototype: AbortSignal;
  abort(reason?: unknown): AbortSignal;
  /** Aborts after this time, with a TimeoutError. */
  timeout(milliseconds: number): AbortSignal;
  /** Returns a signal that aborts as soon as any of the given signals does. */
  any(signals: Iterable<AbortSignal>): AbortSignal;
};

interface AbortController {
  readonly signal: AbortSignal;
  /** The default reason is an AbortError. */
  abort(reason?: unknown): void;
}
declare var AbortController: { prototype: AbortController; new (): AbortController };

/** An error of a web API, with a name such as "AbortError", "TimeoutError" or "DataCloneError". */
interface DOMException extends Error {
  readonly code: number;
}
declare var DOMException: { prototype: DOMException; new (message?: string, name?: string): DOMException };

// ---- time and tasks ----

/** Calls a function after this many milliseconds, within the `wall` limit. Exceptions are logged. */
declare function setTimeout<A extends unknown[]>(callback: (...args: A) => void, delay?: number, ...args: A): number;
declare function setTimeout(callback: (value: undefined) => void, delay?: number): number;
declare function setInterval<A extends unknown[]>(callback: (...args: A) => void, delay?: number, ...args: A): number;
declare function clearTimeout(id: number | undefined): void;
declare function clearInterval(id: number | undefined): void;
declare const setImmediate: typeof import("node:timers").setImmediate;
declare const clearImmediate: typeof import("node:timers").clearImmediate;
declare function queueMicrotask(callback: () => void): void;

interface Performance extends EventTarget {
  /** Milliseconds since `timeOrigin`. Never decreases. */
  now(): number;
  /** When the engine started, in milliseconds since 1970. */
  readonly timeOrigin: number;
  toJSON(): { timeOrigin: number };
}
declare var Performance: { prototype: Performance };
declare var performance: Performance;

/**
 * Makes a deep copy, including cycles, dates, maps, sets, buffers, blobs and errors. Functions and symbols throw a
 * DataCloneError.
 */
declare function structuredClone<T>(value: T, options?: { transfer?: ArrayBuffer[] }): T;

interface JSON {
  /** For a primitive value, the reviver also receives its source text, such as the exact digits of a 64-bit ID. */
  parse(text: string, reviver: (this: any, key: string, value: any, context: { source: string }) => any): any;
  /** Wraps the JSON text of a primitive value, which `JSON.stringify` then writes unchanged. */
  rawJSON(text: string): { readonly rawJSON: string };
}

// ---- console ----

/** Writes to the gateway log, adding the request ID and the module's name. */
interface Console {
  /** Logs an error if the condition is false. It does not throw. */
  assert(condition?: unknown, ...data: unknown[]): void;
  /** Does nothing. */
  clear(): void;
  count(label?: string): void;
  countReset(label?: string): void;
  debug(...data: unknown[]): void;
  dir(value?: unknown, options?: { depth?: number | null; colors?: boolean }): void;
  dirxml(...data: unknown[]): void;
  error(...data: unknown[]): void;
  group(...data: unknown[]): void;
  groupCollapsed(...data: unknown[]): void;
  groupEnd(): void;
  info(...data: unknown[]): void;
  /** The same as `info`. */
  log(...data: unknown[]): void;
  table(rows?: unknown, columns?: readonly string[]): void;
  time(label?: string): void;
  timeEnd(label?: string): void;
  timeLog(label?: string, ...data: unknown[]): void;
  /** Logs the data with a stack trace. */
  trace(...data: unknown[]): void;
  warn(...data: unknown[]): void;
}
declare var console: Console;

// ---- streams ----

interface QueuingStrategy<T> {
  highWaterMark?: number;
  size?: (chunk: T) => number;
}
interface StreamPipeOptions {
  preventAbort?: boolean;
  preventCancel?: boolean;
  preventClose?: boolean;
  signal?: AbortSignal;
}

interface ReadableStreamDefaultController<R> {
  readonly desiredSize: number | null;
  close(): void;
  enqueue(chunk: R): void;
  error(reason?: unknown): void;
}
interface UnderlyingSource<R> {
  start?(controller: ReadableStreamDefaultController<R>): void | Promise<void>;
  pull?(controller: ReadableStreamDefaultController<R>): void | Promise<void>;
  cancel?(reason?: unknown): void | Promise<void>;
}
type ReadableStreamReadResult<R> = { done: false; value: R } | { done: true; value: R | undefined };
interface ReadableStreamDefaultReader<R> {
  readonly closed: Promise<undefined>;
  cancel(reason?: unknown): Promise<void>;
  read(): Promise<ReadableStreamReadResult<R>>;
  releaseLock(): void;
}
interface ReadableStream<R = any> extends AsyncIterable<R> {
  readonly locked: boolean;
  cancel(reason?: unknown): Promise<void>;
  /** Returns a reader that fills your own buffers. Supported only for byte streams, such as bodies. */
  getReader(options: { mode: "byob" }): ReadableStreamBYOBReader;
  getReader(): ReadableStreamDefaultReader<R>;
  pipeThrough<T>(
    transform: { readable: ReadableStream<T>; writable: WritableStream<R> },
    options?: StreamPipeOptions,
  ): ReadableStream<T>;
  pipeTo(destination: WritableStream<R>, options?: StreamPipeOptions): Promise<void>;
  tee(): [ReadableStream<R>, ReadableStream<R>];
}
declare var ReadableStream: {
  prototype: ReadableStream;
  new (source: UnderlyingByteSource, strategy?: { highWaterMark?: number }): ReadableStream<Uint8Array>;
  new <R = any>(source?: UnderlyingSource<R>, strategy?: QueuingStrategy<R>): ReadableStream<R>;
  from<R>(chunks: AsyncIterable<R> | Iterable<R>): ReadableStream<R>;
};

interface WritableStreamDefaultController {
  readonly signal: AbortSignal;
  error(reason?: unknown): void;
}
interface UnderlyingSink<W> {
  start?(controller: WritableStreamDefaultController): void | Promise<void>;
  write?(chunk: W, controller: WritableStreamDefaultController): void | Promise<void>;
  close?(): void | Promise<void>;
  abort?(reason?: unknown): void | Promise<void>;
}
interface WritableStreamDefaultWriter<W> {
  readonly closed: Promise<undefined>;
  readonly desiredSize: number | null;
  readonly ready: Promise<undefined>;
  abort(reason?: unknown): Promise<void>;
  close(): Promise<void>;
  releaseLock(): void;
  write(chunk: W): Promise<void>;
}
interface WritableStream<W = any> {
  readonly locked: boolean;
  abort(reason?: unknown): Promise<void>;
  close(): Promise<void>;
  getWriter(): WritableStreamDefaultWriter<W>;
}
declare var WritableStream: {
  prototype: WritableStream;
  new <W = any>(sink?: UnderlyingSink<W>, strategy?: QueuingStrategy<W>): WritableStream<W>;
};

interface TransformStreamDefaultController<O> {
  readonly desiredSize: number | null;
  enqueue(chunk: O): void;
  error(reason?: unknown): void;
  terminate(): void;
}
interface Transformer<I, O> {
  start?(controller: TransformStreamDefaultController<O>): void | Promise<void>;
  transform?(chunk: I, controller: TransformStreamDefaultController<O>): void | Promise<void>;
  flush?(controller: TransformStreamDefaultController<O>): void | Promise<void>;
}
interface TransformStream<I = any, O = any> {
  readonly readable: ReadableStream<O>;
  readonly writable: WritableStream<I>;
}
declare var TransformStream: {
  prototype: TransformStream;
  new <I = any, O = any>(
    transformer?: Transformer<I, O>,
    writable?: QueuingStrategy<I>,
    readable?: QueuingStrategy<O>,
  ): TransformStream<I, O>;
};

declare var CountQueuingStrategy: { new (init: { highWaterMark: number }): Required<QueuingStrategy<any>> };
declare var ByteLengthQueuingStrategy: {
  new (init: { highWaterMark: number }): Required<QueuingStrategy<ArrayBufferView>>;
};

// ---- files and forms ----

type BlobPart = string | BufferSource | Blob;
interface BlobPropertyBag {
  type?: string;
  /** With "native", all line breaks in strings become "\n". */
  endings?: "transparent" | "native";
}
/** Immutable bytes with a content type. They count towards the `memory` limit. */
interface Blob {
  readonly size: number;
  /** The media type in lowercase, or an empty string if it is unknown. */
  readonly type: string;
  arrayBuffer(): Promise<ArrayBuffer>;
  bytes(): Promise<UnsharedBytes>;
  /** A part of the bytes, without a copy. Negative positions count from the end. */
  slice(start?: number, end?: number, contentType?: string): Blob;
  stream(): ReadableStream<Uint8Array>;
  /** Reads the contents as a UTF-8 string. */
  text(): Promise<string>;
}
declare var Blob: { prototype: Blob; new (parts?: Iterable<BlobPart>, options?: BlobPropertyBag): Blob };

interface FilePropertyBag extends BlobPropertyBag {
  lastModified?: number;
}
interface File extends Blob {
  /** The file name. For an upload, it comes from the client and may contain a path. */
  readonly name: string;
  /** The modification time, in milliseconds since 1970. */
  readonly lastModified: number;
}
declare var File: { prototype: File; new (parts: Iterable<BlobPart>, name: string, options?: FilePropertyBag): File };

type FormDataEntryValue = string | File;
/** The fields of a form. As a body, it is sent as `multipart/form-data`; do not set `Content-Type` yourself. */
interface FormData {
  append(name: string, value: string | Blob): void;
  append(name: string, value: Blob, filename?: string): void;
  delete(name: string): void;
  get(name: string): FormDataEntryValue | null;
  getAll(name: string): FormDataEntryValue[];
  has(name: string): boolean;
  set(name: string, value: string | Blob): void;
  set(name: string, value: Blob, filename?: string): void;
  forEach(callback: (value: FormDataEntryValue, name: string, form: FormData) => void, thisArg?: unknown): void;
  entries(): IterableIterator<[string, FormDataEntryValue]>;
  keys(): IterableIterator<string>;
  values(): IterableIterator<FormDataEntryValue>;
  [Symbol.iterator](): IterableIterator<[string, FormDataEntryValue]>;
}
declare var FormData: { prototype: FormData; new (): FormData };

// ---- URL patterns ----

interface URLPatternInit {
  protocol?: string;
  username?: string;
  password?: string;
  hostname?: string;
  port?: string;
  pathname?: string;
  search?: string;
  hash?: string;
  baseURL?: string;
}
interface URLPatternOptions {
  ignoreCase?: boolean;
}
type URLPatternComponents<T> = Record<Exclude<keyof URLPatternInit, "baseURL">, T>;
interface URLPatternComponentResult {
  input: string;
  /** The captured groups, without percent-decoding. Unnamed groups have numeric keys. */
  groups: Record<string, string | undefined>;
}
interface URLPatternResult extends URLPatternComponents<URLPatternComponentResult> {
  inputs: (string | URLPatternInit)[];
}
/** A pattern for URLs, such as `new URLPattern({ pathname: "/books/:id" })`. Missing components match everything. */
interface URLPattern extends Readonly<URLPatternComponents<string>> {
  readonly hasRegExpGroups: boolean;
  exec(input?: string | URLPatternInit, base?: string | URL): URLPatternResult | null;
  test(input?: string | URLPatternInit, base?: string | URL): boolean;
}
declare var URLPattern: {
  prototype: URLPattern;
  /** Throws a TypeError for an invalid pattern. */
  new (pattern?: string | URLPatternInit, options?: URLPatternOptions): URLPattern;
  new (pattern: string, base: string | URL, options?: URLPatternOptions): URLPattern;
};

// ---- byte streams ----

interface ReadableStreamBYOBRequest {
  /** The buffer to write into. Null after the request was answered. */
  readonly view: Uint8Array | null;
  /** Reports how many bytes were written into the view. After `close()`, the number must be 0. */
  respond(bytesWritten: number): void;
  respondWithNewView(view: ArrayBufferView): void;
}
declare var ReadableStreamBYOBRequest: { prototype: ReadableStreamBYOBRequest };
interface ReadableByteStreamController {
  /** The oldest pending read that supplied a buffer, or null. */
  readonly byobRequest: ReadableStreamBYOBRequest | null;
  readonly desiredSize: number | null;
  close(): void;
  /** Enqueues a chunk and transfers its buffer, which leaves the original empty. */
  enqueue(chunk: ArrayBufferView): void;
  error(reason?: unknown): void;
}
interface UnderlyingByteSource {
  type: "bytes";
  /** If set, reads from a default reader also provide a `byobRequest`, with a buffer of this size. */
  autoAllocateChunkSize?: number;
  start?(controller: ReadableByteStreamController): void | Promise<void>;
  pull?(controller: ReadableByteStreamController): void | Promise<void>;
  cancel?(reason?: unknown): void | Promise<void>;
}
interface ReadableStreamBYOBReader {
  readonly closed: Promise<undefined>;
  cancel(reason?: unknown): Promise<void>;
  /**
   * Transfers the view's buffer and returns a new view of it with at least `min` elements, unless the stream ends
   * first.
   */
  read<T extends ArrayBufferView>(view: T, options?: { min?: number }): Promise<ReadableStreamReadResult<T>>;
  releaseLock(): void;
}
declare var ReadableStreamBYOBReader: {
  prototype: ReadableStreamBYOBReader;
  new (stream: ReadableStream<Uint8Array>): ReadableStreamBYOBReader;
};

// ---- compression, encoding and identity streams ----

type CompressionFormat = "gzip" | "deflate" | "deflate-raw";
interface CompressionStream extends TransformStream<BufferSource, Uint8Array> {}
declare var CompressionStream: { prototype: CompressionStream; new (format: CompressionFormat): CompressionStream };
/** Fails with a TypeError if the data is invalid, incomplete, or followed by more bytes. */
interface DecompressionStream extends TransformStream<BufferSource, Uint8Array> {}
declare var DecompressionStream: {
  prototype: DecompressionStream;
  new (format: CompressionFormat): DecompressionStream;
};

interface TextEncoderStream extends TransformStream<string, Uint8Array> {
  readonly encoding: "utf-8";
}
declare var TextEncoderStream: { prototype: TextEncoderStream; new (): TextEncoderStream };
interface TextDecoderStream extends TransformStream<BufferSource, string> {
  readonly encoding: string;
  readonly fatal: boolean;
  readonly ignoreBOM: boolean;
}
declare var TextDecoderStream: {
  prototype: TextDecoderStream;
  new (label?: string, options?: { fatal?: boolean; ignoreBOM?: boolean }): TextDecoderStream;
};

/** Passes bytes through unchanged, as on Cloudflare Workers. Strings are encoded as UTF-8. */
interface IdentityTransformStream extends TransformStream<BufferSource | string, Uint8Array> {}
declare var IdentityTransformStream: {
  prototype: IdentityTransformStream;
  new (strategy?: QueuingStrategy<BufferSource | string>): IdentityTransformStream;
};
/**
 * A pass-through stream for an exact number of bytes. When used as a body, its readable side is sent with
 * `Content-Length`.
 */
interface FixedLengthStream extends IdentityTransformStream {}
declare var FixedLengthStream: {
  prototype: FixedLengthStream;
  new (length: number | bigint, strategy?: QueuingStrategy<BufferSource | string>): FixedLengthStream;
};
