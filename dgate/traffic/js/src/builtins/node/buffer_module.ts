// `node:buffer`. It is separate from `buffer.ts`, so that the global `Buffer` does not load `Blob`.
import { Buffer, INSPECT_MAX_BYTES, isArrayBuffer, kMaxLength, validateBytes } from "dgate:node/buffer";
import * as codec from "dgate:node/codec";
import { invalidType } from "dgate:node/errors";

export { Buffer, INSPECT_MAX_BYTES, kMaxLength };
export const kStringMaxLength = 2 ** 30 - 1;
export const constants = { MAX_LENGTH: kMaxLength, MAX_STRING_LENGTH: kStringMaxLength };

export function SlowBuffer(size: number): Uint8Array {
  return Buffer.alloc(size);
}

function checked(test: (bytes: ArrayBufferView | ArrayBuffer) => boolean, input: unknown): boolean {
  if (ArrayBuffer.isView(input) || isArrayBuffer(input)) return test(input);
  throw invalidType("input", "an instance of ArrayBuffer, Buffer, or TypedArray", input);
}

export const isUtf8 = (input: unknown) => checked(codec.isUtf8, input);
export const isAscii = (input: unknown) => checked(codec.isAscii, input);

/** Characters that the new encoding lacks become question marks. */
export function transcode(source: Uint8Array, fromEncoding: string, toEncoding: string): Uint8Array {
  validateBytes(source, "source");
  const decoded = codec.decode(source, codec.encodingOf(fromEncoding));
  const encoding = codec.encodingOf(toEncoding);
  const missing =
    encoding === "ascii" ? /[\x80-\u{10ffff}]/gu : encoding === "latin1" ? /[\u0100-\u{10ffff}]/gu : undefined;
  return Buffer.from(missing ? decoded.replace(missing, "?") : decoded, encoding);
}

export const { atob, btoa, Blob, File } = globalThis;

export default {
  Buffer,
  SlowBuffer,
  Blob,
  File,
  atob,
  btoa,
  isUtf8,
  isAscii,
  transcode,
  constants,
  kMaxLength,
  kStringMaxLength,
  INSPECT_MAX_BYTES,
};
