// `createCipheriv` and `createDecipheriv` for `node:crypto`. Only AES is supported.
import { secretKeyBytes } from "dgate:crypto/keys";
import { type CipherHandle, EMPTY, inputBytes, native, withErrorCode } from "dgate:crypto/native";
import { Buffer } from "dgate:node/buffer";
import { encodingOf } from "dgate:node/codec";
import { nodeError, validateString } from "dgate:node/errors";
import { StringDecoder } from "dgate:node/string_decoder";

const INVALID_STATE = "ERR_CRYPTO_INVALID_STATE";
const TAG_LENGTHS = [4, 8, 12, 13, 14, 15, 16];

export const getCiphers = () =>
  [128, 192, 256].flatMap((bits) => ["cbc", "ctr", "ecb", "gcm"].map((mode) => `aes-${bits}-${mode}`));

interface Options {
  authTagLength?: number;
}

interface Decoder {
  encoding: string;
  write(bytes: Uint8Array): string;
  end(bytes: Uint8Array): string;
}

const invalidState = (operation: string) => nodeError(Error, INVALID_STATE, `Invalid state for operation ${operation}`);
const invalidTag = (length: unknown) =>
  nodeError(TypeError, "ERR_CRYPTO_INVALID_AUTH_TAG", `Invalid authentication tag length: ${length}`);

class Cipher {
  #handle: CipherHandle | undefined;
  #padded = true;
  #decoder: Decoder | undefined;
  readonly #encrypt: boolean;
  protected readonly gcm: boolean;
  protected readonly tagLength: number | undefined;
  /** The GCM authentication tag: produced when encrypting, and supplied by the caller when decrypting. */
  protected tag: Uint8Array | undefined;

  constructor(encrypt: boolean, algorithm: string, key: unknown, iv: unknown, options?: Options) {
    validateString(algorithm, "cipher");
    const name = algorithm
      .toLowerCase()
      .replace(/^aes(\d+)$/, "aes-$1-cbc")
      .replace(/^id-aes/, "aes-");
    if (!getCiphers().includes(name)) {
      throw nodeError(
        Error,
        "ERR_CRYPTO_UNKNOWN_CIPHER",
        `Unknown cipher: ${algorithm}. Use ${getCiphers().join(", ")}`,
      );
    }
    const [, bits, mode] = name.toUpperCase().split("-");
    const secret = secretKeyBytes(key);
    const ivBytes = iv === null ? EMPTY : inputBytes(iv, "iv");
    this.#encrypt = encrypt;
    this.gcm = mode === "GCM";
    this.tagLength = options?.authTagLength;
    if (this.gcm ? ivBytes.length === 0 : ivBytes.length !== (mode === "ECB" ? 0 : 16)) {
      throw nodeError(TypeError, "ERR_CRYPTO_INVALID_IV", "Invalid initialization vector");
    }
    if (secret.length * 8 !== Number(bits))
      throw nodeError(RangeError, "ERR_CRYPTO_INVALID_KEYLEN", "Invalid key length");
    if (this.gcm && !TAG_LENGTHS.includes(this.tagLength ?? 16)) throw invalidTag(this.tagLength);
    this.#handle = native.startCipher(native.importKey(`AES-${mode}`, 0, "raw", secret), encrypt, ivBytes);
  }

  protected requireHandle(operation: string): CipherHandle {
    if (!this.#handle) throw invalidState(operation);
    return this.#handle;
  }

  /** Encodes output with a stateful decoder, because a character or base64 group can span several calls. */
  #encodeOutput(bytes: ArrayBuffer, encoding: string | undefined, method: "write" | "end"): Buffer | string {
    if (!encoding || encoding === "buffer") return Buffer.from(bytes);
    this.#decoder ??= new (StringDecoder as unknown as new (encoding: string) => Decoder)(encoding);
    if (this.#decoder.encoding !== encodingOf(encoding)) throw new Error("Cannot change encoding");
    return this.#decoder[method](new Uint8Array(bytes));
  }

  update(data: unknown, inputEncoding?: string, outputEncoding?: string): Buffer | string {
    const bytes = inputBytes(data, "data", inputEncoding);
    return this.#encodeOutput(
      native.updateCipher(this.requireHandle("update"), bytes, this.#padded),
      outputEncoding,
      "write",
    );
  }

  final(outputEncoding?: string): Buffer | string {
    const handle = this.requireHandle("final");
    this.#handle = undefined;
    const finish = () => native.finishCipher(handle, this.#padded, this.tag ?? EMPTY);
    if (!this.gcm) {
      const code = this.#encrypt ? "ERR_OSSL_WRONG_FINAL_BLOCK_LENGTH" : "ERR_OSSL_BAD_DECRYPT";
      return this.#encodeOutput(withErrorCode(code, finish), outputEncoding, "end");
    }
    const tag = withErrorCode(INVALID_STATE, finish, "Unsupported state or unable to authenticate data");
    if (this.#encrypt) this.tag = new Uint8Array(tag, 0, this.tagLength ?? 16);
    return this.#encodeOutput(new ArrayBuffer(0), outputEncoding, "end");
  }

  setAutoPadding(padded?: boolean): this {
    this.requireHandle("setAutoPadding");
    this.#padded = Boolean(padded ?? true);
    return this;
  }

  setAAD(data: unknown, options?: { encoding?: string }): this {
    if (!this.gcm) throw invalidState("setAAD");
    withErrorCode(INVALID_STATE, () =>
      native.authenticate(this.requireHandle("setAAD"), inputBytes(data, "aadbuf", options?.encoding)),
    );
    return this;
  }
}

export class Cipheriv extends Cipher {
  constructor(algorithm: string, key: unknown, iv: unknown, options?: Options) {
    super(true, algorithm, key, iv, options);
  }

  getAuthTag(): Buffer {
    if (!this.tag) throw invalidState("getAuthTag");
    return Buffer.from(this.tag);
  }
}

export class Decipheriv extends Cipher {
  constructor(algorithm: string, key: unknown, iv: unknown, options?: Options) {
    super(false, algorithm, key, iv, options);
  }

  setAuthTag(tag: unknown, encoding?: string): this {
    this.requireHandle("setAuthTag");
    if (!this.gcm || this.tag) throw invalidState("setAuthTag");
    const bytes = inputBytes(tag, "buffer", encoding);
    const allowed = this.tagLength === undefined ? TAG_LENGTHS : [this.tagLength];
    if (!allowed.includes(bytes.length)) throw invalidTag(bytes.length);
    this.tag = new Uint8Array(bytes);
    return this;
  }
}

export const createCipheriv = (algorithm: string, key: unknown, iv: unknown, options?: Options) =>
  new Cipheriv(algorithm, key, iv, options);
export const createDecipheriv = (algorithm: string, key: unknown, iv: unknown, options?: Options) =>
  new Decipheriv(algorithm, key, iv, options);
