// The codec shared by the `node:zlib` functions and streams. Adapts the native codecs to Node's options and error
// codes.
import { natives } from "dgate:idl";
import { Buffer } from "dgate:node/buffer";
import { nodeError, validateInteger } from "dgate:node/errors";
import { constants } from "dgate:node/zlib_constants";

/** `unzip` detects whether the input is gzip or deflate. */
export type Format = "gzip" | "deflate" | "deflate-raw" | "brotli" | "zstd" | "unzip";
export type Direction = "compress" | "decompress";

/** What to do after a chunk: wait for more input, flush the pending output, or end the stream. */
export type Action = "write" | "flush" | "finish";

export interface Options {
  level?: number;
  params?: Record<number, number>;
  flush?: number;
  finishFlush?: number;
  maxOutputLength?: number;
  dictionary?: unknown;
  info?: boolean;
}

interface NativeCodec {
  step(action: Action, input: Uint8Array): { read: number; output: Uint8Array<ArrayBuffer>; isComplete: boolean };
  free(): void;
}

const native = natives<{
  encoder(format: Format, level: number): NativeCodec;
  decoder(format: Format, firstByte: number): NativeCodec;
}>("dgate:node/zlib_codec");

/** Maximum input per native call. */
const MAX_STEP_INPUT = 32 * 1024;
const GZIP_FIRST_BYTE = 0x1f;
const DEFAULT_DEFLATE_LEVEL = 6;

export const NO_BYTES = new Uint8Array();

const zlibError = (code: "Z_DATA_ERROR" | "Z_BUF_ERROR", message: string) =>
  Object.assign(nodeError(Error, code, message), { errno: constants[code] });
const incomplete = () => zlibError("Z_BUF_ERROR", "unexpected end of file");

function levelOf(format: Format, { level = -1, params = {} }: Options): number {
  if (format === "brotli") return params[constants.BROTLI_PARAM_QUALITY] ?? constants.BROTLI_DEFAULT_QUALITY;
  if (format === "zstd") return params[constants.ZSTD_c_compressionLevel] ?? constants.ZSTD_CLEVEL_DEFAULT;
  validateInteger(level, "options.level", constants.Z_MIN_LEVEL, constants.Z_MAX_LEVEL);
  return level === constants.Z_DEFAULT_LEVEL ? DEFAULT_DEFLATE_LEVEL : level;
}

export class Codec {
  /** The number of input bytes consumed. The name follows Node. */
  bytesWritten = 0;
  /** The actions to take after each chunk and at the end of the input. */
  readonly afterChunk: Action;
  readonly atEnd: Action;
  #format: Format;
  /** `undefined` for a decoder. */
  readonly #level: number | undefined;
  #native: NativeCodec | undefined;
  #hasEnded = false;

  constructor(format: Format, direction: Direction, options: Options) {
    if (options.dictionary !== undefined) {
      throw nodeError(
        TypeError,
        "ERR_INVALID_ARG_VALUE",
        "The option dictionary of node:zlib is not supported by DGate",
      );
    }
    this.#format = format;
    this.#level = direction === "compress" ? levelOf(format, options) : undefined;
    this.afterChunk = this.actionOf(options.flush ?? constants.Z_NO_FLUSH);
    this.atEnd = options.finishFlush === undefined ? "finish" : this.actionOf(options.finishFlush);
  }

  get decompresses(): boolean {
    return this.#level === undefined;
  }

  /** Maps a flush constant such as `Z_SYNC_FLUSH` to an action. */
  actionOf(flush: number): Action {
    if (flush === constants.Z_NO_FLUSH) return "write";
    const isDeflate = this.#format !== "brotli" && this.#format !== "zstd";
    return flush === (isDeflate ? constants.Z_FINISH : constants.BROTLI_OPERATION_FINISH) ? "finish" : "flush";
  }

  /** Yields a chunk's output incrementally, because a few bytes may decompress to gigabytes. */
  convert(chunk: Uint8Array, action: Action): Generator<Uint8Array> {
    return this.#level === undefined ? this.#decompress(chunk, action) : this.#compress(chunk, action, this.#level);
  }

  /** Frees the native codec. Further input starts a new stream. */
  reset(): void {
    this.#native?.free();
    this.#native = undefined;
    this.#hasEnded = false;
  }

  *#compress(chunk: Uint8Array, action: Action, level: number): Generator<Uint8Array> {
    if (this.#hasEnded) return;
    this.#native ??= native.encoder(this.#format, level);
    const codec = this.#native;
    for (let rest = chunk; rest.length > 0;) rest = rest.subarray((yield* this.#step(codec, "write", rest)).read);
    if (action === "write") return;
    while (!(yield* this.#step(codec, action, NO_BYTES)).isComplete);
    this.#hasEnded = action === "finish";
  }

  *#decompress(chunk: Uint8Array, action: Action): Generator<Uint8Array> {
    try {
      yield* this.#read(chunk);
    } catch (error) {
      throw error instanceof TypeError ? zlibError("Z_DATA_ERROR", error.message) : error;
    }
    if (action !== "finish" || this.#hasEnded) return;
    try {
      this.#hasEnded = this.#native !== undefined && (yield* this.#step(this.#native, action, NO_BYTES)).isComplete;
    } catch (error) {
      if (!(error instanceof TypeError)) throw error;
    }
    if (!this.#hasEnded) throw incomplete();
  }

  *#read(chunk: Uint8Array): Generator<Uint8Array> {
    for (let rest = chunk; rest.length > 0;) {
      const first = rest[0] as number;
      if (this.#hasEnded) {
        // gzip and zstd allow concatenated members, and Node ignores trailing zeros. For other formats, it ignores all
        // trailing data.
        const hasMembers = this.#format === "gzip" || this.#format === "zstd";
        if (!hasMembers || first === 0) return;
        this.reset();
      }
      if (this.#format === "unzip") this.#format = first === GZIP_FIRST_BYTE ? "gzip" : "deflate";
      this.#native ??= native.decoder(this.#format, first);
      const codec = this.#native;
      const { read, isComplete } = yield* this.#step(codec, "write", rest);
      this.#hasEnded = isComplete;
      rest = rest.subarray(read);
      if (rest.length === 0 && !isComplete) while (!(yield* this.#step(codec, "flush", NO_BYTES)).isComplete);
    }
  }

  *#step(codec: NativeCodec, action: Action, input: Uint8Array) {
    const result = codec.step(action, input.subarray(0, MAX_STEP_INPUT));
    this.bytesWritten += result.read;
    if (result.output.length > 0) yield Buffer.from(result.output.buffer) as Uint8Array;
    return result;
  }
}
