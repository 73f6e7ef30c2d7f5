// `node:zlib`: gzip, deflate, brotli and zstd. All work happens in the module's thread.
import { bytesOf } from "dgate:idl";
import { Buffer } from "dgate:node/buffer";
import { invalidType, nodeError, validateFunction, validateInteger } from "dgate:node/errors";
import { Codec, type Direction, type Format, type Options } from "dgate:node/zlib_codec";
import { constants } from "dgate:node/zlib_constants";
import { ZlibStream } from "dgate:node/zlib_stream";

type Done = (error: unknown, result?: unknown) => void;

export { constants };

function inputBytes(input: unknown, name: string): Uint8Array {
  if (typeof input === "string") return Buffer.from(input);
  if (ArrayBuffer.isView(input) || input instanceof ArrayBuffer) return bytesOf(input, name);
  throw invalidType(name, "of type string or an instance of Buffer, TypedArray, DataView, or ArrayBuffer", input);
}

function convertAll(codec: Codec, input: Uint8Array, { maxOutputLength, info }: Options) {
  const limit = maxOutputLength ?? Number.MAX_SAFE_INTEGER;
  validateInteger(limit, "options.maxOutputLength", 1, Number.MAX_SAFE_INTEGER);
  const parts: Uint8Array[] = [];
  let length = 0;
  try {
    for (const part of codec.convert(input, codec.atEnd)) {
      length += part.length;
      if (length > limit) {
        throw nodeError(RangeError, "ERR_BUFFER_TOO_LARGE", `Cannot create a Buffer larger than ${limit} bytes`);
      }
      parts.push(part);
    }
  } finally {
    codec.reset();
  }
  const buffer = Buffer.concat(parts);
  return info ? { buffer, engine: { bytesWritten: codec.bytesWritten } } : buffer;
}

/**
 * Creates the four APIs for a format: the callback function, the synchronous function, the stream factory and the
 * stream class.
 */
function createApis(format: Format, direction: Direction) {
  function sync(input: unknown, options?: Options) {
    return convertAll(new Codec(format, direction, options ?? {}), inputBytes(input, "buffer"), options ?? {});
  }
  function withCallback(input: unknown, ...rest: [Done] | [Options, Done]): void {
    const [options, done] = (typeof rest[0] === "function" ? [{}, rest[0]] : rest) as [Options, Done];
    validateFunction(done, "callback");
    const bytes = inputBytes(input, "buffer");
    try {
      const result = sync(bytes, options);
      queueMicrotask(() => done(null, result));
    } catch (error) {
      queueMicrotask(() => done(error));
    }
  }
  class Stream extends ZlibStream {
    constructor(options?: Options) {
      super(format, direction, options);
    }
  }
  return [withCallback, sync, (options?: Options) => new Stream(options), Stream] as const;
}

export const [gzip, gzipSync, createGzip, Gzip] = createApis("gzip", "compress");
export const [gunzip, gunzipSync, createGunzip, Gunzip] = createApis("gzip", "decompress");
export const [deflate, deflateSync, createDeflate, Deflate] = createApis("deflate", "compress");
export const [inflate, inflateSync, createInflate, Inflate] = createApis("deflate", "decompress");
export const [deflateRaw, deflateRawSync, createDeflateRaw, DeflateRaw] = createApis("deflate-raw", "compress");
export const [inflateRaw, inflateRawSync, createInflateRaw, InflateRaw] = createApis("deflate-raw", "decompress");
export const [unzip, unzipSync, createUnzip, Unzip] = createApis("unzip", "decompress");
export const [brotliCompress, brotliCompressSync, createBrotliCompress, BrotliCompress] = createApis(
  "brotli",
  "compress",
);
export const [brotliDecompress, brotliDecompressSync, createBrotliDecompress, BrotliDecompress] = createApis(
  "brotli",
  "decompress",
);
export const [zstdCompress, zstdCompressSync, createZstdCompress, ZstdCompress] = createApis("zstd", "compress");
export const [zstdDecompress, zstdDecompressSync, createZstdDecompress, ZstdDecompress] = createApis(
  "zstd",
  "decompress",
);

let crcTable: Int32Array | undefined;

function crcOfByte(byte: number): number {
  let crc = byte;
  for (let bit = 0; bit < 8; bit++) crc = crc & 1 ? 0xedb88320 ^ (crc >>> 1) : crc >>> 1;
  return crc;
}

/** Computes a CRC-32 checksum, starting from `value`. */
export function crc32(data: unknown, value = 0): number {
  validateInteger(value, "value", 0, 2 ** 32 - 1);
  crcTable ??= Int32Array.from({ length: 256 }, (_, byte) => crcOfByte(byte));
  let crc = ~value;
  for (const byte of inputBytes(data, "data")) crc = (crcTable[(crc ^ byte) & 0xff] as number) ^ (crc >>> 8);
  return ~crc >>> 0;
}

// Older packages read the constants from the module itself.
// biome-ignore format: one line for each conversion
export default {
  ...constants, constants, crc32,
  gzip, gzipSync, createGzip, Gzip,
  gunzip, gunzipSync, createGunzip, Gunzip,
  deflate, deflateSync, createDeflate, Deflate,
  inflate, inflateSync, createInflate, Inflate,
  deflateRaw, deflateRawSync, createDeflateRaw, DeflateRaw,
  inflateRaw, inflateRawSync, createInflateRaw, InflateRaw,
  unzip, unzipSync, createUnzip, Unzip,
  brotliCompress, brotliCompressSync, createBrotliCompress, BrotliCompress,
  brotliDecompress, brotliDecompressSync, createBrotliDecompress, BrotliDecompress,
  zstdCompress, zstdCompressSync, createZstdCompress, ZstdCompress,
  zstdDecompress, zstdDecompressSync, createZstdDecompress, ZstdDecompress,
};
