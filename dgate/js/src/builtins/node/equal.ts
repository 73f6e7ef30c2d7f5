// Deep equality, for `assert.deepEqual`, `assert.deepStrictEqual` and `util.isDeepStrictEqual`.
import { compare } from "dgate:node/codec";
import * as types from "dgate:node/types";

type Entry = [key: unknown, value: unknown];

const isObject = (value: unknown): value is object => typeof value === "object" && value !== null;
const tagOf = (value: object) => Object.prototype.toString.call(value);
const enumerable = (object: object, key: PropertyKey) => Object.prototype.propertyIsEnumerable.call(object, key);

function bytesOf(value: object): Uint8Array {
  return ArrayBuffer.isView(value)
    ? new Uint8Array(value.buffer, value.byteOffset, value.byteLength)
    : new Uint8Array(value as ArrayBuffer);
}

class Comparison {
  readonly #strict: boolean;
  /** The pairs that are being compared. A cycle that reaches one again adds no difference. */
  readonly #open = new Map<object, Set<object>>();

  constructor(strict: boolean) {
    this.#strict = strict;
  }

  equal(a: unknown, b: unknown): boolean {
    if (Object.is(a, b)) return true;
    // biome-ignore lint/suspicious/noDoubleEquals: the loose comparison is defined by it
    if (!isObject(a) || !isObject(b)) return !this.#strict && !isObject(a) && !isObject(b) && a == b;
    if (tagOf(a) !== tagOf(b) || (this.#strict && Object.getPrototypeOf(a) !== Object.getPrototypeOf(b))) return false;
    const partners = this.#open.get(a) ?? new Set();
    if (partners.has(b)) return true;
    this.#open.set(a, partners.add(b));
    const same = this.#contents(a, b) && this.#properties(a, b);
    partners.delete(b);
    return same;
  }

  /** Compares what is not in enumerable properties. */
  #contents(a: object, b: object): boolean {
    const fields = (...names: string[]) =>
      names.every((name) => this.equal(Reflect.get(a, name), Reflect.get(b, name)));
    if (Array.isArray(a)) return fields("length");
    if (types.isDate(a) || types.isBoxedPrimitive(a)) return Object.is(a.valueOf(), b.valueOf());
    if (types.isRegExp(a)) return fields("source", "flags", "lastIndex");
    if (a instanceof Error) return fields("name", "message", "cause", "errors");
    if (a instanceof URL) return fields("href");
    if (!this.#strict && (a instanceof Float32Array || a instanceof Float64Array))
      return fields("length") && a.every((item, i) => item === Reflect.get(b, i));
    if (ArrayBuffer.isView(a) || types.isAnyArrayBuffer(a)) return compare(bytesOf(a), bytesOf(b)) === 0;
    if (types.isMap(a) || types.isSet(a))
      return fields("size") && this.#entries(a as Map<unknown, unknown>, b as Map<unknown, unknown>);
    return true;
  }

  /** Compares two maps or two sets, in any order. */
  #entries(a: Map<unknown, unknown>, b: Map<unknown, unknown>): boolean {
    const unmatched = (own: typeof a, other: typeof a): Entry[] =>
      [...own.entries()].filter(
        ([key, value]) => !other.has(key) || (types.isMap(other) && !this.equal(value, other.get(key))),
      );
    const left = unmatched(a, b);
    if (this.#strict && left.some(([key]) => !isObject(key))) return false;
    const rest = left.length === 0 ? [] : unmatched(b, a);
    const isSet = types.isSet(a);
    return left.every(([key, value]) => {
      const at = rest.findIndex((other) => this.equal(key, other[0]) && (isSet || this.equal(value, other[1])));
      return at >= 0 && rest.splice(at, 1);
    });
  }

  #properties(a: object, b: object): boolean {
    const keysOf = (object: object): PropertyKey[] => {
      // The items of a typed array are already compared, and their keys would need much memory.
      const names = types.isTypedArray(object) ? [] : Object.keys(object);
      return this.#strict
        ? [...names, ...Object.getOwnPropertySymbols(object).filter((key) => enumerable(object, key))]
        : names;
    };
    const keys = keysOf(a);
    if (keys.length !== keysOf(b).length) return false;
    for (const key of keys)
      if (!enumerable(b, key) || !this.equal(Reflect.get(a, key), Reflect.get(b, key))) return false;
    return true;
  }
}

export const isDeepEqual = (a: unknown, b: unknown): boolean => new Comparison(false).equal(a, b);
export const isDeepStrictEqual = (a: unknown, b: unknown): boolean => new Comparison(true).equal(a, b);
