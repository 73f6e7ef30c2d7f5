// `KeyObject` for `node:crypto`, and the functions that import and generate keys.
import { inputBytes, type KeyMaterial, native, runWithCallback, withErrorCode } from "dgate:crypto/native";
import * as pem from "dgate:crypto/pem";
import { isObject, load, tag } from "dgate:idl";
import { Buffer, isArrayBuffer } from "dgate:node/buffer";
import { invalidType, invalidValue, nodeError, validateInteger } from "dgate:node/errors";

/** A type of key pair. */
export interface KeyKind {
  type: "rsa" | "ec" | "ed25519" | "x25519";
  /** The algorithm and its parameter for the native functions. */
  name: string;
  parameter: number;
  oid: string;
  kty: string;
  crv?: string;
  /** The curve's OpenSSL name, object identifier and coordinate size in bytes. */
  curve?: { name: string; oid: string; size: number };
}

const ec = (parameter: number, crv: string, name: string, oid: string, size: number): KeyKind => ({
  type: "ec",
  name: "ECDSA",
  parameter,
  oid: pem.EC,
  kty: "EC",
  crv,
  curve: { name, oid, size },
});

const KINDS: KeyKind[] = [
  { type: "rsa", name: "RSASSA-PKCS1-v1_5", parameter: 1, oid: pem.RSA, kty: "RSA" },
  ec(0, "P-256", "prime256v1", "2a8648ce3d030107", 32),
  ec(1, "P-384", "secp384r1", "2b81040022", 48),
  ec(2, "P-521", "secp521r1", "2b81040023", 66),
  { type: "ed25519", name: "Ed25519", parameter: 0, oid: "2b6570", kty: "OKP", crv: "Ed25519" },
  { type: "x25519", name: "X25519", parameter: 0, oid: "2b656e", kty: "OKP", crv: "X25519" },
];

export const getCurves = () => KINDS.flatMap((kind) => kind.curve?.name ?? []);

const unsupported = () => pem.invalidKey("use RSA, Ed25519, X25519, or EC with P-256, P-384 or P-521");
const formatOf = (type: pem.KeyType) => (type === "public" ? "spki" : "pkcs8");
const parse = (name: string, parameter: number, format: string, data: Uint8Array | JsonWebKey) =>
  withErrorCode("ERR_OSSL_UNSUPPORTED", () => native.importKey(name, parameter, format, data));

/**
 * A public or private key. An unsupported key fails on use instead of on import, because jsonwebtoken would otherwise
 * fall back to using the public key's PEM string as an HMAC secret.
 */
export class AsymmetricKey implements pem.EncodedKey {
  readonly type: pem.KeyType;
  readonly der: Uint8Array;
  readonly supportedKind: KeyKind | undefined;
  /** Native keys by algorithm and parameter, because a native RSA key is bound to one padding and hash. */
  readonly #parsed = new Map<string, KeyMaterial>();
  #public: AsymmetricKey | undefined;

  constructor({ type, der }: pem.EncodedKey) {
    this.type = type;
    this.der = new Uint8Array(der);
    const { algorithm, curve } = pem.parseContainer(this);
    this.supportedKind = KINDS.find((kind) => kind.oid === algorithm && (kind.curve?.oid ?? "") === curve);
    if (this.supportedKind && this.supportedKind.type !== "rsa") this.material();
  }

  static fromMaterial(material: KeyMaterial): AsymmetricKey {
    const [type] = native.describe(material);
    return new AsymmetricKey({ type, der: new Uint8Array(native.exportKey(material, formatOf(type))) });
  }

  get kind(): KeyKind {
    if (!this.supportedKind) throw unsupported();
    return this.supportedKind;
  }

  material(name = this.kind.name, parameter = this.kind.parameter): KeyMaterial {
    const material = this.#parsed.get(name + parameter) ?? parse(name, parameter, formatOf(this.type), this.der);
    this.#parsed.set(name + parameter, material);
    return material;
  }

  jwk(): JsonWebKey {
    const { crv } = this.kind;
    return { ...native.exportKey(this.material(), "jwk"), ...(crv && { crv }) };
  }

  toPublic(): AsymmetricKey {
    if (this.type === "public") return this;
    this.#public ??= fromJwk({ ...this.jwk(), d: undefined });
    return this.#public;
  }
}

function fromJwk(jwk: JsonWebKey): AsymmetricKey {
  const kind = KINDS.find(({ kty, crv }) => kty === jwk.kty && (!crv || crv === jwk.crv));
  if (!kind) throw unsupported();
  return AsymmetricKey.fromMaterial(parse(kind.name, kind.parameter, "jwk", jwk));
}

interface ExportOptions {
  type?: string;
  format?: string;
  cipher?: string;
  passphrase?: unknown;
}

function exportAsymmetricKey(key: AsymmetricKey, options: ExportOptions | undefined): Buffer | string | JsonWebKey {
  if (!isObject(options)) throw invalidType("options", "of type object", options);
  const { type, format, cipher, passphrase } = options;
  if (cipher !== undefined || passphrase !== undefined) throw pem.invalidKey("a passphrase is not supported");
  if (format === "jwk") return key.jwk();
  if (format !== "pem" && format !== "der") throw invalidValue("options.format", format);
  const encode = (prefix: string, der: Uint8Array) =>
    format === "der" ? Buffer.from(der) : pem.toPem(`${prefix}${key.type.toUpperCase()} KEY`, der);
  if (type === formatOf(key.type)) return encode("", key.der);
  if (type === "pkcs1" && key.kind.type === "rsa") return encode("RSA ", pem.parseContainer(key).key);
  if (type === "sec1" && key.kind.type === "ec" && key.type === "private") return encode("EC ", pem.toSec1(key));
  throw invalidValue("options.type", type, "does not match the key");
}

let keyData: (key: KeyObject) => AsymmetricKey | Uint8Array;
const TOKEN = Symbol();

export class KeyObject {
  readonly #key: AsymmetricKey | Uint8Array;

  constructor(token: symbol, key: AsymmetricKey | Uint8Array) {
    if (token !== TOKEN)
      throw new TypeError("Illegal constructor: use createSecretKey, createPublicKey or createPrivateKey");
    this.#key = key;
  }

  static {
    keyData = (key) => key.#key;
  }

  /** The key must be extractable. */
  static from(key: CryptoKey): KeyObject {
    const { exportKey } = load<{ exportKey(format: string, key: CryptoKey): ArrayBuffer }>("dgate:webcrypto");
    if (!(key instanceof load<{ CryptoKey: new () => CryptoKey }>("dgate:webcrypto").CryptoKey)) {
      throw invalidType("key", "an instance of CryptoKey", key);
    }
    const { type } = key;
    if (type === "secret") return createSecretKey(exportKey("raw", key));
    return new KeyObject(TOKEN, new AsymmetricKey({ type, der: new Uint8Array(exportKey(formatOf(type), key)) }));
  }

  get type(): string {
    return this.#key instanceof AsymmetricKey ? this.#key.type : "secret";
  }

  get symmetricKeySize(): number | undefined {
    return this.#key instanceof AsymmetricKey ? undefined : this.#key.length;
  }

  get asymmetricKeyType(): string | undefined {
    return this.#key instanceof AsymmetricKey ? this.#key.supportedKind?.type : undefined;
  }

  get asymmetricKeyDetails(): object | undefined {
    const key = this.#key;
    if (!(key instanceof AsymmetricKey)) return undefined;
    if (key.supportedKind?.type === "rsa") return pem.rsaDetails(key);
    return key.supportedKind?.curve ? { namedCurve: key.supportedKind.curve.name } : {};
  }

  export(options?: ExportOptions): Buffer | string | JsonWebKey {
    if (this.#key instanceof AsymmetricKey) return exportAsymmetricKey(this.#key, options);
    const { format = "buffer" } = options ?? {};
    if (format === "jwk") return { kty: "oct", k: Buffer.from(this.#key).toString("base64url") };
    if (format !== "buffer") throw invalidValue("options.format", format);
    return Buffer.from(this.#key);
  }

  equals(other: KeyObject): boolean {
    if (!(other instanceof KeyObject)) throw invalidType("otherKeyObject", "an instance of KeyObject", other);
    // Compare JWKs, because the same key can have several DER encodings.
    const [a, b] = [this.#key, other.#key].map((key) =>
      key instanceof AsymmetricKey ? Buffer.from(JSON.stringify(key.jwk())) : key,
    );
    return this.type === other.type && a.length === b.length && native.timingSafeEqual(a, b);
  }
}
tag(KeyObject);

const wrongType = (key: KeyObject, expected: string) =>
  nodeError(
    TypeError,
    "ERR_CRYPTO_INVALID_KEY_OBJECT_TYPE",
    `Invalid key object type ${key.type}, expected ${expected}.`,
  );

/** Converts a secret key argument to bytes. */
export function secretKeyBytes(key: unknown, encoding?: unknown): Uint8Array {
  if (!(key instanceof KeyObject)) return inputBytes(key, "key", encoding);
  const secret = keyData(key);
  if (secret instanceof AsymmetricKey) throw wrongType(key, "secret");
  return secret;
}

/** Parses a key argument: PEM data, a `KeyObject`, or an object with `key` and `format`. */
export function toAsymmetricKey(argument: unknown, expectedType: pem.KeyType): AsymmetricKey {
  const isBareKey =
    !isObject(argument) || argument instanceof KeyObject || ArrayBuffer.isView(argument) || isArrayBuffer(argument);
  const { key, format = "pem", type, encoding } = (isBareKey ? { key: argument } : argument) as Record<string, unknown>;
  let parsed: AsymmetricKey | Uint8Array;
  if (key instanceof KeyObject) {
    parsed = keyData(key);
    if (!(parsed instanceof AsymmetricKey) || (expectedType === "private" && parsed.type !== expectedType))
      throw wrongType(key, expectedType);
  } else if (format === "jwk") {
    if (!isObject(key)) throw invalidType("key.key", "of type object", key);
    parsed = fromJwk(expectedType === "public" ? { ...key, d: undefined } : key);
  } else if (format === "der") {
    parsed = new AsymmetricKey(pem.fromDer(`${type}`, inputBytes(key, "key.key", encoding)));
  } else if (format === "pem") {
    parsed = new AsymmetricKey(
      pem.fromPem(Buffer.from(inputBytes(key, "key", encoding)).toString("latin1"), expectedType),
    );
  } else {
    throw invalidValue("key.format", format);
  }
  if (expectedType === "public") return parsed.toPublic();
  if (parsed.type !== expectedType) throw pem.invalidKey("a private key is expected");
  return parsed;
}

export const createSecretKey = (key: unknown, encoding?: string) =>
  new KeyObject(TOKEN, new Uint8Array(inputBytes(key, "key", encoding)));
export const createPublicKey = (key: unknown) => new KeyObject(TOKEN, toAsymmetricKey(key, "public"));
export const createPrivateKey = (key: unknown) => new KeyObject(TOKEN, toAsymmetricKey(key, "private"));

interface PairOptions {
  modulusLength?: number;
  publicExponent?: number;
  namedCurve?: string;
  publicKeyEncoding?: ExportOptions;
  privateKeyEncoding?: ExportOptions;
}

export function generateKeyPairSync(type: string, options: PairOptions = {}) {
  const { modulusLength, publicExponent = 65537, namedCurve, publicKeyEncoding, privateKeyEncoding } = options;
  const matchesCurve = ({ curve, crv }: KeyKind) => !curve || curve.name === namedCurve || crv === namedCurve;
  const kind = KINDS.find((kind) => kind.type === type && matchesCurve(kind));
  if (!kind) throw unsupported();
  const bits = type === "rsa" ? modulusLength : 0;
  validateInteger(bits, "options.modulusLength", 0, 2 ** 31);
  if (publicExponent !== 65537) throw invalidValue("options.publicExponent", publicExponent, "must be 65537");
  const pair = withErrorCode("ERR_OSSL_UNSUPPORTED", () => native.generateKey(kind.name, kind.parameter, bits));
  const [publicKey, privateKey] = [publicKeyEncoding, privateKeyEncoding].map((encoding, index) => {
    const key = new KeyObject(TOKEN, AsymmetricKey.fromMaterial(pair[index]));
    return encoding ? key.export(encoding) : key;
  });
  return { publicKey, privateKey };
}

export function generateKeyPair(type: string, options: unknown, callback?: unknown): void {
  if (typeof options === "function") [options, callback] = [undefined, options];
  runWithCallback(callback, () => Object.values(generateKeyPairSync(type, options as PairOptions)));
}

Object.defineProperty(generateKeyPair, Symbol.for("nodejs.util.promisify.custom"), {
  value: async (type: string, options?: PairOptions) => generateKeyPairSync(type, options),
});
