// `node:string_decoder`: decodes chunks of bytes, and keeps an incomplete character for the next chunk.
import { decode, type Encoding, encodingOf, view } from "dgate:node/codec";
import { invalidType } from "dgate:node/errors";

const PENDING = Symbol("pending");
const EMPTY = new Uint8Array(0);

interface Decoder {
  encoding: Encoding;
  [PENDING]: Uint8Array;
  write(chunk: unknown): string;
}

/** Returns the number of trailing bytes that cannot be decoded until the next chunk arrives. */
function incomplete(bytes: Uint8Array, encoding: Encoding): number {
  const { length } = bytes;
  if (encoding === "base64" || encoding === "base64url") return length % 3;
  if (encoding === "utf16le") {
    const odd = length % 2;
    return ((bytes[length - odd - 1] ?? 0) & 0xfc) === 0xd8 ? odd + 2 : odd;
  }
  if (encoding !== "utf8") return 0;
  for (let count = 1; count <= Math.min(3, length); count++) {
    const byte = bytes[length - count] as number;
    const size = Math.clz32(~byte << 24);
    if (size !== 1) return size > count && size <= 4 ? count : 0;
  }
  return 0;
}

// A function and not a class, because packages such as iconv-lite call `StringDecoder.call(this)`.
export function StringDecoder(this: Decoder, encoding?: string): void {
  this.encoding = encodingOf(encoding || undefined);
  Object.defineProperty(this, PENDING, { value: EMPTY, writable: true, configurable: true });
}

Object.assign(StringDecoder.prototype, {
  write(this: Decoder, chunk: unknown): string {
    if (typeof chunk === "string") return chunk;
    if (!ArrayBuffer.isView(chunk)) throw invalidType("buf", "an instance of Buffer, TypedArray, or DataView", chunk);
    const pending = this[PENDING];
    let bytes = new Uint8Array(chunk.buffer, chunk.byteOffset, chunk.byteLength);
    if (pending.length > 0) {
      const joined = new Uint8Array(pending.length + bytes.length);
      joined.set(pending);
      joined.set(bytes, pending.length);
      bytes = joined;
    }
    const end = bytes.length - incomplete(bytes, this.encoding);
    this[PENDING] = bytes.slice(end);
    return decode(view(bytes, 0, end), this.encoding);
  },
  end(this: Decoder, chunk?: unknown): string {
    const text = (chunk === undefined ? "" : this.write(chunk)) + decode(this[PENDING], this.encoding);
    this[PENDING] = EMPTY;
    return text;
  },
});

export default { StringDecoder };
