// The DGate 1 version of `dgate/crypto`. Unlike the current API, it returns bytes as an `ArrayBuffer` and pads
// `base64url`.
import { inputBytes, native } from "dgate:crypto/native";
import { Buffer } from "dgate:node/buffer";

export { randomInt, randomUUID, timingSafeEqual } from "dgate/crypto";

function encode(bytes: Uint8Array, encoding = "") {
  if (encoding === "hex") return hexEncode(bytes);
  const [known, raw, url] = /^b(?:ase)?64(raw)?(url)?$/.exec(encoding) ?? [];
  if (!known) return new Uint8Array(bytes).buffer;
  const padded = Buffer.from(bytes).toString("base64");
  const text = raw ? padded.replaceAll("=", "") : padded;
  return url ? text.replaceAll("+", "-").replaceAll("/", "_") : text;
}

function start(algorithm: string, ...key: Uint8Array[]) {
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

export const createHash = (algorithm: string) => start(algorithm);
export const createHmac = (algorithm: string, key: unknown) => start(algorithm, inputBytes(key, "key"));
export const hmac = (algorithm: string, key: unknown, data: unknown, encoding?: string) =>
  createHmac(algorithm, key).update(data).digest(encoding);
export const [md5, sha1, sha256, sha384, sha512] = ["md5", "sha1", "sha256", "sha384", "sha512"].map(
  (algorithm) => (data: unknown, encoding?: string) => start(algorithm).update(data).digest(encoding),
);
export const hexEncode = (data: unknown): string => Buffer.from(inputBytes(data, "data")).toString("hex");
export const randomBytes = (size: number) => encode(native.randomBytes(size));
