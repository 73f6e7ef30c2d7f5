// Types for the Web Crypto API and `node:crypto`.

type KeyFormat = "raw" | "pkcs8" | "spki" | "jwk";
type KeyUsage = "encrypt" | "decrypt" | "sign" | "verify" | "deriveKey" | "deriveBits" | "wrapKey" | "unwrapKey";
// Any string is accepted, so that `const algorithm = { name: "HMAC", … }` type-checks. Unknown names throw a NotSupportedError.
type AlgorithmName =
  | "HMAC"
  | "AES-GCM"
  | "AES-CBC"
  | "AES-CTR"
  | "AES-KW"
  | "RSASSA-PKCS1-v1_5"
  | "RSA-PSS"
  | "RSA-OAEP"
  | "ECDSA"
  | "ECDH"
  | "Ed25519"
  | "X25519"
  | "HKDF"
  | "PBKDF2"
  | (string & {});
type DigestName = "SHA-1" | "SHA-256" | "SHA-384" | "SHA-512" | (string & {});
type HashIdentifier = DigestName | { name: DigestName };

interface AesGcmParams {
  name: AlgorithmName;
  /** The initialization vector, usually 12 bytes. Never reuse it with the same key. */
  iv: BufferSource;
  additionalData?: BufferSource;
  /** The authentication tag length in bits. Default 128. */
  tagLength?: number;
}
/** Parameters for encrypt, decrypt, wrapKey and unwrapKey. */
interface CipherParams extends Partial<AesGcmParams> {
  name: AlgorithmName;
  /** AES-CTR: the first counter block, 16 bytes. */
  counter?: BufferSource;
  /** AES-CTR: the number of bits in the block that are used for the counter. */
  length?: number;
  /** RSA-OAEP: an optional label to bind to the ciphertext. */
  label?: BufferSource;
}
/** Parameters for deriveBits and deriveKey, with ECDH, X25519, HKDF or PBKDF2. */
type DeriveParams =
  | { name: AlgorithmName; public: CryptoKey }
  | { name: AlgorithmName; hash: HashIdentifier; salt: BufferSource; info: BufferSource }
  | { name: AlgorithmName; hash: HashIdentifier; salt: BufferSource; iterations: number };
/** Parameters for importKey. */
interface ImportParams {
  name: AlgorithmName;
  /** HMAC and RSA: the hash algorithm for signatures. */
  hash?: HashIdentifier;
  /** ECDSA and ECDH: "P-256", "P-384" or "P-521". */
  namedCurve?: string;
  /** HMAC and AES: length of the key in bits. */
  length?: number;
}
/** Parameters for sign and verify. */
interface SignParams {
  name: AlgorithmName;
  /** ECDSA: the hash algorithm. */
  hash?: HashIdentifier;
  /** RSA-PSS: the salt length in bytes. */
  saltLength?: number;
}

interface JsonWebKey {
  kty?: string;
  alg?: string;
  use?: string;
  key_ops?: string[];
  ext?: boolean;
  crv?: string;
  x?: string;
  y?: string;
  d?: string;
  n?: string;
  e?: string;
  p?: string;
  q?: string;
  dp?: string;
  dq?: string;
  qi?: string;
  k?: string;
}

interface CryptoKey {
  readonly type: "secret" | "public" | "private";
  readonly extractable: boolean;
  readonly algorithm: { readonly name: string; readonly [parameter: string]: unknown };
  readonly usages: KeyUsage[];
}
declare var CryptoKey: { prototype: CryptoKey };
interface CryptoKeyPair {
  publicKey: CryptoKey;
  privateKey: CryptoKey;
}

/**
 * Errors are NotSupportedError for an unknown algorithm, InvalidAccessError for a key that does not allow the
 * operation, DataError for an invalid key, and OperationError for other failures, such as decrypting changed data.
 */
interface SubtleCrypto {
  digest(algorithm: HashIdentifier, data: BufferSource): Promise<ArrayBuffer>;
  sign(algorithm: AlgorithmName | SignParams, key: CryptoKey, data: BufferSource): Promise<ArrayBuffer>;
  /** Verifies a signature in constant time. Resolves to false if the signature is invalid. */
  verify(
    algorithm: AlgorithmName | SignParams,
    key: CryptoKey,
    signature: BufferSource,
    data: BufferSource,
  ): Promise<boolean>;
  encrypt(algorithm: AlgorithmName | CipherParams, key: CryptoKey, data: BufferSource): Promise<ArrayBuffer>;
  decrypt(algorithm: AlgorithmName | CipherParams, key: CryptoKey, data: BufferSource): Promise<ArrayBuffer>;
  importKey(
    format: "jwk",
    key: JsonWebKey,
    algorithm: AlgorithmName | ImportParams,
    extractable: boolean,
    usages: readonly KeyUsage[],
  ): Promise<CryptoKey>;
  importKey(
    format: Exclude<KeyFormat, "jwk">,
    key: BufferSource,
    algorithm: AlgorithmName | ImportParams,
    extractable: boolean,
    usages: readonly KeyUsage[],
  ): Promise<CryptoKey>;
  /** Exports a key, which must be extractable. */
  exportKey(format: "jwk", key: CryptoKey): Promise<JsonWebKey>;
  exportKey(format: Exclude<KeyFormat, "jwk">, key: CryptoKey): Promise<ArrayBuffer>;
  /** Generates an RSA key pair with 2048, 3072 or 4096 bits and the exponent 65537. */
  generateKey(
    algorithm: { name: AlgorithmName; modulusLength: number; publicExponent: Uint8Array; hash: HashIdentifier },
    extractable: boolean,
    usages: readonly KeyUsage[],
  ): Promise<CryptoKeyPair>;
  /** Generates an AES key (128, 192 or 256 bits) or an HMAC key. */
  generateKey(
    algorithm: { name: AlgorithmName; length: number } | { name: AlgorithmName; hash: HashIdentifier },
    extractable: boolean,
    usages: readonly KeyUsage[],
  ): Promise<CryptoKey>;
  /** Generates an Ed25519, X25519, ECDSA or ECDH key pair. */
  generateKey(
    algorithm: "Ed25519" | "X25519" | { name: "Ed25519" | "X25519" } | { name: AlgorithmName; namedCurve: string },
    extractable: boolean,
    usages: readonly KeyUsage[],
  ): Promise<CryptoKeyPair>;
  /** Derives `length` bits. Without a length, ECDH and X25519 return the whole shared secret. */
  deriveBits(algorithm: DeriveParams, key: CryptoKey, length?: number | null): Promise<ArrayBuffer>;
  deriveKey(
    algorithm: DeriveParams,
    key: CryptoKey,
    derived: AlgorithmName | ImportParams,
    extractable: boolean,
    usages: readonly KeyUsage[],
  ): Promise<CryptoKey>;
  /** Exports a key and encrypts it. The key must be extractable. */
  wrapKey(
    format: KeyFormat,
    key: CryptoKey,
    wrappingKey: CryptoKey,
    algorithm: AlgorithmName | CipherParams,
  ): Promise<ArrayBuffer>;
  /** Decrypts a key and imports it. */
  unwrapKey(
    format: KeyFormat,
    wrapped: BufferSource,
    unwrappingKey: CryptoKey,
    algorithm: AlgorithmName | CipherParams,
    unwrapped: AlgorithmName | ImportParams,
    extractable: boolean,
    usages: readonly KeyUsage[],
  ): Promise<CryptoKey>;
  /** Compares in constant time, as on Cloudflare Workers. Throws a TypeError if the lengths differ. */
  timingSafeEqual(a: BufferSource, b: BufferSource): boolean;
}
declare var SubtleCrypto: { prototype: SubtleCrypto };

interface Crypto {
  readonly subtle: SubtleCrypto;
  /** Fills an integer array with random values. Throws a QuotaExceededError if it exceeds 65536 bytes. */
  getRandomValues<T extends ArrayBufferView>(array: T): T;
  /** Generates a version 4 UUID. */
  randomUUID(): `${string}-${string}-${string}-${string}-${string}`;
}
declare var Crypto: { prototype: Crypto };
declare var crypto: Crypto;

/** The Node.js crypto API. Unlike in Node.js, its objects are not streams. */
declare module "node:crypto" {
  type Data = string | ArrayBuffer | ArrayBufferView;
  type Callback<T> = (error: Error | null, result: T) => void;
  type Container = "pkcs8" | "spki" | "pkcs1" | "sec1";
  type PemOptions = { type: Container; format: "pem" };

  /** A key with its format, or with the options of an operation. */
  export interface KeyOptions {
    key: Data | KeyObject | JsonWebKey;
    /** The key's encoding. Default "pem". */
    format?: "pem" | "der" | "jwk";
    /** The container format of a DER-encoded key. */
    type?: Container;
    /** The padding scheme, from `constants`. */
    padding?: number;
    saltLength?: number;
    dsaEncoding?: "der" | "ieee-p1363";
    oaepHash?: string;
    oaepLabel?: Data;
  }
  /**
   * A key. Strings and bytes must be unencrypted PEM. A certificate or private key is also accepted as a public key.
   */
  export type KeyLike = Data | KeyObject | KeyOptions;

  export class KeyObject {
    private constructor();
    /** Converts a Web Crypto key, which must be extractable. */
    static from(key: CryptoKey): KeyObject;
    readonly type: "secret" | "public" | "private";
    readonly symmetricKeySize?: number;
    readonly asymmetricKeyType?: "rsa" | "ec" | "ed25519" | "x25519";
    readonly asymmetricKeyDetails?: { modulusLength?: number; publicExponent?: bigint; namedCurve?: string };
    export(options: PemOptions): string;
    export(options: { format: "jwk" }): JsonWebKey;
    export(options?: { type: Container; format: "der" }): Buffer;
    equals(other: KeyObject): boolean;
  }
  export function createSecretKey(key: Data, encoding?: string): KeyObject;
  export function createPublicKey(key: KeyLike): KeyObject;
  export function createPrivateKey(key: KeyLike): KeyObject;

  type PairType = "rsa" | "ec" | "ed25519" | "x25519";
  type PairOptions = { modulusLength?: number; namedCurve?: string };
  export function generateKeyPairSync(
    type: PairType,
    options: PairOptions & { publicKeyEncoding: PemOptions; privateKeyEncoding: PemOptions },
  ): { publicKey: string; privateKey: string };
  export function generateKeyPairSync(
    type: PairType,
    options?: PairOptions,
  ): { publicKey: KeyObject; privateKey: KeyObject };
  export function generateKeyPair(
    type: PairType,
    options: PairOptions | undefined,
    callback: (error: Error | null, publicKey: KeyObject, privateKey: KeyObject) => void,
  ): void;

  export interface Hmac {
    update(data: Data, encoding?: string): this;
    digest(): Buffer;
    digest(encoding: string): string;
  }
  export interface Hash extends Hmac {
    copy(): Hash;
  }
  export function createHash(algorithm: string): Hash;
  export function createHmac(algorithm: string, key: Data | KeyObject): Hmac;
  export function hash(algorithm: string, data: Data, encoding: "buffer"): Buffer;
  /** Hashes data in one call. The default output encoding is hex. */
  export function hash(algorithm: string, data: Data, encoding?: string): string;
  export function getHashes(): string[];
  export function getCiphers(): string[];
  export function getCurves(): string[];

  /** Derives a key with PBKDF2. The limit is 600 000 iterations, summed over all output blocks. */
  export function pbkdf2Sync(password: Data, salt: Data, iterations: number, length: number, hash: string): Buffer;
  export function pbkdf2(
    password: Data,
    salt: Data,
    iterations: number,
    length: number,
    hash: string,
    callback: Callback<Buffer>,
  ): void;
  export type ScryptOptions = Partial<
    Record<"N" | "cost" | "r" | "blockSize" | "p" | "parallelization" | "maxmem", number>
  >;
  export interface Argon2Parameters {
    message: Data;
    /** The salt, of at least 8 bytes. */
    nonce: Data;
    parallelism: number;
    tagLength: number;
    /** In KiB. It counts towards `limits.memory`. */
    memory: number;
    passes: number;
    secret?: Data;
    /** At most 32 bytes. */
    associatedData?: Data;
  }
  export type Argon2Algorithm = "argon2d" | "argon2i" | "argon2id";
  export function argon2Sync(algorithm: Argon2Algorithm, parameters: Argon2Parameters): Buffer;
  export function argon2(algorithm: Argon2Algorithm, parameters: Argon2Parameters, callback: Callback<Buffer>): void;
  export function scryptSync(password: Data, salt: Data, length: number, options?: ScryptOptions): Buffer;
  export function scrypt(password: Data, salt: Data, length: number, callback: Callback<Buffer>): void;
  export function scrypt(
    password: Data,
    salt: Data,
    length: number,
    options: ScryptOptions,
    callback: Callback<Buffer>,
  ): void;
  export function hkdfSync(hash: string, key: Data | KeyObject, salt: Data, info: Data, length: number): ArrayBuffer;
  export function hkdf(
    hash: string,
    key: Data | KeyObject,
    salt: Data,
    info: Data,
    length: number,
    callback: Callback<ArrayBuffer>,
  ): void;

  interface Message {
    update(data: Data, encoding?: string): this;
    write(data: Data, encoding?: string): boolean;
    end(data?: Data, encoding?: string): this;
  }
  export interface Sign extends Message {
    sign(key: KeyLike): Buffer;
    sign(key: KeyLike, encoding: string): string;
  }
  export interface Verify extends Message {
    verify(key: KeyLike, signature: Data, encoding?: string): boolean;
  }
  export function createSign(hash: string): Sign;
  export function createVerify(hash: string): Verify;
  /** Signs data. Pass `null` as the hash for Ed25519. */
  export function sign(hash: string | null | undefined, data: Data, key: KeyLike): Buffer;
  export function verify(hash: string | null | undefined, data: Data, key: KeyLike, signature: Data): boolean;
  /** Encrypts data with RSA-OAEP. */
  export function publicEncrypt(key: KeyLike, data: Data): Buffer;
  export function privateDecrypt(key: KeyLike, data: Data): Buffer;
  export const constants: Readonly<
    Record<`RSA_PKCS1${"" | "_OAEP" | "_PSS"}_PADDING` | `RSA_PSS_SALTLEN_${"DIGEST" | "MAX_SIGN" | "AUTO"}`, number>
  >;

  interface Cipher {
    update(data: Data, inputEncoding?: string): Buffer;
    update(data: Data, inputEncoding: string | undefined, outputEncoding: string): string;
    final(): Buffer;
    final(outputEncoding: string): string;
    setAutoPadding(padded?: boolean): this;
    /** Sets additional authenticated data for GCM. Call this before `update`. */
    setAAD(data: Data): this;
  }
  export interface Cipheriv extends Cipher {
    /** Returns the GCM authentication tag. Call this after `final`. */
    getAuthTag(): Buffer;
  }
  export interface Decipheriv extends Cipher {
    /** Sets the expected GCM authentication tag. The plaintext is authentic only if `final` succeeds. */
    setAuthTag(tag: Data, encoding?: string): this;
  }
  /** Creates an AES cipher, such as "aes-256-gcm". The supported modes are cbc, ctr, ecb and gcm. */
  export function createCipheriv(
    name: string,
    key: Data | KeyObject,
    iv: Data | null,
    options?: { authTagLength?: number },
  ): Cipheriv;
  export function createDecipheriv(
    name: string,
    key: Data | KeyObject,
    iv: Data | null,
    options?: { authTagLength?: number },
  ): Decipheriv;

  export function randomBytes(size: number): Buffer;
  export function randomBytes(size: number, callback: Callback<Buffer>): void;
  export function randomFillSync<T extends ArrayBuffer | ArrayBufferView>(buffer: T, offset?: number, size?: number): T;
  export function randomFill<T extends ArrayBuffer | ArrayBufferView>(buffer: T, callback: Callback<T>): void;
  /** Returns a random integer from `min` (default 0) up to, but not including, `max`. */
  export function randomInt(max: number): number;
  export function randomInt(min: number, max: number): number;
  export function randomInt(min: number, max: number, callback: Callback<number>): void;
  export const randomUUID: Crypto["randomUUID"];
  export const getRandomValues: Crypto["getRandomValues"];
  /** Compares in constant time. Throws a RangeError if the lengths differ. */
  export function timingSafeEqual(a: BufferSource, b: BufferSource): boolean;
  export const webcrypto: Crypto;
  export const subtle: SubtleCrypto;

  export * as default from "node:crypto";
}
declare module "crypto" {
  export * from "node:crypto";
  export { default } from "node:crypto";
}
