// The Web Crypto API: `crypto`, `SubtleCrypto` and `CryptoKey`.
//
// This file validates algorithms, key usages and formats. The native functions in `mod.rs` perform the cryptography.
// Key usages are represented as bit masks in the order of `USAGES`.

import { natives, tag } from "dgate:idl";

const native = natives("dgate:webcrypto");

const HASHES = ["SHA-1", "SHA-256", "SHA-384", "SHA-512"];
const CURVES = ["P-256", "P-384", "P-521"];
const FORMATS = ["raw", "spki", "pkcs8", "jwk"];
const USAGES = ["encrypt", "decrypt", "sign", "verify", "deriveKey", "deriveBits", "wrapKey", "unwrapKey"];
const [ENCRYPT, DECRYPT, SIGN, VERIFY, DERIVE_KEY, DERIVE_BITS, WRAP, UNWRAP] = USAGES.map((_, i) => 1 << i);

const SIGNATURE = { privateUsages: SIGN, publicUsages: VERIFY, pair: true, use: "sig", ops: ["sign", "verify", "importKey", "exportKey", "generateKey"] };
const KDF = { privateUsages: DERIVE_KEY | DERIVE_BITS, publicUsages: 0, ops: ["deriveBits", "importKey"] };
const KEY_OPERATIONS = ["importKey", "exportKey", "generateKey"];
const AES = { privateUsages: ENCRYPT | DECRYPT | WRAP | UNWRAP, publicUsages: 0, kty: "oct", use: "enc", aes: true, ops: ["encrypt", "decrypt", "wrapKey", "unwrapKey", ...KEY_OPERATIONS] };
const AGREEMENT = { privateUsages: DERIVE_KEY | DERIVE_BITS, publicUsages: 0, pair: true, use: "enc", ops: ["deriveBits", ...KEY_OPERATIONS] };
const EMPTY = new Uint8Array();
// The supported algorithms. `privateUsages` also applies to secret keys. `kty`, `use` and `jwa` (the prefix of `alg`)
// describe the key's JWK. `parameterKind` selects whether a key's `index` refers to `HASHES` or `CURVES`.
const ALGORITHMS = {
  __proto__: null,
  "HMAC": { ...SIGNATURE, name: "HMAC", privateUsages: SIGN | VERIFY, publicUsages: 0, pair: false, kty: "oct", parameterKind: "hash", jwa: "HS" },
  "AES-CBC": { ...AES, name: "AES-CBC" },
  "AES-CTR": { ...AES, name: "AES-CTR" },
  "AES-GCM": { ...AES, name: "AES-GCM" },
  "AES-KW": { ...AES, name: "AES-KW", privateUsages: WRAP | UNWRAP, ops: ["wrapKey", "unwrapKey", ...KEY_OPERATIONS] },
  "RSA-OAEP": { name: "RSA-OAEP", privateUsages: DECRYPT | UNWRAP, publicUsages: ENCRYPT | WRAP, pair: true, kty: "RSA", use: "enc", parameterKind: "hash", ops: AES.ops },
  "RSASSA-PKCS1-V1_5": { ...SIGNATURE, name: "RSASSA-PKCS1-v1_5", kty: "RSA", parameterKind: "hash", jwa: "RS" },
  "RSA-PSS": { ...SIGNATURE, name: "RSA-PSS", kty: "RSA", parameterKind: "hash", jwa: "PS" },
  "ECDSA": { ...SIGNATURE, name: "ECDSA", kty: "EC", parameterKind: "curve" },
  "ED25519": { ...SIGNATURE, name: "Ed25519", kty: "OKP" },
  "ECDH": { ...AGREEMENT, name: "ECDH", kty: "EC", parameterKind: "curve" },
  "X25519": { ...AGREEMENT, name: "X25519", kty: "OKP" },
  "HKDF": { ...KDF, name: "HKDF" },
  "PBKDF2": { ...KDF, name: "PBKDF2" },
};

const fail = (name, message) => { throw new DOMException(message, name); };

const required = (params, name) => {
  const value = params[name];
  if (value === undefined) throw new TypeError(`the algorithm is missing its ${name}`);
  return value;
};

const integer = (value, max, name) => {
  const number = Math.trunc(Number(value));
  if (!(number >= 0 && number <= max)) throw new TypeError(`${name} is out of range`);
  return number;
};

const algorithmName = (algorithm) => {
  if (typeof algorithm === "string") return algorithm;
  if (algorithm === undefined) throw new TypeError("an algorithm is expected");
  return String(Object(algorithm) === algorithm ? required(algorithm, "name") : algorithm);
};

function findAlgorithm(algorithm, op) {
  const name = algorithmName(algorithm);
  const found = ALGORITHMS[name] ?? ALGORITHMS[name.toUpperCase()];
  if (!found?.ops.includes(op)) fail("NotSupportedError", `${op} does not know the algorithm ${name}`);
  return found;
}

function hashIndex(algorithm) {
  const name = algorithmName(algorithm);
  let index = HASHES.indexOf(name);
  if (index < 0) index = HASHES.indexOf(name.toUpperCase());
  if (index < 0) fail("NotSupportedError", `unknown hash ${name}: use ${HASHES.join(", ")}`);
  return index;
}

function parameterIndex(kind, params) {
  if (kind === "hash") return hashIndex(required(params, "hash"));
  if (kind !== "curve") return 0;
  const curve = String(required(params, "namedCurve"));
  const index = CURVES.indexOf(curve);
  if (index < 0) fail("NotSupportedError", `unknown curve ${curve}: use ${CURVES.join(", ")}`);
  return index;
}

function signatureOption(name, params) {
  if (name === "ECDSA") return hashIndex(required(params, "hash"));
  return name === "RSA-PSS" ? integer(required(params, "saltLength"), 0xffffffff, "saltLength") : 0;
}

function usageMask(usages) {
  let bits = 0;
  for (const usage of usages) {
    const index = USAGES.indexOf(usage);
    if (index < 0) throw new TypeError(`unknown key usage ${String(usage)}`);
    bits |= 1 << index;
  }
  return bits;
}

const usageNames = (bits) => USAGES.filter((_, i) => bits & (1 << i));

function checkUsages(bits, allowed) {
  if (bits & ~allowed) fail("SyntaxError", `this key cannot have the usages ${usageNames(bits & ~allowed).join(", ")}`);
}

function checkFormat(format) {
  if (!FORMATS.includes(format)) throw new TypeError(`unknown key format ${String(format)}`);
  return format;
}

const TOKEN = Symbol();
// Gives this module access to the private fields of `CryptoKey`.
let keyInternals;

class CryptoKey {
  #material; #spec; #index; #usageBits; #extractable; #type; #algorithm; #usages;

  constructor() {
    const [token, parts] = arguments;
    if (token !== TOKEN) throw new TypeError("Illegal constructor");
    const { material, type, spec, index, bits, extractable, algorithm } = parts;
    this.#material = material;
    this.#type = type;
    this.#spec = spec;
    this.#index = index;
    this.#usageBits = bits;
    this.#extractable = extractable;
    this.#algorithm = algorithm;
  }

  get type() { return this.#type; }
  get extractable() { return this.#extractable; }
  get algorithm() { return this.#algorithm; }
  get usages() { return (this.#usages ??= usageNames(this.#usageBits)); }

  static {
    keyInternals = {
      material(key, name, usage) {
        if (key.#spec.name !== name) fail("InvalidAccessError", `the key is for ${key.#spec.name}, not for ${name}`);
        if (!(key.#usageBits & usage)) fail("InvalidAccessError", `the key does not have the usage ${usageNames(usage)[0]}`);
        return key.#material;
      },
      parts: (key) => ({ material: key.#material, type: key.#type, spec: key.#spec, index: key.#index, bits: key.#usageBits, extractable: key.#extractable }),
    };
  }
}

function createKey(material, spec, index, extractable, bits) {
  const [type, length, publicExponent] = native.describe(material);
  bits &= type === "public" ? spec.publicUsages : spec.privateUsages;
  if (type !== "public" && !bits) fail("SyntaxError", `a ${type} key needs at least one usage`);
  const algorithm = { name: spec.name };
  if (spec.kty === "RSA") Object.assign(algorithm, { modulusLength: length, publicExponent });
  if (spec.parameterKind === "hash") algorithm.hash = { name: HASHES[index] };
  if (spec.parameterKind === "curve") algorithm.namedCurve = CURVES[index];
  if (spec.kty === "oct") algorithm.length = length;
  return new CryptoKey(TOKEN, { material, type, spec, index, bits, extractable: type === "public" || extractable, algorithm });
}

// Returns the valid values of a JWK's `alg`, or undefined for key agreement keys, which may use any value.
const jwkAlgorithms = (spec, index, length) => {
  if (spec.jwa) return [spec.jwa + HASHES[index].slice(4)];
  if (spec.aes) return [`A${length}${spec.name.slice(4)}`];
  if (spec.name === "RSA-OAEP") return [index === 0 ? spec.name : spec.name + HASHES[index].slice(3)];
  if (spec.use === "enc") return undefined;
  return spec.parameterKind === "curve" ? [["ES256", "ES384", "ES512"][index]] : ["EdDSA", "Ed25519"];
};

function checkJwk(jwk, spec, index, extractable, bits) {
  const mismatch = (member) => fail("DataError", `the JWK's ${member} does not match the key`);
  const { kty, crv, use, key_ops: ops, ext } = jwk;
  if (kty !== spec.kty) mismatch("kty");
  if (spec.parameterKind === "curve" && crv !== CURVES[index]) mismatch("crv");
  if (spec.kty === "OKP" && crv !== spec.name) mismatch("crv");
  if (bits && use !== undefined && use !== spec.use) mismatch("use");
  if (ops !== undefined) {
    const list = Array.from(ops);
    if (new Set(list).size !== list.length || !usageNames(bits).every((usage) => list.includes(usage))) mismatch("key_ops");
  }
  if (ext === false && extractable) mismatch("ext");
}

function importKey(format, data, algorithm, extractable, bits) {
  const spec = findAlgorithm(algorithm, "importKey");
  const index = parameterIndex(spec.parameterKind, algorithm);
  const jwk = format === "jwk";
  if (jwk && (data === null || typeof data !== "object" || ArrayBuffer.isView(data) || data instanceof ArrayBuffer))
    throw new TypeError("a JSON Web Key is expected");
  const isPublic = spec.pair && (jwk ? data.d === undefined : format !== "pkcs8");
  checkUsages(bits, isPublic ? spec.publicUsages : spec.privateUsages);
  if (spec.kty === undefined && extractable) fail("SyntaxError", `a key of ${spec.name} cannot be extractable`);
  if (jwk && spec.kty) checkJwk(data, spec, index, extractable, bits);
  const key = createKey(native.importKey(spec.name, index, format, data), spec, index, extractable, bits);
  const { length } = key.algorithm;
  if (jwk && data.alg !== undefined && jwkAlgorithms(spec, index, length)?.includes(data.alg) === false) fail("DataError", "the JWK's alg does not match the key");
  if (spec.name === "HMAC" && algorithm.length !== undefined && integer(algorithm.length, 0xffffffff, "length") !== length)
    fail("DataError", `the key has ${length} bits`);
  return key;
}

export function exportKey(format, key) {
  const { material, type, spec, index, bits, extractable } = keyInternals.parts(key);
  if (!spec.ops.includes("exportKey") || (format === "raw" && spec.kty === "RSA")) fail("NotSupportedError", `${spec.name} keys do not support the format ${format}`);
  if (spec.kty === "oct" && (format === "spki" || format === "pkcs8")) fail("NotSupportedError", `${spec.name} keys do not support the format ${format}`);
  if (!extractable) fail("InvalidAccessError", "the key is not extractable");
  const data = native.exportKey(material, format);
  if (data === null) fail("InvalidAccessError", `a ${type} key has no format ${format}`);
  if (format !== "jwk") return data;
  if (spec.parameterKind === "curve") data.crv = CURVES[index];
  if (spec.kty === "OKP") data.crv = spec.name;
  if (spec.kty === "RSA" || spec.kty === "oct") [data.alg] = jwkAlgorithms(spec, index, native.describe(material)[1]);
  return Object.assign(data, { key_ops: usageNames(bits), ext: extractable });
}

function keyLength(spec, index, params) {
  if (spec.aes) {
    const length = integer(required(params, "length"), 0xffff, "length");
    return [128, 192, 256].includes(length) ? length : fail("OperationError", "an AES key must have 128, 192 or 256 bits");
  }
  if (spec.kty === undefined) return null;
  if (spec.name !== "HMAC") fail("NotSupportedError", `keys of ${spec.name} have no length`);
  if (params.length === undefined) return index < 2 ? 512 : 1024;
  const length = integer(params.length, 0xffffffff, "length");
  return length > 0 && length % 8 === 0 ? length : fail("OperationError", "the length of an HMAC key must be a positive multiple of 8 bits");
}

function rsaLength(params) {
  const length = integer(required(params, "modulusLength"), 0xffffffff, "modulusLength");
  const exponent = required(params, "publicExponent");
  if (!(exponent instanceof Uint8Array)) throw new TypeError("publicExponent is expected as a Uint8Array");
  const number = exponent.reduce((sum, byte) => sum * 256 + byte, 0);
  if (number < 3 || number % 2 === 0) fail("OperationError", "the public exponent is invalid: use 65537");
  if (number !== 65537) fail("NotSupportedError", "the public exponent of a new key must be 65537");
  return length;
}

// Returns the `iv`, `extra` and `bits` arguments for the native `encrypt` and `decrypt`.
function cipherParameters(name, params) {
  if (name === "AES-CBC") return [required(params, "iv"), EMPTY, 0];
  if (name === "AES-CTR") return [required(params, "counter"), EMPTY, integer(required(params, "length"), 0xff, "length")];
  if (name === "RSA-OAEP") return [EMPTY, params.label ?? EMPTY, 0];
  if (name === "AES-KW") return [EMPTY, EMPTY, 0];
  const { iv = required(params, "iv"), additionalData = EMPTY, tagLength = 128 } = params;
  return [iv, additionalData, integer(tagLength, 0xff, "tagLength")];
}

// Validates the algorithm and key, and returns a function that encrypts or decrypts data.
function cipher(algorithm, key, usage) {
  const { name } = findAlgorithm(algorithm, USAGES[Math.log2(usage)]);
  const [iv, extra, bits] = cipherParameters(name, algorithm);
  const material = keyInternals.material(key, name, usage);
  const run = usage & (ENCRYPT | WRAP) ? native.encrypt : native.decrypt;
  return (data) => run(material, data, iv, extra, bits);
}

function parseJwk(bytes) {
  let jwk;
  try { jwk = JSON.parse(new TextDecoder().decode(bytes)); } catch {}
  return typeof jwk?.kty === "string" ? jwk : fail("DataError", "the unwrapped data is not a JSON Web Key");
}

function agree(spec, params, key, length, usage) {
  const peer = keyInternals.parts(required(params, "public"));
  const material = keyInternals.material(key, spec.name, usage);
  if (peer.type !== "public" || peer.spec !== spec) fail("InvalidAccessError", `public must be a public key of ${spec.name}`);
  if (peer.index !== keyInternals.parts(key).index) fail("InvalidAccessError", "the keys use different curves");
  const shared = native.agree(material, peer.material);
  if (length === null) return shared;
  const bits = length >>> 0;
  if (bits > shared.byteLength * 8) fail("OperationError", `the shared secret has only ${shared.byteLength * 8} bits`);
  const bytes = new Uint8Array(shared.slice(0, Math.ceil(bits / 8)));
  if (bits % 8) bytes[bytes.length - 1] &= 0xff00 >> bits % 8;
  return bytes.buffer;
}

function derive(algorithm, key, length, usage) {
  const spec = findAlgorithm(algorithm, "deriveBits");
  if (spec.pair) return agree(spec, algorithm, key, length, usage);
  const hash = hashIndex(required(algorithm, "hash"));
  const salt = required(algorithm, "salt");
  const infoOrIterations = spec.name === "HKDF" ? required(algorithm, "info") : integer(required(algorithm, "iterations"), 0xffffffff, "iterations");
  const material = keyInternals.material(key, spec.name, usage);
  if (length === null || length === undefined || length % 8) fail("OperationError", "the length must be a multiple of 8 bits");
  const bytes = integer(length, 0xffffffff, "length") / 8;
  return spec.name === "HKDF" ? native.hkdf(material, hash, salt, infoOrIterations, bytes) : native.pbkdf2(material, hash, salt, infoOrIterations, bytes);
}

class SubtleCrypto {
  constructor() { throw new TypeError("Illegal constructor"); }

  async digest(algorithm, data) {
    return native.digest(hashIndex(algorithm), data);
  }

  async sign(algorithm, key, data) {
    const { name } = findAlgorithm(algorithm, "sign");
    const nativeOption = signatureOption(name, algorithm);
    return native.sign(keyInternals.material(key, name, SIGN), data, nativeOption);
  }

  async verify(algorithm, key, signature, data) {
    const { name } = findAlgorithm(algorithm, "verify");
    const nativeOption = signatureOption(name, algorithm);
    return native.verify(keyInternals.material(key, name, VERIFY), signature, data, nativeOption);
  }

  async encrypt(algorithm, key, data) {
    return cipher(algorithm, key, ENCRYPT)(data);
  }

  async decrypt(algorithm, key, data) {
    return cipher(algorithm, key, DECRYPT)(data);
  }

  async importKey(format, keyData, algorithm, extractable, keyUsages) {
    return importKey(checkFormat(format), keyData, algorithm, Boolean(extractable), usageMask(keyUsages));
  }

  async exportKey(format, key) {
    return exportKey(checkFormat(format), key);
  }

  async generateKey(algorithm, extractable, keyUsages) {
    const bits = usageMask(keyUsages);
    const spec = findAlgorithm(algorithm, "generateKey");
    const index = parameterIndex(spec.parameterKind, algorithm);
    const length = spec.kty === "RSA" ? rsaLength(algorithm) : spec.pair ? 0 : keyLength(spec, index, algorithm);
    checkUsages(bits, spec.privateUsages | spec.publicUsages);
    if (!(bits & spec.privateUsages)) fail("SyntaxError", "a key needs at least one usage");
    const [first, second] = native.generateKey(spec.name, index, length).map((material) => createKey(material, spec, index, Boolean(extractable), bits));
    return second ? { publicKey: first, privateKey: second } : first;
  }

  async deriveBits(algorithm, baseKey, length = null) {
    return derive(algorithm, baseKey, length, DERIVE_BITS);
  }

  async deriveKey(algorithm, baseKey, derivedKeyType, extractable, keyUsages) {
    const bits = usageMask(keyUsages);
    const spec = findAlgorithm(derivedKeyType, "importKey");
    const length = keyLength(spec, parameterIndex(spec.parameterKind, derivedKeyType), derivedKeyType);
    return importKey("raw", derive(algorithm, baseKey, length, DERIVE_KEY), derivedKeyType, Boolean(extractable), bits);
  }

  async wrapKey(format, key, wrappingKey, wrapAlgorithm) {
    checkFormat(format);
    const encrypt = cipher(wrapAlgorithm, wrappingKey, WRAP);
    const data = exportKey(format, key);
    if (format !== "jwk") return encrypt(data);
    // AES-KW requires a multiple of 8 bytes, and the standard allows padding with spaces. The JSON is ASCII, so its
    // length is its size in bytes.
    const json = JSON.stringify(data);
    const padded = keyInternals.parts(wrappingKey).spec.name === "AES-KW" ? json.padEnd(Math.ceil(json.length / 8) * 8) : json;
    return encrypt(new TextEncoder().encode(padded));
  }

  async unwrapKey(format, wrappedKey, unwrappingKey, unwrapAlgorithm, unwrappedKeyAlgorithm, extractable, keyUsages) {
    checkFormat(format);
    const bits = usageMask(keyUsages);
    findAlgorithm(unwrappedKeyAlgorithm, "importKey");
    const data = cipher(unwrapAlgorithm, unwrappingKey, UNWRAP)(wrappedKey);
    return importKey(format, format === "jwk" ? parseJwk(data) : data, unwrappedKeyAlgorithm, Boolean(extractable), bits);
  }

  // A Cloudflare Workers extension.
  timingSafeEqual(a, b) {
    if (a?.byteLength !== b?.byteLength) throw new TypeError("the inputs must be buffers of the same length");
    return native.timingSafeEqual(a, b);
  }
}

const typeOf = Object.getOwnPropertyDescriptor(Object.getPrototypeOf(Uint8Array.prototype), Symbol.toStringTag).get;
const subtle = Object.create(SubtleCrypto.prototype);

class Crypto {
  constructor() { throw new TypeError("Illegal constructor"); }

  get subtle() { return subtle; }

  getRandomValues(array) {
    if (!ArrayBuffer.isView(array)) throw new TypeError("a typed array is expected");
    if (!/Int/i.test(typeOf.call(array) ?? "")) fail("TypeMismatchError", "a typed array of integers is expected");
    const { byteLength } = array;
    if (byteLength > 65536) fail("QuotaExceededError", `at most 65536 bytes can be filled per call, not ${byteLength}`);
    new Uint8Array(array.buffer, array.byteOffset, byteLength).set(native.randomBytes(byteLength));
    return array;
  }

  randomUUID() { return native.randomUUID(); }
}

for (const type of [Crypto, SubtleCrypto, CryptoKey]) {
  for (const name of Object.getOwnPropertyNames(type.prototype))
    if (name !== "constructor") Object.defineProperty(type.prototype, name, { enumerable: true });
  tag(type);
}

export const crypto = Object.create(Crypto.prototype);
export { Crypto, CryptoKey, SubtleCrypto };
