// Types for `node:stream`. The `node:` prefix is optional.

declare module "node:stream" {
  import { EventEmitter } from "node:events";

  class Stream extends EventEmitter {
    pipe<T>(target: T, options?: { end?: boolean }): T;
  }
  namespace Stream {
    // biome-ignore lint/suspicious/noExplicitAny: the chunks of a stream in object mode are any values
    type Chunk = any;
    type Callback = (error?: Error | null) => void;
    type TransformCallback = (error?: Error | null, chunk?: Chunk) => void;
    type Abortable = { signal?: AbortSignal };
    type Visitor<T> = (chunk: Chunk, options: { signal: AbortSignal }) => T | Promise<T>;
    type VisitOptions = Abortable & { concurrency?: number };
    /** A part of a pipeline. */
    type Stage =
      | Stream
      | ReadableStream
      | WritableStream
      | TransformStream
      | Iterable<Chunk>
      | AsyncIterable<Chunk>
      | ((source: AsyncIterable<Chunk>, options: { signal: AbortSignal }) => AsyncIterable<Chunk> | Promise<unknown>);
    type FinishedOptions = Abortable & { readable?: boolean; writable?: boolean; error?: boolean; cleanup?: boolean };

    interface StreamOptions<T> extends Abortable {
      /** The stream's buffer size, by default 64 KiB or 16 objects. */
      highWaterMark?: number;
      objectMode?: boolean;
      autoDestroy?: boolean;
      emitClose?: boolean;
      defaultEncoding?: BufferEncoding;
      construct?(this: T, done: Callback): void;
      destroy?(this: T, error: Error | null, done: Callback): void;
    }
    interface ReadableOptions<T = Readable> extends StreamOptions<T> {
      encoding?: BufferEncoding;
      read?(this: T, size: number): void;
    }
    interface WritableOptions<T = Writable> extends StreamOptions<T> {
      decodeStrings?: boolean;
      write?(this: T, chunk: Chunk, encoding: BufferEncoding, done: Callback): void;
      writev?(this: T, chunks: { chunk: Chunk; encoding: BufferEncoding }[], done: Callback): void;
      final?(this: T, done: Callback): void;
    }
    interface DuplexOptions<T = Duplex> extends ReadableOptions<T>, WritableOptions<T> {
      allowHalfOpen?: boolean;
      readable?: boolean;
      writable?: boolean;
      readableObjectMode?: boolean;
      writableObjectMode?: boolean;
      readableHighWaterMark?: number;
      writableHighWaterMark?: number;
    }
    interface TransformOptions extends DuplexOptions<Transform> {
      transform?(this: Transform, chunk: Chunk, encoding: BufferEncoding, done: TransformCallback): void;
      flush?(this: Transform, done: TransformCallback): void;
    }

    interface Destroyable {
      destroyed: boolean;
      readonly closed: boolean;
      readonly errored: Error | null;
      _construct?(done: Callback): void;
      _destroy(error: Error | null, done: Callback): void;
      destroy(error?: Error): this;
    }
    interface WritableSide extends Destroyable {
      readonly writable: boolean;
      readonly writableAborted: boolean;
      readonly writableCorked: number;
      readonly writableEnded: boolean;
      readonly writableFinished: boolean;
      readonly writableHighWaterMark: number;
      readonly writableLength: number;
      readonly writableNeedDrain: boolean;
      readonly writableObjectMode: boolean;
      _write(chunk: Chunk, encoding: BufferEncoding, done: Callback): void;
      _writev?(chunks: { chunk: Chunk; encoding: BufferEncoding }[], done: Callback): void;
      _final?(done: Callback): void;
      /** Returns false if the caller should wait for the event `drain`. */
      write(chunk: Chunk, encoding?: BufferEncoding | Callback, done?: Callback): boolean;
      end(chunk?: Chunk, encoding?: BufferEncoding | Callback, done?: Callback): this;
      cork(): void;
      uncork(): void;
      setDefaultEncoding(encoding: BufferEncoding): this;
    }

    interface Readable extends Stream, Destroyable, AsyncIterable<Chunk> {
      readonly readable: boolean;
      readonly readableAborted: boolean;
      readonly readableDidRead: boolean;
      readonly readableEncoding: BufferEncoding | null;
      readonly readableEnded: boolean;
      readonly readableFlowing: boolean | null;
      readonly readableHighWaterMark: number;
      readonly readableLength: number;
      readonly readableObjectMode: boolean;
      _read(size: number): void;
      read(size?: number): Chunk;
      /** `null` ends the stream. Returns false if the buffer is full. */
      push(chunk: Chunk, encoding?: BufferEncoding): boolean;
      unshift(chunk: Chunk, encoding?: BufferEncoding): void;
      setEncoding(encoding: BufferEncoding): this;
      pause(): this;
      resume(): this;
      isPaused(): boolean;
      unpipe(target?: unknown): this;
      wrap(stream: EventEmitter): this;
      iterator(options?: { destroyOnReturn?: boolean }): AsyncIterableIterator<Chunk>;
      compose(next: Stage, options?: Abortable): Duplex;
      map(action: Visitor<unknown>, options?: VisitOptions): Readable;
      flatMap(action: Visitor<unknown>, options?: VisitOptions): Readable;
      filter(test: Visitor<unknown>, options?: VisitOptions): Readable;
      drop(count: number, options?: Abortable): Readable;
      take(count: number, options?: Abortable): Readable;
      forEach(action: Visitor<unknown>, options?: VisitOptions): Promise<void>;
      some(test: Visitor<unknown>, options?: VisitOptions): Promise<boolean>;
      every(test: Visitor<unknown>, options?: VisitOptions): Promise<boolean>;
      find(test: Visitor<unknown>, options?: VisitOptions): Promise<Chunk>;
      reduce<T>(action: (value: T, chunk: Chunk) => T | Promise<T>, initial?: T, options?: Abortable): Promise<T>;
      toArray(options?: Abortable): Promise<Chunk[]>;
    }
    interface Writable extends Stream, WritableSide {}
    interface Duplex extends Readable, WritableSide {
      allowHalfOpen: boolean;
    }
    interface Transform extends Duplex {
      _transform(chunk: Chunk, encoding: BufferEncoding, done: TransformCallback): void;
      _flush?(done: TransformCallback): void;
    }
    type PassThrough = Transform;
    type WebPair = { readable: ReadableStream; writable: WritableStream };

    const Readable: {
      new (options?: ReadableOptions): Readable;
      from(items: Iterable<Chunk> | AsyncIterable<Chunk>, options?: ReadableOptions): Readable;
      fromWeb(stream: ReadableStream, options?: ReadableOptions): Readable;
      toWeb(stream: Readable): ReadableStream;
    };
    const Writable: {
      new (options?: WritableOptions): Writable;
      fromWeb(stream: WritableStream, options?: WritableOptions): Writable;
      toWeb(stream: Writable): WritableStream;
    };
    const Duplex: {
      new (options?: DuplexOptions): Duplex;
      from(source: Stage | Promise<unknown> | Blob | { readable?: Stage; writable?: Stage }): Duplex;
      fromWeb(pair: WebPair, options?: DuplexOptions): Duplex;
      toWeb(stream: Duplex): WebPair;
    };
    const Transform: new (options?: TransformOptions) => Transform;
    const PassThrough: typeof Transform;
    const promises: typeof import("node:stream/promises");

    function pipeline(...parts: [...stages: Stage[], done: (error?: Error | null, value?: Chunk) => void]): Duplex;
    /** Calls `done` when the stream finishes. Returns a function that removes the listeners. */
    function finished(stream: Stage, done: Callback): () => void;
    function finished(stream: Stage, options: FinishedOptions, done: Callback): () => void;
    function compose(...stages: Stage[]): Duplex;
    function duplexPair(options?: DuplexOptions): [Duplex, Duplex];
    function addAbortSignal<T extends Stage>(signal: AbortSignal, stream: T): T;
    function destroy(stream: Stream, error?: Error): void;
    function getDefaultHighWaterMark(objectMode: boolean): number;
    function setDefaultHighWaterMark(objectMode: boolean, value: number): void;
    const isDestroyed: (stream: Stage) => boolean;
    const isDisturbed: typeof isDestroyed;
    const isErrored: typeof isDestroyed;
    const isReadable: (stream: Stage) => boolean | null;
    const isWritable: typeof isReadable;
    const Stream: new () => Stream;
  }
  export = Stream;
}

declare module "node:stream/promises" {
  import type { Abortable, FinishedOptions, Stage } from "node:stream";

  export function finished(stream: Stage, options?: FinishedOptions): Promise<void>;
  export function pipeline(...stages: Stage[]): Promise<unknown>;
  export function pipeline(...parts: [...stages: Stage[], options: Abortable & { end?: boolean }]): Promise<unknown>;
}

declare module "node:stream/consumers" {
  type Chunks = AsyncIterable<unknown> | ReadableStream;

  export function arrayBuffer(stream: Chunks): Promise<ArrayBuffer>;
  export function blob(stream: Chunks): Promise<Blob>;
  export function buffer(stream: Chunks): Promise<Buffer>;
  export function bytes(stream: Chunks): Promise<Uint8Array>;
  export function json(stream: Chunks): Promise<unknown>;
  export function text(stream: Chunks): Promise<string>;
}

declare module "node:stream/web" {
  export const ByteLengthQueuingStrategy: typeof globalThis.ByteLengthQueuingStrategy;
  export const CompressionStream: typeof globalThis.CompressionStream;
  export const CountQueuingStrategy: typeof globalThis.CountQueuingStrategy;
  export const DecompressionStream: typeof globalThis.DecompressionStream;
  export const ReadableStream: typeof globalThis.ReadableStream;
  export const TextDecoderStream: typeof globalThis.TextDecoderStream;
  export const TextEncoderStream: typeof globalThis.TextEncoderStream;
  export const TransformStream: typeof globalThis.TransformStream;
  export const WritableStream: typeof globalThis.WritableStream;
}

declare module "stream" {
  import same = require("node:stream");
  export = same;
}
declare module "stream/consumers" {
  import same = require("node:stream/consumers");
  export = same;
}
declare module "stream/promises" {
  import same = require("node:stream/promises");
  export = same;
}
declare module "stream/web" {
  import same = require("node:stream/web");
  export = same;
}
