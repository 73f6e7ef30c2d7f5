// Hashes, HMACs and key derivation (PBKDF2 and HKDF) for `node:crypto`.
import { secretKeyBytes } from "dgate:crypto/keys";
import {
  EMPTY,
  encodeOutput,
  HASHES,
  type Hasher,
  hashIndex,
  hashName,
  inputBytes,
  native,
  runWithCallback,
  withErrorCode,
} from "dgate:crypto/native";
import { Buffer } from "dgate:node/buffer";
import { nodeError, validateInteger } from "dgate:node/errors";

const HMAC_HASHES = ["md5", "sha224", ...HASHES].sort();

export const getHashes = () => [...HMAC_HASHES, "sha512-256", "sha3-256", "sha3-384", "sha3-512"].sort();

class Digest {
  #hasher: Hasher | undefined;

  constructor(hasher: Hasher) {
    this.#hasher = hasher;
  }

  protected get finished(): boolean {
    return !this.#hasher;
  }

  protected state(): Hasher {
    if (!this.#hasher) throw nodeError(Error, "ERR_CRYPTO_HASH_FINALIZED", "Digest already called");
    return this.#hasher;
  }

  update(data: unknown, encoding?: string): this {
    this.state().update(typeof data === "string" && !encoding ? data : inputBytes(data, "data", encoding));
    return this;
  }

  digest(encoding?: string): Buffer | string {
    const bytes = this.state().digest();
    this.#hasher = undefined;
    return encodeOutput(bytes, encoding);
  }
}

export class Hash extends Digest {
  constructor(algorithm: string | Hash) {
    const hasher =
      algorithm instanceof Hash ? algorithm.state().copy() : native.startHash(hashName(algorithm, "algorithm"));
    if (!hasher) throw new Error(`Digest method not supported: ${algorithm}. Use ${getHashes().join(", ")}`);
    super(hasher);
  }

  copy(): Hash {
    return new Hash(this);
  }
}

export class Hmac extends Digest {
  constructor(algorithm: string, key: unknown, options?: { encoding?: string }) {
    const hasher = native.startHash(hashName(algorithm, "hmac"), secretKeyBytes(key, options?.encoding));
    if (!hasher)
      throw nodeError(
        TypeError,
        "ERR_CRYPTO_INVALID_DIGEST",
        `Invalid digest: ${algorithm}. Use ${HMAC_HASHES.join(", ")}`,
      );
    super(hasher);
  }

  override digest(encoding?: string): Buffer | string {
    return this.finished ? encodeOutput(EMPTY, encoding) : super.digest(encoding);
  }
}

export const createHash = (algorithm: string) => new Hash(algorithm);
export const createHmac = (algorithm: string, key: unknown, options?: { encoding?: string }) =>
  new Hmac(algorithm, key, options);
export const hash = (algorithm: string, data: unknown, encoding = "hex") =>
  new Hash(algorithm).update(data).digest(encoding);

const MAX_INT32 = 2 ** 31 - 1;

function derive(secret: Uint8Array, run: (key: ReturnType<typeof native.importKey>) => ArrayBuffer): ArrayBuffer {
  return withErrorCode("ERR_CRYPTO_OPERATION_FAILED", () => run(native.importKey("HKDF", 0, "raw", secret)));
}

export function pbkdf2Sync(
  password: unknown,
  salt: unknown,
  iterations: number,
  keylen: number,
  digest: string,
): Buffer {
  const index = hashIndex(digest, "digest");
  const saltBytes = inputBytes(salt, "salt");
  validateInteger(iterations, "iterations", 1, MAX_INT32);
  validateInteger(keylen, "keylen", 0, MAX_INT32);
  return Buffer.from(
    derive(inputBytes(password, "password"), (key) => native.pbkdf2(key, index, saltBytes, iterations, keylen)),
  );
}

export function pbkdf2(
  password: unknown,
  salt: unknown,
  iterations: number,
  keylen: number,
  digest: string,
  callback: unknown,
): void {
  runWithCallback(callback, () => [pbkdf2Sync(password, salt, iterations, keylen, digest)]);
}

/** Returns an `ArrayBuffer`, as in Node. */
export function hkdfSync(digest: string, ikm: unknown, salt: unknown, info: unknown, keylen: number): ArrayBuffer {
  const index = hashIndex(digest, "digest");
  validateInteger(keylen, "length", 0, MAX_INT32);
  return derive(secretKeyBytes(ikm), (key) =>
    native.hkdf(key, index, inputBytes(salt, "salt"), inputBytes(info, "info"), keylen),
  );
}

export function hkdf(
  digest: string,
  ikm: unknown,
  salt: unknown,
  info: unknown,
  keylen: number,
  callback: unknown,
): void {
  runWithCallback(callback, () => [hkdfSync(digest, ikm, salt, info, keylen)]);
}
