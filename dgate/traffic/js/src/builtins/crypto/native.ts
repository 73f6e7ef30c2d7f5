// Declares the native functions behind `node:crypto`, and converts their arguments, results and errors.
import { natives } from "dgate:idl";
import { Buffer, isArrayBuffer } from "dgate:node/buffer";
import { findEncoding } from "dgate:node/codec";
import { invalidType, nodeError, validateFunction, validateString } from "dgate:node/errors";

/** A parsed key. */
export type KeyMaterial = { readonly brand: "key" };
/** A streaming encryption or decryption in progress. */
export type CipherHandle = { readonly brand: "cipher" };

export interface Hasher {
  update(data: string | Uint8Array): void;
  digest(): Uint8Array;
  copy(): Hasher;
}

/** Algorithms are identified by their Web Crypto names. `key.rs` describes `parameter`, `hash` and `option`. */
export const native = natives<{
  startHash(name: string, ...key: Uint8Array[]): Hasher | undefined;
  randomBytes(count: number): Uint8Array;
  randomUUID(): string;
  timingSafeEqual(a: Uint8Array, b: Uint8Array): boolean;
  importKey(algorithm: string, parameter: number, format: string, data: Uint8Array | JsonWebKey): KeyMaterial;
  exportKey(key: KeyMaterial, format: "jwk"): JsonWebKey;
  exportKey(key: KeyMaterial, format: "spki" | "pkcs8"): ArrayBuffer;
  generateKey(algorithm: string, parameter: number, bits: number): [KeyMaterial, KeyMaterial];
  describe(key: KeyMaterial): [type: "public" | "private"];
  sign(key: KeyMaterial, data: Uint8Array, option: number): ArrayBuffer;
  verify(key: KeyMaterial, signature: Uint8Array, data: Uint8Array, option: number): boolean;
  encrypt(key: KeyMaterial, text: Uint8Array, iv: Uint8Array, label: Uint8Array, bits: number): ArrayBuffer;
  decrypt(key: KeyMaterial, text: Uint8Array, iv: Uint8Array, label: Uint8Array, bits: number): ArrayBuffer;
  hkdf(key: KeyMaterial, hash: number, salt: Uint8Array, info: Uint8Array, length: number): ArrayBuffer;
  pbkdf2(key: KeyMaterial, hash: number, salt: Uint8Array, iterations: number, length: number): ArrayBuffer;
  argon2(algorithm: string, parameters: object): ArrayBuffer;
  scrypt(password: Uint8Array, salt: Uint8Array, N: number, r: number, p: number, length: number): ArrayBuffer;
  startCipher(key: KeyMaterial, encrypt: boolean, iv: Uint8Array): CipherHandle;
  authenticate(cipher: CipherHandle, data: Uint8Array): void;
  updateCipher(cipher: CipherHandle, text: Uint8Array, padded: boolean): ArrayBuffer;
  finishCipher(cipher: CipherHandle, padded: boolean, tag: Uint8Array): ArrayBuffer;
}>("dgate:crypto/native");

export const EMPTY = new Uint8Array(0);

/** The hashes supported for signatures and key derivation, in the order of `Hash` in `algorithm.rs`. */
export const HASHES = ["sha1", "sha256", "sha384", "sha512"];

/** Returns the bytes of a buffer or view without copying them. */
export function viewOf(data: unknown, name: string, messagePrefix = ""): Uint8Array {
  if (ArrayBuffer.isView(data)) return new Uint8Array(data.buffer, data.byteOffset, data.byteLength);
  if (isArrayBuffer(data)) return new Uint8Array(data);
  throw invalidType(name, `${messagePrefix}an instance of ArrayBuffer, Buffer, TypedArray, or DataView`, data);
}

/** Converts a string, buffer or view to bytes. As in Node, an unknown encoding falls back to UTF-8. */
export function inputBytes(data: unknown, name: string, encoding?: unknown): Uint8Array {
  if (typeof data !== "string") return viewOf(data, name, "of type string or ");
  return Buffer.from(data, findEncoding(encoding) ?? "utf8");
}

/** Returns a string if `encoding` is valid, and a `Buffer` otherwise. */
export function encodeOutput(bytes: ArrayBuffer | Uint8Array, encoding?: unknown): Buffer | string {
  const buffer = bytes instanceof ArrayBuffer ? Buffer.from(bytes) : Buffer.from(bytes);
  const known = findEncoding(encoding);
  return known ? buffer.toString(known) : buffer;
}

/** Normalizes a hash name: `RSA-SHA256`, `SHA-256` and `sha256WithRSAEncryption` all become `sha256`. */
export function hashName(name: unknown, argument: string): string {
  validateString(name, argument);
  const short = name.toLowerCase().replace(/^rsa-|withrsaencryption$/g, "");
  return short.replace(/^sha-/, "sha").replace("/", "-");
}

/** The index of a hash in `HASHES`. */
export function hashIndex(name: unknown, argument: string): number {
  const index = HASHES.indexOf(hashName(name, argument));
  if (index >= 0) return index;
  throw nodeError(TypeError, "ERR_CRYPTO_INVALID_DIGEST", `Invalid digest: ${name}. Use ${HASHES.join(", ")}`);
}

/** Runs a native function and converts a `DOMException` into an error with a Node error code. */
export function withErrorCode<T>(code: string, run: () => T, message?: string): T {
  try {
    return run();
  } catch (error) {
    throw error instanceof DOMException ? nodeError(Error, code, message ?? error.message) : error;
  }
}

/** Calls `run` now, and passes its result or error to a Node-style callback in a microtask. */
export function runWithCallback(callback: unknown, run: () => unknown[]): void {
  validateFunction(callback, "callback");
  let results: unknown[];
  try {
    results = [null, ...run()];
  } catch (error) {
    // Node throws synchronously for invalid arguments.
    if (error instanceof TypeError || error instanceof RangeError) throw error;
    results = [error];
  }
  queueMicrotask(() => (callback as (...results: unknown[]) => void)(...results));
}
