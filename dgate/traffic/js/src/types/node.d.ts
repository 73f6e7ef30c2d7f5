// Types for the Node.js modules that need no operating system access. The `node:` prefix is optional.

/** The encodings of `Buffer`. */
type BufferEncoding =
  | "utf8"
  | "utf-8"
  | "utf16le"
  | "utf-16le"
  | "ucs2"
  | "ucs-2"
  | "latin1"
  | "binary"
  | "ascii"
  | "base64"
  | "base64url"
  | "hex";

/** The methods of `Buffer` that read and write numbers, such as `readUInt32BE`. Writing returns the next offset. */
type BufferNumbers<
  Order extends string = "LE" | "BE",
  Int extends string = "Int" | "UInt" | "Uint",
  Fixed extends string = `${Int}8` | `${`${Int}${16 | 32}` | "Float" | "Double"}${Order}`,
> = Record<`read${Fixed}`, (offset?: number) => number> &
  Record<`write${Fixed}`, (value: number, offset?: number) => number> &
  Record<`read${Int}${Order}`, (offset: number, byteLength: number) => number> &
  Record<`write${Int}${Order}`, (value: number, offset: number, byteLength: number) => number> &
  Record<`readBig${Int}64${Order}`, (offset?: number) => bigint> &
  Record<`writeBig${Int}64${Order}`, (value: bigint, offset?: number) => number>;

/** Bytes, with conversions from and to text and numbers. */
interface Buffer extends Uint8Array<ArrayBuffer>, BufferNumbers {
  toString(encoding?: BufferEncoding, start?: number, end?: number): string;
  toJSON(): { type: "Buffer"; data: number[] };
  /** Returns the number of bytes that were written. */
  write(text: string, encoding?: BufferEncoding): number;
  write(text: string, offset: number, encoding?: BufferEncoding): number;
  write(text: string, offset: number, length: number, encoding?: BufferEncoding): number;
  /** A view of the same memory. */
  subarray(start?: number, end?: number): Buffer;
  /** The same as `subarray`. Unlike the method of `Uint8Array`, it does not copy. */
  slice(start?: number, end?: number): Buffer;
  copy(target: Uint8Array, targetStart?: number, sourceStart?: number, sourceEnd?: number): number;
  fill(value: string | Uint8Array | number, offset?: number, end?: number, encoding?: BufferEncoding): this;
  fill(value: string, encoding: BufferEncoding): this;
  equals(other: Uint8Array): boolean;
  compare(
    target: Uint8Array,
    targetStart?: number,
    targetEnd?: number,
    sourceStart?: number,
    sourceEnd?: number,
  ): -1 | 0 | 1;
  indexOf(value: string | Uint8Array | number, offset?: number | BufferEncoding, encoding?: BufferEncoding): number;
  lastIndexOf(value: string | Uint8Array | number, offset?: number | BufferEncoding, encoding?: BufferEncoding): number;
  includes(value: string | Uint8Array | number, offset?: number | BufferEncoding, encoding?: BufferEncoding): boolean;
  swap16(): this;
  swap32(): this;
  swap64(): this;
}

interface BufferConstructor {
  readonly prototype: Buffer;
  /** @deprecated Use `Buffer.from` or `Buffer.alloc`. */
  new (value: string | number | ArrayLike<number> | ArrayBuffer, encoding?: BufferEncoding): Buffer;
  from(text: string, encoding?: BufferEncoding): Buffer;
  /** A view of `memory`, without a copy. */
  from(memory: ArrayBufferLike, byteOffset?: number, length?: number): Buffer;
  from(bytes: string | ArrayLike<number> | { type: "Buffer"; data: number[] }): Buffer;
  of(...bytes: number[]): Buffer;
  alloc(size: number, fill?: string | Uint8Array | number, encoding?: BufferEncoding): Buffer;
  /** The same as `alloc`: the buffer is zero-filled. */
  allocUnsafe(size: number): Buffer;
  allocUnsafeSlow(size: number): Buffer;
  copyBytesFrom(view: ArrayBufferView, offset?: number, length?: number): Buffer;
  concat(list: readonly Uint8Array[], totalLength?: number): Buffer;
  compare(a: Uint8Array, b: Uint8Array): -1 | 0 | 1;
  byteLength(value: string | ArrayBufferView | ArrayBufferLike, encoding?: BufferEncoding): number;
  isBuffer(value: unknown): value is Buffer;
  isEncoding(name: string): name is BufferEncoding;
}

declare var Buffer: BufferConstructor;

declare module "node:buffer" {
  namespace buffer {
    type Buffer = globalThis.Buffer;
    const Buffer: BufferConstructor;
    const Blob: typeof globalThis.Blob;
    const File: typeof globalThis.File;
    const atob: typeof globalThis.atob;
    const btoa: typeof globalThis.btoa;
    const kMaxLength: number;
    const constants: { MAX_LENGTH: number; MAX_STRING_LENGTH: number };
    function isUtf8(input: ArrayBufferView | ArrayBuffer): boolean;
    function isAscii(input: ArrayBufferView | ArrayBuffer): boolean;
    function transcode(source: Uint8Array, from: BufferEncoding, to: BufferEncoding): Buffer;
  }
  export = buffer;
}

declare module "node:assert" {
  function assert(value: unknown, message?: string | Error): asserts value;
  namespace assert {
    /** Matches an error by class, by regular expression, by a function that returns `true`, or by its properties. */
    type Expected = RegExp | ((error: unknown) => boolean) | object;
    class AssertionError extends Error {
      constructor(options: { message?: string; actual?: unknown; expected?: unknown; operator?: string });
      code: "ERR_ASSERTION";
      actual: unknown;
      expected: unknown;
      operator: string;
      generatedMessage: boolean;
    }
    function ok(value: unknown, message?: string | Error): asserts value;
    function fail(message?: string | Error): never;
    function ifError(value: unknown): asserts value is null | undefined;
    function equal(actual: unknown, expected: unknown, message?: string | Error): void;
    function notEqual(actual: unknown, expected: unknown, message?: string | Error): void;
    function strictEqual<T>(actual: unknown, expected: T, message?: string | Error): asserts actual is T;
    function notStrictEqual(actual: unknown, expected: unknown, message?: string | Error): void;
    function deepEqual(actual: unknown, expected: unknown, message?: string | Error): void;
    function notDeepEqual(actual: unknown, expected: unknown, message?: string | Error): void;
    function deepStrictEqual<T>(actual: unknown, expected: T, message?: string | Error): asserts actual is T;
    function notDeepStrictEqual(actual: unknown, expected: unknown, message?: string | Error): void;
    function match(text: string, pattern: RegExp, message?: string | Error): void;
    function doesNotMatch(text: string, pattern: RegExp, message?: string | Error): void;
    function throws(action: () => unknown, expected?: Expected | string, message?: string | Error): void;
    function doesNotThrow(action: () => unknown, expected?: Expected | string, message?: string | Error): void;
    function rejects(
      action: Promise<unknown> | (() => Promise<unknown>),
      expected?: Expected | string,
      message?: string | Error,
    ): Promise<void>;
    function doesNotReject(
      action: Promise<unknown> | (() => Promise<unknown>),
      expected?: Expected | string,
      message?: string | Error,
    ): Promise<void>;
    /** Strict assertion mode, in which `equal`, `deepEqual` and their negations use strict comparison. */
    const strict: typeof assert;
  }
  export = assert;
}

declare module "node:events" {
  // biome-ignore lint/suspicious/noExplicitAny: the caller knows the type
  type Untyped = any;
  type Name = string | symbol;
  type Listener = (...args: Untyped[]) => unknown;
  class EventEmitter {
    constructor(options?: { captureRejections?: boolean });
    on(name: Name, listener: Listener): this;
    addListener(name: Name, listener: Listener): this;
    prependListener(name: Name, listener: Listener): this;
    once(name: Name, listener: Listener): this;
    prependOnceListener(name: Name, listener: Listener): this;
    off(name: Name, listener: Listener): this;
    removeListener(name: Name, listener: Listener): this;
    removeAllListeners(name?: Name): this;
    /** Returns whether there were listeners. The event "error" throws if there are none. */
    emit(name: Name, ...args: unknown[]): boolean;
    listeners(name: Name): Listener[];
    rawListeners(name: Name): Listener[];
    listenerCount(name: Name, listener?: Listener): number;
    eventNames(): Name[];
    setMaxListeners(count: number): this;
    getMaxListeners(): number;
  }
  import Self = EventEmitter;
  namespace EventEmitter {
    export { Self as EventEmitter };
    /** An event emitter whose listeners run in the `AsyncLocalStorage` context in which it was created. */
    export class EventEmitterAsyncResource extends Self {
      constructor(options?: { name?: string; captureRejections?: boolean });
    }
    export const errorMonitor: unique symbol;
    export const captureRejectionSymbol: unique symbol;
    export let defaultMaxListeners: number;
    /** Resolves to the arguments of the next event, or rejects on an "error" event. */
    export function once(
      source: Self | EventTarget,
      name: Name,
      options?: { signal?: AbortSignal },
    ): Promise<Untyped[]>;
    export function on(
      source: Self | EventTarget,
      name: Name,
      options?: { signal?: AbortSignal; close?: Name[] },
    ): AsyncIterableIterator<Untyped[]>;
    export function getEventListeners(emitter: Self, name: Name): Listener[];
    export function getMaxListeners(source: Self | EventTarget): number;
    export function setMaxListeners(count?: number, ...sources: (Self | EventTarget)[]): void;
  }
  export = EventEmitter;
}

/** POSIX paths. The working directory is `/`. */
declare module "node:path" {
  namespace path {
    interface ParsedPath {
      root: string;
      dir: string;
      base: string;
      ext: string;
      name: string;
    }
    const sep: "/";
    const delimiter: ":";
    const posix: typeof path;
    function join(...paths: string[]): string;
    function resolve(...paths: string[]): string;
    function normalize(path: string): string;
    function relative(from: string, to: string): string;
    function isAbsolute(path: string): boolean;
    function dirname(path: string): string;
    function basename(path: string, suffix?: string): string;
    function extname(path: string): string;
    function parse(path: string): ParsedPath;
    function format(parts: Partial<ParsedPath>): string;
  }
  export = path;
}

declare module "node:querystring" {
  namespace querystring {
    type ParsedUrlQuery = Record<string, string | string[] | undefined>;
    /** Reads at most `maxKeys` pairs: 1000 by default, and all for 0. */
    function parse(
      text: string,
      separator?: string | null,
      equals?: string | null,
      options?: { maxKeys?: number; decodeURIComponent?(text: string): string },
    ): ParsedUrlQuery;
    function stringify(
      query?: object,
      separator?: string | null,
      equals?: string | null,
      options?: { encodeURIComponent?(text: string): string },
    ): string;
    // biome-ignore lint/suspicious/noShadowRestrictedNames: the name in Node
    function escape(text: string): string;
    // biome-ignore lint/suspicious/noShadowRestrictedNames: the name in Node
    function unescape(text: string): string;
    const decode: typeof parse;
    const encode: typeof stringify;
  }
  export = querystring;
}

declare module "node:string_decoder" {
  namespace decoder {
    /** Decodes chunks, and keeps an incomplete character for the next one. */
    class StringDecoder {
      constructor(encoding?: BufferEncoding);
      write(chunk: ArrayBufferView | string): string;
      end(chunk?: ArrayBufferView | string): string;
    }
  }
  export = decoder;
}

declare module "node:url" {
  namespace url {
    type URL = globalThis.URL;
    const URL: typeof globalThis.URL;
    type URLSearchParams = globalThis.URLSearchParams;
    const URLSearchParams: typeof globalThis.URLSearchParams;
    /** The result of the legacy `parse`. */
    interface Url<Query = string | null>
      extends Record<
        "protocol" | "auth" | "host" | "port" | "hostname" | "hash" | "search" | "pathname" | "path",
        string | null
      > {
      slashes: boolean | null;
      query: Query;
      href: string;
    }
    function parse(url: string, withQuery?: false, slashesDenoteHost?: boolean): Url;
    function parse(
      url: string,
      withQuery: true,
      slashesDenoteHost?: boolean,
    ): Url<import("node:querystring").ParsedUrlQuery>;
    function format(url: URL, options?: { auth?: boolean; fragment?: boolean; search?: boolean }): string;
    function format(
      url: string | (Partial<Omit<Url<string | object | null>, "port">> & { port?: string | number | null }),
    ): string;
    function resolve(from: string, to: string): string;
    function domainToASCII(domain: string): string;
    function fileURLToPath(url: string | URL): string;
    function pathToFileURL(path: string): URL;
    function urlToHttpOptions(url: URL): Record<string, string | number>;
  }
  export = url;
}

declare module "node:util" {
  // biome-ignore lint/suspicious/noExplicitAny: the caller knows the type
  type Untyped = any;
  type Callable = (...args: Untyped[]) => unknown;
  namespace util {
    interface InspectOptions {
      /** How many levels of nesting to show, 2 by default. `null` shows all levels. */
      depth?: number | null;
      showHidden?: boolean;
      colors?: boolean;
      customInspect?: boolean;
      maxArrayLength?: number | null;
      maxStringLength?: number | null;
      breakLength?: number;
      compact?: number | boolean;
      sorted?: boolean | ((a: string, b: string) => number);
      getters?: boolean;
    }
    function inspect(value: unknown, options?: InspectOptions): string;
    function inspect(value: unknown, showHidden?: boolean, depth?: number | null, colors?: boolean): string;
    namespace inspect {
      const custom: unique symbol;
      let defaultOptions: InspectOptions;
    }
    function format(...args: unknown[]): string;
    function formatWithOptions(options: InspectOptions, ...args: unknown[]): string;
    function promisify<Args extends unknown[], T = void>(
      original: (...args: [...Args, (error: Untyped, value: T) => void]) => unknown,
    ): (...args: Args) => Promise<T>;
    function promisify(original: Callable): (...args: Untyped[]) => Promise<Untyped>;
    namespace promisify {
      const custom: unique symbol;
    }
    function callbackify<Args extends unknown[], T>(
      original: (...args: Args) => Promise<T>,
    ): (...args: [...Args, (error: Untyped, value: T) => void]) => void;
    function inherits(child: object, parent: object): void;
    /** Wraps a function so that its first call logs `message`. */
    function deprecate<T extends Callable>(original: T, message: string, code?: string): T;
    /** Returns a debug logger, which is always disabled in DGate. */
    function debuglog(section: string): ((...args: unknown[]) => void) & { enabled: boolean };
    function isDeepStrictEqual(a: unknown, b: unknown): boolean;
    function stripVTControlCharacters(text: string): string;
    function toUSVString(text: string): string;
    const types: typeof import("node:util/types");
    type TextEncoder = globalThis.TextEncoder;
    const TextEncoder: typeof globalThis.TextEncoder;
    type TextDecoder = globalThis.TextDecoder;
    const TextDecoder: typeof globalThis.TextDecoder;
  }
  export = util;
}

declare module "node:util/types" {
  interface Kinds {
    AnyArrayBuffer: ArrayBufferLike;
    ArrayBuffer: ArrayBuffer;
    ArrayBufferView: ArrayBufferView;
    DataView: DataView;
    Date: Date;
    Map: Map<unknown, unknown>;
    NativeError: Error;
    Promise: Promise<unknown>;
    RegExp: RegExp;
    Set: Set<unknown>;
    Uint8Array: Uint8Array;
  }
  type Others =
    | `${"Typed" | "Uint8Clamped" | `Uint${16 | 32}` | `Int${8 | 16 | 32}` | `Float${32 | 64}` | `Big${"Int" | "Uint"}64`}Array`
    | `${"Arguments" | "BigInt" | "Boolean" | "Generator" | "Key" | "ModuleNamespace" | "Number" | "String" | "Symbol"}Object`
    | `${"Async" | "Generator"}Function`
    | `${"Map" | "Set"}Iterator`
    | `Weak${"Map" | "Set"}`
    | ("BoxedPrimitive" | "CryptoKey" | "External" | "Proxy" | "SharedArrayBuffer");
  const types: { [Kind in keyof Kinds as `is${Kind}`]: (value: unknown) => value is Kinds[Kind] } & Record<
    `is${Others}`,
    (value: unknown) => boolean
  >;
  export = types;
}

declare module "node:assert/strict" {
  import same = require("node:assert");
  export = same;
}
declare module "node:path/posix" {
  import same = require("node:path");
  export = same;
}
declare module "assert/strict" {
  import same = require("node:assert");
  export = same;
}
declare module "path/posix" {
  import same = require("node:path");
  export = same;
}
declare module "assert" {
  import same = require("node:assert");
  export = same;
}
declare module "buffer" {
  import same = require("node:buffer");
  export = same;
}
declare module "events" {
  import same = require("node:events");
  export = same;
}
declare module "path" {
  import same = require("node:path");
  export = same;
}
declare module "querystring" {
  import same = require("node:querystring");
  export = same;
}
declare module "string_decoder" {
  import same = require("node:string_decoder");
  export = same;
}
declare module "url" {
  import same = require("node:url");
  export = same;
}
declare module "util" {
  import same = require("node:util");
  export = same;
}
declare module "util/types" {
  import same = require("node:util/types");
  export = same;
}
