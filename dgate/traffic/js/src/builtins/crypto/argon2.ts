// `argon2` and `argon2Sync` for `node:crypto` (RFC 9106).
import { EMPTY, inputBytes, native, runWithCallback } from "dgate:crypto/native";
import { Buffer } from "dgate:node/buffer";
import { invalidType, nodeError, outOfRange, validateInteger } from "dgate:node/errors";

const ALGORITHMS = ["argon2d", "argon2i", "argon2id"];
const MIN_NONCE_BYTES = 8;
const MAX_TAG_BYTES = 2 ** 20;

export function argon2Sync(algorithm: string, parameters: Record<string, unknown>): Buffer {
  if (!ALGORITHMS.includes(algorithm)) {
    const message = `The argument 'algorithm' must be one of: ${ALGORITHMS.join(", ")}. Received '${algorithm}'`;
    throw nodeError(TypeError, "ERR_INVALID_ARG_VALUE", message);
  }
  if (typeof parameters !== "object" || parameters === null)
    throw invalidType("parameters", "of type object", parameters);
  const { parallelism, tagLength, memory, passes, secret = EMPTY, associatedData = EMPTY } = parameters;
  const message = inputBytes(parameters.message, "parameters.message");
  const nonce = inputBytes(parameters.nonce, "parameters.nonce");
  if (nonce.length < MIN_NONCE_BYTES) throw outOfRange("parameters.nonce.byteLength", ">= 8", nonce.length);
  validateInteger(parallelism, "parameters.parallelism", 1, 2 ** 24 - 1);
  validateInteger(tagLength, "parameters.tagLength", 4, MAX_TAG_BYTES);
  validateInteger(memory, "parameters.memory", 8 * Number(parallelism), 2 ** 32 - 1);
  validateInteger(passes, "parameters.passes", 1, 2 ** 32 - 1);
  const key = native.argon2(algorithm, {
    ...{ message, nonce, parallelism, tagLength, memory, passes },
    secret: inputBytes(secret, "parameters.secret"),
    associatedData: inputBytes(associatedData, "parameters.associatedData"),
  });
  return Buffer.from(key);
}

export function argon2(algorithm: string, parameters: Record<string, unknown>, callback: unknown): void {
  runWithCallback(callback, () => [argon2Sync(algorithm, parameters)]);
}
