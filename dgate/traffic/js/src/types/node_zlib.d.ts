// Types for `node:zlib` and `node:os`. The `node:` prefix is optional.

declare module "node:zlib" {
  import type { Transform } from "node:stream";

  type Input = string | ArrayBuffer | ArrayBufferView;
  type Done = (error: Error | null, result: Buffer) => void;

  export interface ZlibOptions {
    /** The compression level for gzip and deflate, from 0 to 9. */
    level?: number;
    /**
     * Sets the brotli or zstd level through `BROTLI_PARAM_QUALITY` or `ZSTD_c_compressionLevel`. The level is capped
     * at 5.
     */
    params?: Record<number, number>;
    flush?: number;
    /** Set this to `Z_SYNC_FLUSH` to accept truncated input. */
    finishFlush?: number;
    /** The maximum output size. Larger output causes a `RangeError`. Does not apply to streams. */
    maxOutputLength?: number;
  }
  export interface Zlib extends Transform {
    readonly bytesWritten: number;
    flush(done?: () => void): void;
    flush(kind: number, done?: () => void): void;
    reset(): void;
    close(done?: () => void): void;
  }
  interface WithCallback {
    (input: Input, done: Done): void;
    // `promisify` takes the last signature.
    (...args: [input: Input, ...options: ZlibOptions[], done: Done]): void;
  }
  type Sync = (input: Input, options?: ZlibOptions) => Buffer;
  type Create = (options?: ZlibOptions) => Zlib;

  export const gzip: WithCallback, gzipSync: Sync, createGzip: Create;
  export const gunzip: WithCallback, gunzipSync: Sync, createGunzip: Create;
  export const deflate: WithCallback, deflateSync: Sync, createDeflate: Create;
  export const inflate: WithCallback, inflateSync: Sync, createInflate: Create;
  export const deflateRaw: WithCallback, deflateRawSync: Sync, createDeflateRaw: Create;
  export const inflateRaw: WithCallback, inflateRawSync: Sync, createInflateRaw: Create;
  export const unzip: WithCallback, unzipSync: Sync, createUnzip: Create;
  export const brotliCompress: WithCallback, brotliCompressSync: Sync, createBrotliCompress: Create;
  export const brotliDecompress: WithCallback, brotliDecompressSync: Sync, createBrotliDecompress: Create;
  export const zstdCompress: WithCallback, zstdCompressSync: Sync, createZstdCompress: Create;
  export const zstdDecompress: WithCallback, zstdDecompressSync: Sync, createZstdDecompress: Create;
  export function crc32(data: string | ArrayBufferView, value?: number): number;
  export const constants: Readonly<Record<`${"Z" | "BROTLI" | "ZSTD"}_${string}`, number>>;
}

/** Operating system information. DGate returns the same fixed values on every machine. */
declare module "node:os" {
  export const EOL: string;
  export function arch(): string;
  export function endianness(): string;
  export function homedir(): string;
  export function hostname(): string;
  export function machine(): string;
  export function platform(): string;
  export function release(): string;
  export function tmpdir(): string;
  export function type(): string;
  export function version(): string;
  export function availableParallelism(): number;
  export function freemem(): number;
  export function totalmem(): number;
  export function uptime(): number;
  export function cpus(): never[];
  export function loadavg(): number[];
  export function networkInterfaces(): Record<string, undefined>;
}

declare module "os" {
  import same = require("node:os");
  export = same;
}
declare module "zlib" {
  import same = require("node:zlib");
  export = same;
}
