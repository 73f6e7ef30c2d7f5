// The `Transform` stream behind `zlib.createGzip` and the other `node:zlib` stream factories.
import { Buffer } from "dgate:node/buffer";
import { Transform } from "dgate:node/stream/duplex";
import type { Any, Callback } from "dgate:node/stream/state";
import { type Action, Codec, type Direction, type Format, NO_BYTES, type Options } from "dgate:node/zlib_codec";

export class ZlibStream extends Transform {
  readonly #codec: Codec;
  /** Empty marker chunks that `flush` writes, so that flushes stay ordered with other writes. */
  readonly #flushes = new WeakMap<Uint8Array, Action>();
  /** Resumes output that was paused by backpressure. */
  #resume: (() => void) | undefined;

  constructor(format: Format, direction: Direction, options?: Options) {
    // Omit zlib's numeric `flush` option, because `Transform` expects a function under that name.
    super({ ...options, flush: undefined, encoding: undefined, objectMode: false });
    this.#codec = new Codec(format, direction, options ?? {});
  }

  get bytesWritten(): number {
    return this.#codec.bytesWritten;
  }

  flush(kind?: number | Callback, done?: Callback): void {
    const callback = typeof kind === "function" ? kind : done;
    if (this.writableFinished) {
      if (callback) queueMicrotask(callback);
    } else if (this.writableEnded) {
      if (callback) this.once("end", callback);
    } else {
      const marker = Buffer.alloc(0);
      this.#flushes.set(marker, typeof kind === "number" ? this.#codec.actionOf(kind) : "flush");
      this.write(marker, callback);
    }
  }

  reset(): void {
    this.#codec.reset();
  }

  close(done?: Callback): void {
    if (done && this.closed) queueMicrotask(done);
    else if (done) this.once("close", done);
    this.destroy();
  }

  _transform(chunk: Uint8Array, _encoding: string, done: Callback): void {
    this.#send(this.#codec.convert(chunk, this.#flushes.get(chunk) ?? this.#codec.afterChunk), done);
  }

  _flush(done: Callback): void {
    // As in Node, empty input is not reported as truncated.
    const isUnused = this.#codec.decompresses && this.bytesWritten === 0;
    this.#send(this.#codec.convert(NO_BYTES, isUnused ? "write" : this.#codec.atEnd), (error) => {
      this.#codec.reset();
      done(error);
    });
  }

  _read(size: number): void {
    const resume = this.#resume;
    this.#resume = undefined;
    resume?.();
    // Request more input now: the chunk may have ended without further output, and then `_read` is not called again.
    if (this.#resume === undefined) super._read(size);
  }

  _destroy(error: Any, done: Callback): void {
    this.#codec.reset();
    done(error);
  }

  /** Pushes the output, pausing on backpressure. */
  #send(parts: Iterator<Uint8Array>, done: Callback): void {
    while (!this.destroyed) {
      let part: IteratorResult<Uint8Array>;
      try {
        part = parts.next();
      } catch (error) {
        return void done(error);
      }
      if (part.done) break;
      if (!this.push(part.value)) {
        this.#resume = () => this.#send(parts, done);
        return;
      }
    }
    done();
  }
}
