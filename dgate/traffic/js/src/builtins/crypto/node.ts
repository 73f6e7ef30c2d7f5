// The `node:crypto` module. Implements random values and re-exports the other files in this folder.
import { argon2, argon2Sync } from "dgate:crypto/argon2";
import * as ciphers from "dgate:crypto/cipher";
import * as hashes from "dgate:crypto/hash";
import {
  createPrivateKey,
  createPublicKey,
  createSecretKey,
  generateKeyPair,
  generateKeyPairSync,
  getCurves,
  KeyObject,
} from "dgate:crypto/keys";
import { native, runWithCallback, viewOf } from "dgate:crypto/native";
import { scrypt, scryptSync } from "dgate:crypto/scrypt";
import * as signatures from "dgate:crypto/sign";
import { load } from "dgate:idl";
import { Buffer, kMaxLength } from "dgate:node/buffer";
import { nodeError, validateInteger, validateNumber } from "dgate:node/errors";
import { crypto } from "dgate:webcrypto";

export const { Cipheriv, Decipheriv, createCipheriv, createDecipheriv, getCiphers } = ciphers;
export const { Hash, Hmac, createHash, createHmac, getHashes, hash, hkdf, hkdfSync, pbkdf2, pbkdf2Sync } = hashes;
export const { Sign, Verify, constants, createSign, createVerify, privateDecrypt, publicEncrypt, sign, verify } =
  signatures;
export {
  argon2,
  argon2Sync,
  createPrivateKey,
  createPublicKey,
  createSecretKey,
  generateKeyPair,
  generateKeyPairSync,
  getCurves,
  KeyObject,
  scrypt,
  scryptSync,
};

export const webcrypto: Crypto = crypto;
export const { subtle } = webcrypto;
export const { randomUUID } = native;
export const getRandomValues = <T extends ArrayBufferView>(array: T): T => webcrypto.getRandomValues(array);
export const getFips = () => 0;

/** The number of random bytes per native call. */
const RANDOM_CHUNK_BYTES = 65536;

export function randomFillSync<T>(buffer: T, offset = 0, size?: number): T {
  const bytes = viewOf(buffer, "buf");
  const unit = (buffer as Uint8Array).BYTES_PER_ELEMENT ?? 1;
  validateInteger(offset, "offset", 0, bytes.length / unit);
  const available = bytes.length / unit - offset;
  const count = size ?? available;
  validateInteger(count, "size", 0, available);
  const end = (offset + count) * unit;
  for (let at = offset * unit; at < end; at += RANDOM_CHUNK_BYTES)
    bytes.set(native.randomBytes(Math.min(RANDOM_CHUNK_BYTES, end - at)), at);
  return buffer;
}

export function randomFill(buffer: unknown, ...rest: unknown[]): void {
  runWithCallback(rest.pop(), () => [randomFillSync(buffer, ...(rest as number[]))]);
}

export function randomBytes(size: number, callback?: unknown): Buffer | undefined {
  validateNumber(size, "size");
  validateInteger(Math.floor(size), "size", 0, kMaxLength);
  const run = () => randomFillSync(Buffer.alloc(Math.floor(size)));
  if (callback === undefined) return run();
  runWithCallback(callback, () => [run()]);
}

export function randomInt(...args: unknown[]): number | undefined {
  const callback = typeof args[1] === "function" ? args.pop() : args[2];
  const run = () => load<{ randomInt(min: unknown, max: unknown): number }>("dgate/crypto").randomInt(args[0], args[1]);
  if (callback === undefined) return run();
  runWithCallback(callback, () => [run()]);
}

export function timingSafeEqual(a: unknown, b: unknown): boolean {
  const first = viewOf(a, "buf1");
  const second = viewOf(b, "buf2");
  if (first.length === second.length) return native.timingSafeEqual(first, second);
  throw nodeError(RangeError, "ERR_CRYPTO_TIMING_SAFE_EQUAL_LENGTH", "Input buffers must have the same byte length");
}

export default {
  ...ciphers,
  ...hashes,
  ...signatures,
  argon2,
  argon2Sync,
  createPrivateKey,
  createPublicKey,
  createSecretKey,
  generateKeyPair,
  generateKeyPairSync,
  getCurves,
  getFips,
  getRandomValues,
  KeyObject,
  randomBytes,
  randomFill,
  randomFillSync,
  randomInt,
  randomUUID,
  scrypt,
  scryptSync,
  subtle,
  timingSafeEqual,
  webcrypto,
};
