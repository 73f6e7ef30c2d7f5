// The methods of `Buffer` that read and write numbers, such as `readUInt32BE`.
import { invalidType, nodeError, outOfRange, validateNumber } from "dgate:node/errors";

/** The methods by name. */
export const numberMethods: Record<string, (this: Uint8Array, ...args: never[]) => unknown> = {};

function checkOffset(bytes: Uint8Array, offset: unknown, size: number): asserts offset is number {
  validateNumber(offset, "offset");
  if (bytes[offset] !== undefined && bytes[offset + size - 1] !== undefined) return;
  if (Math.floor(offset) !== offset) throw outOfRange("offset", "an integer", offset);
  if (bytes.length < size)
    throw nodeError(RangeError, "ERR_BUFFER_OUT_OF_BOUNDS", "Attempt to access memory outside buffer bounds");
  throw outOfRange("offset", `>= 0 and <= ${bytes.length - size}`, offset);
}

function checkSize(size: unknown): number {
  validateNumber(size, "byteLength");
  if (Math.floor(size) !== size) throw outOfRange("byteLength", "an integer", size);
  if (size < 1 || size > 6) throw outOfRange("byteLength", ">= 1 and <= 6", size);
  return size;
}

function valueOutOfRange(value: number | bigint, size: number, signed: boolean): Error {
  const bits = size * 8 - Number(signed);
  const n = typeof value === "bigint" ? "n" : "";
  if (size <= 4) return outOfRange("value", `>= ${signed ? -(2 ** bits) : 0} and <= ${2 ** bits - 1}`, value);
  return outOfRange("value", `>= ${signed ? `-(2${n} ** ${bits}${n})` : `0${n}`} and < 2${n} ** ${bits}${n}`, value);
}

function read(bytes: Uint8Array, offset: unknown, size: number, signed: boolean, littleEndian: boolean): number {
  checkOffset(bytes, offset, size);
  let value = 0;
  for (let i = 0; i < size; i++) value = value * 256 + (bytes[offset + (littleEndian ? size - 1 - i : i)] as number);
  return signed && value >= 2 ** (size * 8 - 1) ? value - 2 ** (size * 8) : value;
}

function write(
  bytes: Uint8Array,
  input: number,
  offset: unknown,
  size: number,
  signed: boolean,
  littleEndian: boolean,
): number {
  const value = +input;
  const limit = 2 ** (size * 8 - Number(signed));
  if (value > limit - 1 || value < (signed ? -limit : 0)) throw valueOutOfRange(value, size, signed);
  checkOffset(bytes, offset, size);
  let rest = Math.trunc(value);
  for (let i = 0; i < size; i++, rest = Math.floor(rest / 256))
    bytes[offset + (littleEndian ? i : size - 1 - i)] = rest;
  return offset + size;
}

function dataView(bytes: Uint8Array, offset: unknown, size: number): DataView {
  checkOffset(bytes, offset, size);
  return new DataView(bytes.buffer, bytes.byteOffset + offset, size);
}

for (const order of ["LE", "BE"]) {
  const littleEndian = order === "LE";
  for (const type of ["Int", "UInt"]) {
    const signed = type === "Int";
    for (const size of [1, 2, 4]) {
      const name = `${type}${size * 8}${size === 1 ? "" : order}`;
      numberMethods[`read${name}`] = function (offset: number = 0) {
        return read(this, offset, size, signed, littleEndian);
      };
      numberMethods[`write${name}`] = function (value: number, offset: number = 0) {
        return write(this, value, offset, size, signed, littleEndian);
      };
    }
    numberMethods[`read${type}${order}`] = function (offset: number, size: number) {
      validateNumber(offset, "offset");
      return read(this, offset, checkSize(size), signed, littleEndian);
    };
    numberMethods[`write${type}${order}`] = function (value: number, offset: number, size: number) {
      return write(this, value, offset, checkSize(size), signed, littleEndian);
    };
    numberMethods[`readBig${type}64${order}`] = function (offset: number = 0) {
      return dataView(this, offset, 8)[signed ? "getBigInt64" : "getBigUint64"](0, littleEndian);
    };
    numberMethods[`writeBig${type}64${order}`] = function (value: bigint, offset: number = 0) {
      if (typeof value !== "bigint") throw invalidType("value", "of type bigint", value);
      if (BigInt[signed ? "asIntN" : "asUintN"](64, value) !== value) throw valueOutOfRange(value, 8, signed);
      dataView(this, offset, 8).setBigUint64(0, value, littleEndian);
      return offset + 8;
    };
  }
  for (const [type, size, kind] of [
    ["Float", 4, "Float32"],
    ["Double", 8, "Float64"],
  ] as const) {
    numberMethods[`read${type}${order}`] = function (offset: number = 0) {
      return dataView(this, offset, size)[`get${kind}`](0, littleEndian);
    };
    numberMethods[`write${type}${order}`] = function (value: number, offset: number = 0) {
      dataView(this, offset, size)[`set${kind}`](0, value, littleEndian);
      return offset + size;
    };
  }
}

for (const [name, method] of Object.entries(numberMethods)) numberMethods[name.replace("UInt", "Uint")] = method;
