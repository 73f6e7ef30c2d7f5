// `CompressionStream` and `DecompressionStream` (WHATWG Compression).
//
// These are not built on `TransformStream`, because it cannot apply backpressure within a chunk, and a small chunk may
// decompress to gigabytes.
import { bytesOf, natives, tag } from "dgate:idl";
import { ReadableStream } from "dgate:streams";
import { WritableStream } from "dgate:writable";

interface Codec {
  step(input: Uint8Array, last: boolean): { read: number; output: Uint8Array<ArrayBuffer>; ended: boolean };
  free(): void;
}

const native = natives<{ codec(format: string, compresses: boolean): Codec }>("dgate:web/compression");

const FORMATS = ["gzip", "deflate", "deflate-raw"];

/** Maximum input per native call. */
const MAX_STEP_INPUT = 32 * 1024;

/**
 * Output buffer limits. The limit without a reader is higher, because Workers code often writes all input before it
 * starts reading.
 */
const MAX_BUFFERED_WITH_READER = 64 * 1024;
const MAX_BUFFERED_WITHOUT_READER = 1024 * 1024;

/** A writable and a readable stream, connected by a codec. */
class CodecStreams {
  readonly readable: ReadableStream;
  readonly writable: WritableStream;
  #output!: ReadableByteStreamController;
  #input!: WritableStreamDefaultController;
  #create: () => Codec;
  #codec: Codec | undefined;
  /** Resumes a write that was paused by backpressure. */
  #resume: (() => void) | undefined;
  #failure: { reason: unknown } | undefined;

  constructor(format: string, compresses: boolean) {
    if (!FORMATS.includes(format)) throw new TypeError(`unknown format ${format}: use gzip, deflate or deflate-raw`);
    this.#create = () => native.codec(format, compresses);
    this.readable = new ReadableStream({
      type: "bytes",
      start: (controller: ReadableByteStreamController) => {
        this.#output = controller;
      },
      pull: () => {
        if (this.#failure !== undefined) throw this.#failure.reason;
        this.#resume?.();
      },
      cancel: (reason: unknown) => {
        this.#stop(reason);
        this.#input.error(reason);
      },
    });
    this.writable = new WritableStream({
      start: (controller: WritableStreamDefaultController) => {
        this.#input = controller;
        // Use the signal, because the sink's `abort` would not run until a paused write completes.
        const { signal } = controller;
        signal.addEventListener("abort", () => {
          this.#stop(signal.reason);
          this.#output.error(signal.reason);
        });
      },
      write: (chunk: unknown) => this.#guarded(() => this.#convert(bytesOf(chunk, "a chunk"), false)),
      close: () => this.#guarded(() => this.#convert(new Uint8Array(), true)),
    });
  }

  #stop(reason: unknown): void {
    this.#failure ??= { reason };
    this.#codec?.free();
    this.#resume?.();
  }

  /** The number of buffered output bytes. */
  get #bufferedBytes(): number {
    return -(this.#output.desiredSize ?? 0);
  }

  async #guarded(work: () => Promise<void>): Promise<void> {
    try {
      await work();
    } catch (error) {
      this.#stop(error);
      // Erroring the stream would discard buffered output. If there is any, the next `pull` throws instead.
      if (this.#bufferedBytes === 0) this.#output.error(error);
      throw error;
    }
  }

  async #convert(chunk: Uint8Array, last: boolean): Promise<void> {
    this.#codec ??= this.#create();
    let rest = chunk;
    let isCopied = false;
    for (;;) {
      if (this.#failure !== undefined) throw this.#failure.reason;
      const { read, output, ended } = this.#codec.step(rest.subarray(0, MAX_STEP_INPUT), last);
      const madeNoProgress = read === 0 && output.length === 0;
      rest = rest.subarray(read);
      if (output.length > 0) this.#output.enqueue(output);
      if (ended && last) {
        this.#codec.free();
        return this.#output.close();
      }
      if (madeNoProgress && last) throw new TypeError("the compressed data is incomplete");
      if (madeNoProgress && rest.length === 0) return;
      if (this.#bufferedBytes <= (this.readable.locked ? MAX_BUFFERED_WITH_READER : MAX_BUFFERED_WITHOUT_READER))
        continue;
      // Copy the input before pausing, because user code may reuse its buffer.
      if (!isCopied) [rest, isCopied] = [rest.slice(), true];
      await new Promise<void>((resolve) => {
        this.#resume = resolve;
      });
    }
  }
}

export class CompressionStream {
  #streams: CodecStreams;
  constructor(format: string) {
    this.#streams = new CodecStreams(`${format}`, true);
  }
  get readable() {
    return this.#streams.readable;
  }
  get writable() {
    return this.#streams.writable;
  }
}

export class DecompressionStream {
  #streams: CodecStreams;
  constructor(format: string) {
    this.#streams = new CodecStreams(`${format}`, false);
  }
  get readable() {
    return this.#streams.readable;
  }
  get writable() {
    return this.#streams.writable;
  }
}
tag(CompressionStream);
tag(DecompressionStream);
