// Signatures and RSA encryption for `node:crypto`.
import { type AsymmetricKey, toAsymmetricKey } from "dgate:crypto/keys";
import {
  EMPTY,
  encodeOutput,
  hashIndex,
  inputBytes,
  type KeyMaterial,
  native,
  runWithCallback,
  withErrorCode,
} from "dgate:crypto/native";
import { invalidKey, rsaDetails, signatureFromDer, signatureToDer } from "dgate:crypto/pem";
import { Buffer } from "dgate:node/buffer";
import { invalidValue, nodeError, validateInteger } from "dgate:node/errors";

export const constants = Object.freeze({
  RSA_PKCS1_PADDING: 1,
  RSA_NO_PADDING: 3,
  RSA_PKCS1_OAEP_PADDING: 4,
  RSA_PKCS1_PSS_PADDING: 6,
  RSA_PSS_SALTLEN_DIGEST: -1,
  RSA_PSS_SALTLEN_MAX_SIGN: -2,
  RSA_PSS_SALTLEN_AUTO: -2,
});

/** The sizes of `HASHES` in bytes. */
const HASH_SIZES = [20, 32, 48, 64];
const FAILED = "ERR_CRYPTO_OPERATION_FAILED";

/** Options that callers can pass alongside the key, as in `{ key, padding }`. */
interface Options {
  padding?: number;
  saltLength?: number;
  dsaEncoding?: string;
  oaepHash?: string;
  oaepLabel?: unknown;
}

interface Scheme {
  material: KeyMaterial;
  /**
   * Candidates for the native `option` argument (the ECDSA hash or RSA-PSS salt length). Signing uses the first, and
   * verification tries all of them.
   */
  options: number[];
  /** The size of a coordinate, if the signature is in DER. */
  derCoordinateSize?: number;
}

function rsaScheme(key: AsymmetricKey, hash: number, keyOptions: Options): Scheme {
  const { padding = constants.RSA_PKCS1_PADDING, saltLength = constants.RSA_PSS_SALTLEN_AUTO } = keyOptions;
  if (padding === constants.RSA_PKCS1_PADDING) return { material: key.material(key.kind.name, hash), options: [0] };
  if (padding !== constants.RSA_PKCS1_PSS_PADDING) throw invalidValue("options.padding", padding);
  validateInteger(saltLength, "options.saltLength", -2, 0xffff);
  const material = key.material("RSA-PSS", hash);
  if (saltLength >= 0) return { material, options: [saltLength] };
  if (saltLength === constants.RSA_PSS_SALTLEN_DIGEST) return { material, options: [HASH_SIZES[hash]] };
  const maxSaltLength = Math.ceil((rsaDetails(key).modulusLength - 1) / 8) - HASH_SIZES[hash] - 2;
  return { material, options: [maxSaltLength, ...HASH_SIZES, 0] };
}

function resolveScheme(algorithm: unknown, key: AsymmetricKey, keyOptions: Options): Scheme {
  const { type, curve } = key.kind;
  if (type === "x25519") throw invalidKey("X25519 keys do not support signatures");
  if (type === "ed25519") {
    if (algorithm !== null && algorithm !== undefined) {
      throw nodeError(
        Error,
        "ERR_CRYPTO_UNSUPPORTED_OPERATION",
        "Ed25519 takes no hash: call sign or verify with null",
      );
    }
    return { material: key.material(), options: [0] };
  }
  const hash = hashIndex(algorithm ?? "sha256", "algorithm");
  if (!curve) return rsaScheme(key, hash, keyOptions);
  const { dsaEncoding = "der" } = keyOptions;
  if (dsaEncoding !== "der" && dsaEncoding !== "ieee-p1363") throw invalidValue("options.dsaEncoding", dsaEncoding);
  return {
    material: key.material(),
    options: [hash],
    derCoordinateSize: dsaEncoding === "der" ? curve.size : undefined,
  };
}

function signMessage(algorithm: unknown, data: Uint8Array, key: unknown): Uint8Array {
  const { material, options, derCoordinateSize } = resolveScheme(
    algorithm,
    toAsymmetricKey(key, "private"),
    key as Options,
  );
  const signature = new Uint8Array(withErrorCode(FAILED, () => native.sign(material, data, options[0])));
  return derCoordinateSize ? signatureToDer(signature) : signature;
}

function verifyMessage(algorithm: unknown, data: Uint8Array, key: unknown, signature: Uint8Array): boolean {
  const { material, options, derCoordinateSize } = resolveScheme(
    algorithm,
    toAsymmetricKey(key, "public"),
    key as Options,
  );
  const rawSignature = derCoordinateSize ? signatureFromDer(signature, derCoordinateSize) : signature;
  return withErrorCode(FAILED, () => options.some((option) => native.verify(material, rawSignature, data, option)));
}

/** Buffers the input, because the native functions take a complete message. */
class Message {
  protected readonly algorithm: string;
  #parts: Uint8Array[] | undefined = [];

  constructor(algorithm: string) {
    hashIndex(algorithm, "algorithm");
    this.algorithm = algorithm;
  }

  #activeParts(): Uint8Array[] {
    if (!this.#parts)
      throw nodeError(Error, "ERR_CRYPTO_INVALID_STATE", "Not initialised: sign or verify was already called");
    return this.#parts;
  }

  update(data: unknown, encoding?: string): this {
    this.#activeParts().push(new Uint8Array(inputBytes(data, "data", encoding)));
    return this;
  }

  // In Node these objects are streams, so callers often pass data with `write` and `end`.
  write(data: unknown, encoding?: string): boolean {
    this.update(data, encoding);
    return true;
  }

  end(data?: unknown, encoding?: string): this {
    return data === undefined || data === null ? this : this.update(data, encoding);
  }

  protected take(): Uint8Array {
    const data = Buffer.concat(this.#activeParts());
    this.#parts = undefined;
    return data;
  }
}

export class Sign extends Message {
  sign(key: unknown, encoding?: string): Buffer | string {
    return encodeOutput(signMessage(this.algorithm, this.take(), key), encoding);
  }
}

export class Verify extends Message {
  verify(key: unknown, signature: unknown, encoding?: string): boolean {
    return verifyMessage(this.algorithm, this.take(), key, inputBytes(signature, "signature", encoding));
  }
}

export const createSign = (algorithm: string) => new Sign(algorithm);
export const createVerify = (algorithm: string) => new Verify(algorithm);

export function sign(algorithm: unknown, data: unknown, key: unknown, callback?: unknown): Buffer | undefined {
  const run = () => Buffer.from(signMessage(algorithm, inputBytes(data, "data"), key));
  if (callback === undefined) return run();
  runWithCallback(callback, () => [run()]);
}

export function verify(
  algorithm: unknown,
  data: unknown,
  key: unknown,
  signature: unknown,
  callback?: unknown,
): boolean | undefined {
  const run = () => verifyMessage(algorithm, inputBytes(data, "data"), key, inputBytes(signature, "signature"));
  if (callback === undefined) return run();
  runWithCallback(callback, () => [run()]);
}

function oaep(direction: "encrypt" | "decrypt", keyOptions: unknown, data: unknown): Buffer {
  const key = toAsymmetricKey(keyOptions, direction === "encrypt" ? "public" : "private");
  const { padding = constants.RSA_PKCS1_OAEP_PADDING, oaepHash = "sha1", oaepLabel = EMPTY } = keyOptions as Options;
  if (padding !== constants.RSA_PKCS1_OAEP_PADDING)
    throw invalidValue("key.padding", padding, "must be RSA_PKCS1_OAEP_PADDING");
  const material = key.material("RSA-OAEP", hashIndex(oaepHash, "key.oaepHash"));
  const bytes = inputBytes(data, "buffer");
  const label = inputBytes(oaepLabel, "key.oaepLabel");
  return Buffer.from(withErrorCode(FAILED, () => native[direction](material, bytes, EMPTY, label, 0)));
}

export const publicEncrypt = (key: unknown, data: unknown) => oaep("encrypt", key, data);
export const privateDecrypt = (key: unknown, data: unknown) => oaep("decrypt", key, data);
