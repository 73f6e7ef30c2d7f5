// The DGate 1 version of `dgate/crypto`. Unlike the current API, it returns bytes as an `ArrayBuffer` and pads
// `base64url`.
import { inputBytes, native } from "dgate:crypto/native";
import { Buffer } from "dgate:node/buffer";

export { randomInt, randomUUID, timingSafeEqual } from "dgate/crypto";

/** Encodes bytes as hex or base64, where "raw" omits the padding. Any other encoding returns an `ArrayBuffer`. */
function encode(bytes: Uint8Array, encoding = "") {
  if (encoding === "hex") return hexEncode(bytes);
  const [isBase64, isUnpadded, isUrlSafe] = /^b(?:ase)?64(raw)?(url)?$/.exec(encoding) ?? [];
  if (!isBase64) return new Uint8Array(bytes).buffer;
  const padded = Buffer.from(bytes).toString("base64");
  const text = isUnpadded ? padded.replaceAll("=", "") : padded;
  return isUrlSafe ? text.replaceAll("+", "-").replaceAll("/", "_") : text;
}

/** Starts a hash, or an HMAC if a key is given. */
function createHasher(algorithm: string, ...key: Uint8Array[]) {
  const hasher = native.startHash(algorithm.replace("_", "-"), ...key);
  if (!hasher) throw new TypeError(`unknown hash "${algorithm}": use md5, sha1, sha256, sha384 or sha512`);
  const hash = {
    update(data: unknown) {
      hasher.update(inputBytes(data, "data"));
      return hash;
    },
    digest: (encoding?: string) => encode(hasher.digest(), encoding),
  };
  return hash;
}

export const createHash = (algorithm: string) => createHasher(algorithm);
export const createHmac = (algorithm: string, key: unknown) => createHasher(algorithm, inputBytes(key, "key"));
export const hmac = (algorithm: string, key: unknown, data: unknown, encoding?: string) =>
  createHmac(algorithm, key).update(data).digest(encoding);
export const [md5, sha1, sha256, sha384, sha512] = ["md5", "sha1", "sha256", "sha384", "sha512"].map(
  (algorithm) => (data: unknown, encoding?: string) => createHasher(algorithm).update(data).digest(encoding),
);
export const hexEncode = (data: unknown): string => Buffer.from(inputBytes(data, "data")).toString("hex");
export const randomBytes = (size: number) => encode(native.randomBytes(size));
