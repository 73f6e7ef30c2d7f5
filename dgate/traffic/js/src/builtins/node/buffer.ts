// The global `Buffer`. The other `node:buffer` exports are in `buffer_module.ts`.
//
// Every buffer has its own memory. Node's shared pool would let one request read the bytes of another.
import * as codec from "dgate:node/codec";
import {
  invalidType,
  invalidValue,
  nodeError,
  outOfRange,
  validateInteger,
  validateNumber,
  validateString,
} from "dgate:node/errors";
import { numberMethods } from "dgate:node/numbers";

const { encode, encodingOf, findEncoding, view } = codec;
const { fill, indexOf, lastIndexOf } = Uint8Array.prototype;
const BYTES = "an instance of Buffer or Uint8Array";

export const kMaxLength = 2 ** 31 - 1;
export const INSPECT_MAX_BYTES = 50;

/** The class of all `Buffer` instances. `Buffer` itself cannot be a class, because packages call it without `new`. */
class Bytes extends Uint8Array {}

export const isArrayBuffer = (value: unknown): value is ArrayBuffer =>
  value instanceof ArrayBuffer || value instanceof SharedArrayBuffer;

export function validateBytes(value: unknown, name: string): asserts value is Uint8Array {
  if (!(value instanceof Uint8Array)) throw invalidType(name, BYTES, value);
}

function allocate(size: unknown): Bytes {
  validateNumber(size, "size");
  if (!(size >= 0 && size <= kMaxLength)) throw outOfRange("size", `>= 0 && <= ${kMaxLength}`, size);
  return new Bytes(size);
}

const outOfBounds = (name: string) =>
  nodeError(RangeError, "ERR_BUFFER_OUT_OF_BOUNDS", `"${name}" is outside of buffer bounds`);

function fromArrayBuffer(memory: ArrayBuffer, offset: unknown, length: unknown): Bytes {
  const start = Number(offset) || 0;
  const available = memory.byteLength - start;
  if (available < 0) throw outOfBounds("offset");
  const size = length === undefined ? available : Math.max(Number(length) || 0, 0);
  if (size > available) throw outOfBounds("length");
  return new Bytes(memory, start, size);
}

function copyOf(list: ArrayLike<number>): Bytes {
  const bytes = new Bytes(Math.max(list.length, 0));
  if (bytes.length > 0) bytes.set(list);
  return bytes;
}

function from(value: unknown, second?: unknown, length?: unknown): Bytes {
  if (typeof value === "string")
    return new Bytes(encode(value, typeof second === "string" && second ? encodingOf(second) : "utf8").buffer);
  if (typeof value === "object" && value !== null) {
    if (isArrayBuffer(value)) return fromArrayBuffer(value, second, length);
    const object = value as {
      length?: unknown;
      buffer?: unknown;
      type?: unknown;
      data?: unknown;
      [Symbol.toPrimitive]?(hint: string): unknown;
    };
    const inner: unknown = object.valueOf?.();
    if (inner !== value && inner !== null && (typeof inner === "string" || typeof inner === "object"))
      return from(inner, second, length);
    if (typeof object.length === "number") return copyOf(value as ArrayLike<number>);
    if (object.length !== undefined || isArrayBuffer(object.buffer)) return new Bytes(0);
    if (object.type === "Buffer" && Array.isArray(object.data)) return copyOf(object.data);
    const text = object[Symbol.toPrimitive]?.("string");
    if (typeof text === "string") return from(text, second);
  }
  throw invalidType(
    "first argument",
    "of type string or an instance of Buffer, ArrayBuffer, or Array or an Array-like Object",
    value,
  );
}

function construct(value: unknown, second?: unknown, length?: unknown): Bytes {
  if (typeof value !== "number") return from(value, second, length);
  if (typeof second === "string") throw invalidType("string", "of type string", value);
  return allocate(value);
}

function compare(a: unknown, b: unknown): number {
  validateBytes(a, "buf1");
  validateBytes(b, "buf2");
  return codec.compare(a, b);
}

const statics = {
  poolSize: 8192,
  from,
  of: (...items: number[]) => copyOf(items),
  alloc(size: number, value?: unknown, encoding?: string) {
    const bytes = allocate(size);
    return value === undefined || size === 0 ? bytes : methods.fill.call(bytes, value, 0, bytes.length, encoding);
  },
  allocUnsafe: allocate,
  allocUnsafeSlow: allocate,
  copyBytesFrom(source: Uint8Array<ArrayBuffer>, offset = 0, length?: number) {
    if (!ArrayBuffer.isView(source) || source instanceof DataView)
      throw invalidType("view", "an instance of TypedArray", source);
    validateInteger(offset, "offset", 0, Number.MAX_SAFE_INTEGER);
    if (length !== undefined) validateInteger(length, "length", 0, Number.MAX_SAFE_INTEGER);
    const part = source.subarray(offset, offset + (length ?? source.length));
    return copyOf(new Uint8Array(part.buffer, part.byteOffset, part.byteLength));
  },
  isBuffer: (value: unknown) => value instanceof Bytes,
  isEncoding: (name: unknown) => typeof name === "string" && findEncoding(name) !== undefined,
  compare,
  concat(list: Uint8Array[], length?: number) {
    if (!Array.isArray(list)) throw invalidType("list", "an instance of Array", list);
    if (list.length === 0) return new Bytes(0);
    if (length !== undefined) validateInteger(length, "length");
    let total = 0;
    let at = 0;
    for (const [i, part] of list.entries()) {
      validateBytes(part, `list[${i}]`);
      total += part.length;
    }
    const joined = allocate(length ?? total);
    for (const part of list) {
      const size = Math.min(part.length, joined.length - at);
      joined.set(view(part, 0, size), at);
      at += size;
    }
    return joined;
  },
  byteLength(value: unknown, name?: string) {
    if (ArrayBuffer.isView(value) || isArrayBuffer(value)) return value.byteLength;
    if (typeof value !== "string")
      throw invalidType("string", "of type string or an instance of Buffer or ArrayBuffer", value);
    const encoding = findEncoding(name) ?? "utf8";
    if (encoding === "utf8") return codec.utf8Length(value);
    if (encoding.startsWith("base64"))
      return Math.floor(((value.length - (value.endsWith("==") ? 2 : Number(value.endsWith("=")))) * 3) / 4);
    return encoding === "hex" ? value.length >>> 1 : value.length * (encoding === "utf16le" ? 2 : 1);
  },
};

function search(bytes: Uint8Array, value: unknown, offset: unknown, name: unknown, backwards: boolean): number {
  if (typeof offset === "string") return search(bytes, value, undefined, offset, backwards);
  let at = Math.trunc(Number(offset));
  if (Number.isNaN(at)) at = backwards ? bytes.length : 0;
  if (typeof value === "number") return (backwards ? lastIndexOf : indexOf).call(bytes, value & 255, at);
  const needle = typeof value === "string" ? encode(value, encodingOf(name)) : value;
  if (!(needle instanceof Uint8Array)) throw invalidType("value", `one of type number or string or ${BYTES}`, value);
  if (at < 0) at += bytes.length;
  if (at < 0 && backwards && needle.length > 0) return -1;
  at = Math.min(Math.max(at, 0), bytes.length);
  if (needle.length === 0) return at;
  let found = codec.find(bytes, needle, at, backwards);
  // UTF-16 code units start at even offsets, so skip misaligned matches.
  while (found % 2 === 1 && findEncoding(name) === "utf16le")
    found = codec.find(bytes, needle, found + (backwards ? -1 : 1), backwards);
  return found;
}

function swap(bytes: Uint8Array, size: number): Uint8Array {
  if (bytes.length % size !== 0)
    throw nodeError(RangeError, "ERR_INVALID_BUFFER_SIZE", `Buffer size must be a multiple of ${size * 8}-bits`);
  for (let at = 0; at < bytes.length; at += size) {
    for (let i = at, j = at + size - 1; i < j; i++, j--) {
      const byte = bytes[i] as number;
      bytes[i] = bytes[j] as number;
      bytes[j] = byte;
    }
  }
  return bytes;
}

const integer = (value: unknown) => Math.trunc(Number(value)) || 0;
const clamp = (value: number, max: number) => Math.min(Math.max(value, 0), max);

function position(value: unknown, length: number): number {
  const at = integer(value);
  return clamp(at < 0 ? at + length : at, length);
}

function subarray(this: Uint8Array<ArrayBuffer>, start?: number, end?: number): Bytes {
  const first = position(start, this.length);
  const last = end === undefined ? this.length : position(end, this.length);
  return new Bytes(this.buffer, this.byteOffset + first, Math.max(last - first, 0));
}

function text(this: Uint8Array, encoding?: string, start?: number, end?: number): string {
  const first = clamp(integer(start), this.length);
  const last = end === undefined ? this.length : clamp(integer(end), this.length);
  return last <= first ? "" : codec.decode(view(this, first, last), encodingOf(encoding));
}

function inspect(this: Uint8Array): string {
  const more = this.length - INSPECT_MAX_BYTES;
  const preview = text.call(this, "hex", 0, INSPECT_MAX_BYTES).replace(/..(?!$)/g, "$& ");
  return `<Buffer ${preview}${more > 0 ? ` ... ${more} more byte${more > 1 ? "s" : ""}` : ""}>`;
}

const methods = {
  subarray,
  slice: subarray,
  toString: text,
  toLocaleString: text,
  inspect,
  [Symbol.for("nodejs.util.inspect.custom")]: inspect,
  toJSON(this: Uint8Array) {
    return { type: "Buffer", data: Array.from(this) };
  },
  write(this: Uint8Array, value: string, offset?: number | string, length?: number | string, name?: string): number {
    if (typeof offset === "string" && length === undefined) return methods.write.call(this, value, 0, offset);
    if (typeof length === "string") return methods.write.call(this, value, offset, undefined, length);
    const start = offset === undefined ? 0 : offset;
    validateInteger(start, "offset", 0, this.length);
    if (length !== undefined) validateInteger(length, "length", 0, this.length);
    validateString(value, "string");
    const encoding = encodingOf(name || undefined);
    const bytes = encode(value, encoding);
    let size = Math.min(bytes.length, length ?? this.length, this.length - start);
    // Never write a partial character.
    if (encoding === "utf16le") size -= size % 2;
    if (encoding === "utf8") while (((bytes[size] ?? 0) & 0xc0) === 0x80) size--;
    this.set(view(bytes, 0, size), start);
    return size;
  },
  fill(this: Uint8Array, value: unknown, offset?: number | string, end?: number | string, name?: string): Uint8Array {
    if (typeof value === "string" && typeof offset === "string")
      return methods.fill.call(this, value, 0, undefined, offset);
    if (typeof value === "string" && typeof end === "string")
      return methods.fill.call(this, value, offset, undefined, end);
    const pattern = typeof value === "string" ? encode(value, encodingOf(name || undefined)) : value;
    const [first, last] = offset === undefined ? [0, this.length] : [offset, end ?? this.length];
    validateInteger(first, "offset");
    validateInteger(last, "end", 0, this.length);
    if (first >= last) return this;
    if (value === "" || !ArrayBuffer.isView(pattern)) return fill.call(this, Number(value) & 255, first, last);
    if (pattern.byteLength === 0) throw invalidValue("value", value);
    const size = Math.min(pattern.byteLength, last - first);
    this.set(new Uint8Array(pattern.buffer, pattern.byteOffset, size), first);
    for (let done = size; done < last - first; done *= 2)
      this.copyWithin(first + done, first, Math.min(first + done, last - done));
    return this;
  },
  copy(this: Uint8Array, target: Uint8Array, targetStart?: number, sourceStart?: number, sourceEnd?: number) {
    validateBytes(target, "target");
    const to = integer(targetStart);
    const first = integer(sourceStart);
    const last = sourceEnd === undefined ? this.length : integer(sourceEnd);
    if (to < 0) throw outOfRange("targetStart", ">= 0", to);
    if (first < 0 || first > this.length) throw outOfRange("sourceStart", `>= 0 && <= ${this.length}`, first);
    if (last < 0) throw outOfRange("sourceEnd", ">= 0", last);
    const size = Math.min(last - first, this.length - first, target.length - to);
    if (size <= 0) return 0;
    target.set(view(this, first, first + size), to);
    return size;
  },
  equals(this: Uint8Array, other: Uint8Array) {
    validateBytes(other, "otherBuffer");
    return this.length === other.length && codec.compare(this, other) === 0;
  },
  compare(
    this: Uint8Array,
    target: Uint8Array,
    targetStart = 0,
    targetEnd = target?.length,
    sourceStart = 0,
    sourceEnd = this.length,
  ) {
    validateBytes(target, "target");
    validateInteger(targetStart, "targetStart");
    validateInteger(targetEnd, "targetEnd", 0, target.length);
    validateInteger(sourceStart, "sourceStart");
    validateInteger(sourceEnd, "sourceEnd", 0, this.length);
    return codec.compare(
      view(this, Math.min(sourceStart, sourceEnd), sourceEnd),
      view(target, Math.min(targetStart, targetEnd), targetEnd),
    );
  },
  indexOf(this: Uint8Array, value: unknown, offset?: unknown, encoding?: string) {
    return search(this, value, offset, encoding, false);
  },
  lastIndexOf(this: Uint8Array, value: unknown, offset?: unknown, encoding?: string) {
    return search(this, value, offset, encoding, true);
  },
  includes(this: Uint8Array, value: unknown, offset?: unknown, encoding?: string) {
    return search(this, value, offset, encoding, false) !== -1;
  },
  swap16(this: Uint8Array) {
    return swap(this, 2);
  },
  swap32(this: Uint8Array) {
    return swap(this, 4);
  },
  swap64(this: Uint8Array) {
    return swap(this, 8);
  },
};

// Methods such as `utf8Slice` and `latin1Write` are undocumented in Node, but parsers such as busboy call them.
for (const encoding of ["utf8", "ucs2", "latin1", "ascii", "base64", "base64url", "hex"]) {
  Object.assign(Bytes.prototype, {
    [`${encoding}Slice`](this: Uint8Array, start?: number, end?: number) {
      return text.call(this, encoding, start, end);
    },
    [`${encoding}Write`](this: Uint8Array, value: string, offset?: number, length?: number) {
      return methods.write.call(this, value, offset, Math.min(length ?? this.length, this.length), encoding);
    },
  });
}

// The members are enumerable, because packages such as safe-buffer copy them with for-in.
Object.assign(Bytes.prototype, methods, numberMethods, { constructor: construct });
Object.defineProperty(Object.assign(construct, statics, { prototype: Bytes.prototype }), "name", { value: "Buffer" });
Object.defineProperty(construct, Symbol.species, { value: Bytes, configurable: true });
Object.setPrototypeOf(construct, Uint8Array);

export const Buffer = construct as unknown as BufferConstructor;
