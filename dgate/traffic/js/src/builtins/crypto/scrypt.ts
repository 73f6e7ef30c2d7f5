// `scrypt` and `scryptSync` for `node:crypto` (RFC 7914).
import { inputBytes, native, runWithCallback } from "dgate:crypto/native";
import { Buffer } from "dgate:node/buffer";
import { nodeError, validateInteger } from "dgate:node/errors";

type Options = Record<string, number | undefined>;

/** Upper bound for N × r × p, because a call cannot be interrupted. */
const MAX_WORK = 2 ** 20;
const MAX_KEY_BYTES = 2 ** 20;
const DEFAULT_MAX_MEMORY = 32 * 2 ** 20;

const invalid = (reason: string) =>
  nodeError(RangeError, "ERR_CRYPTO_INVALID_SCRYPT_PARAMS", `Invalid scrypt params: ${reason}`);

/** Reads an option that has a short and a long name. A value of 0 selects the default. */
function option(options: Options, name: string, longName: string, fallback: number): number {
  if (options[name] !== undefined && options[longName] !== undefined)
    throw nodeError(
      Error,
      "ERR_CRYPTO_SCRYPT_INVALID_PARAMETER",
      `Invalid scrypt parameter: set ${name} or ${longName}`,
    );
  const usedName = options[name] === undefined ? longName : name;
  if (options[usedName] !== undefined) validateInteger(options[usedName], usedName, 0, 2 ** 32 - 1);
  return options[usedName] || fallback;
}

/** Checks the arguments, and returns the function that derives the key. */
function prepare(password: unknown, salt: unknown, keylen: number, options: Options = {}): () => Buffer {
  const secret = inputBytes(password, "password");
  const saltBytes = inputBytes(salt, "salt");
  validateInteger(keylen, "keylen", 0, MAX_KEY_BYTES);
  const N = option(options, "N", "cost", 16384);
  const r = option(options, "r", "blockSize", 8);
  const p = option(options, "p", "parallelization", 1);
  if (options.maxmem !== undefined) validateInteger(options.maxmem, "maxmem", 0, Number.MAX_SAFE_INTEGER);
  const maxmem = options.maxmem || DEFAULT_MAX_MEMORY;
  if (N < 2 || (N & (N - 1)) !== 0) throw invalid("N must be a power of 2 above 1");
  if (N >= 2 ** (16 * r)) throw invalid("N must be below 2 ** (16 * r)");
  const memory = 128 * r * (N + p + 2);
  if (memory > maxmem) throw invalid(`memory limit exceeded: set maxmem to at least ${memory}`);
  if (N * r * p > MAX_WORK) throw invalid(`N * r * p must be at most ${MAX_WORK}`);
  return () => (keylen === 0 ? Buffer.alloc(0) : Buffer.from(native.scrypt(secret, saltBytes, N, r, p, keylen)));
}

export function scryptSync(password: unknown, salt: unknown, keylen: number, options?: Options): Buffer {
  const derive = prepare(password, salt, keylen, options ?? undefined);
  return derive();
}

export function scrypt(password: unknown, salt: unknown, keylen: number, options: unknown, callback?: unknown): void {
  const hasOptions = callback !== undefined || typeof options !== "function";
  const derive = prepare(password, salt, keylen, hasOptions ? ((options as Options) ?? undefined) : undefined);
  runWithCallback(hasOptions ? callback : options, () => [derive()]);
}
