// Converts between strings and bytes in Node's encodings, and compares and searches bytes.
import { natives } from "dgate:idl";
import { nodeError } from "dgate:node/errors";

export type Encoding = "utf8" | "utf16le" | "latin1" | "ascii" | "base64" | "base64url" | "hex";

const native = natives<{
  encode(text: string, encoding: Encoding): Uint8Array<ArrayBuffer>;
  decode(bytes: Uint8Array, encoding: Encoding): string | undefined;
  utf8Length(text: string): number;
  isUtf8(bytes: ArrayBufferView | ArrayBuffer): boolean;
  isAscii(bytes: ArrayBufferView | ArrayBuffer): boolean;
  compare(a: Uint8Array, b: Uint8Array): number;
  find(haystack: Uint8Array, needle: Uint8Array, last: boolean): number | undefined;
}>("dgate:node/codec");

export const { encode, utf8Length, isUtf8, isAscii, compare } = native;

// The engine implements these methods, but TypeScript's ES2023 library does not declare them.
const { toHex, toBase64 } = Uint8Array.prototype as unknown as { toHex(): string; toBase64(options?: object): string };

const NAMES = new Map<string, Encoding>([
  ...(["utf8", "utf16le", "latin1", "ascii", "base64", "base64url", "hex"] as const).map(
    (name) => [name, name] as const,
  ),
  ["utf-8", "utf8"],
  ["utf-16le", "utf16le"],
  ["ucs2", "utf16le"],
  ["ucs-2", "utf16le"],
  ["binary", "latin1"],
]);

export const findEncoding = (name: unknown): Encoding | undefined =>
  NAMES.get(name as string) ?? NAMES.get(`${name}`.toLowerCase());

export function encodingOf(name: unknown): Encoding {
  const found = name === undefined ? "utf8" : findEncoding(name);
  if (found === undefined) throw nodeError(TypeError, "ERR_UNKNOWN_ENCODING", `Unknown encoding: ${name}`);
  return found;
}

/** Returns a view of a range of `bytes`. Avoids `subarray`, which would call a subclass's constructor. */
export const view = (bytes: Uint8Array, start: number, end: number): Uint8Array =>
  start === 0 && end === bytes.length ? bytes : new Uint8Array(bytes.buffer, bytes.byteOffset + start, end - start);

export function decode(bytes: Uint8Array, encoding: Encoding): string {
  if (encoding === "hex") return toHex.call(bytes);
  if (encoding === "base64") return toBase64.call(bytes);
  if (encoding === "base64url") return toBase64.call(bytes, { alphabet: "base64url", omitPadding: true });
  return native.decode(bytes, encoding) ?? codeUnits(bytes);
}

/** Decodes UTF-16 and keeps lone surrogates. */
function codeUnits(bytes: Uint8Array): string {
  const units = new Uint16Array(new Uint8Array(bytes).buffer, 0, bytes.length >>> 1);
  const parts = [];
  for (let at = 0; at < units.length; at += 4096)
    parts.push(Reflect.apply(String.fromCharCode, null, units.subarray(at, at + 4096)));
  return parts.join("");
}

/** Searches for `needle`, forwards or backwards, starting at `from`. Returns -1 if it is not found. */
export function find(haystack: Uint8Array, needle: Uint8Array, from: number, backwards: boolean): number {
  // The native function copies its input, so search in growing windows to keep a loop over all matches linear.
  for (let size = 256 + needle.length; ; size *= 4) {
    const start = backwards ? Math.max(0, from - size) : from;
    const end = Math.min(haystack.length, from + (backwards ? needle.length : size));
    const found = native.find(view(haystack, start, end), needle, backwards);
    if (found !== undefined) return start + found;
    if (backwards ? start === 0 : end === haystack.length) return -1;
  }
}
