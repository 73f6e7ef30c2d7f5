// Deep equality, for `assert.deepEqual`, `assert.deepStrictEqual` and `util.isDeepStrictEqual`.
import { Comparison, isEnumerable, isObject, matchAll } from "dgate:comparison";
import { compare } from "dgate:node/codec";
import * as types from "dgate:node/types";

type Entry = [key: unknown, value: unknown];

function bytesOf(value: object): Uint8Array {
  return ArrayBuffer.isView(value)
    ? new Uint8Array(value.buffer, value.byteOffset, value.byteLength)
    : new Uint8Array(value as ArrayBuffer);
}

class NodeComparison extends Comparison {
  readonly #strict: boolean;

  constructor(strict: boolean) {
    super();
    this.#strict = strict;
  }

  protected override samePrimitive(a: unknown, b: unknown): boolean {
    // biome-ignore lint/suspicious/noDoubleEquals: loose equality is intended
    return !this.#strict && a == b;
  }

  protected sameState(a: object, b: object): boolean {
    if (this.#strict && Object.getPrototypeOf(a) !== Object.getPrototypeOf(b)) return false;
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
    return matchAll(
      left,
      rest,
      ([key, value], other) => this.equal(key, other[0]) && (isSet || this.equal(value, other[1])),
    );
  }

  protected keys(object: object): PropertyKey[] {
    // `sameState` already compares typed array elements, and listing their keys would use a lot of memory.
    const names = types.isTypedArray(object) ? [] : Object.keys(object);
    if (!this.#strict) return names;
    const symbols = Object.getOwnPropertySymbols(object).filter((key) => isEnumerable(object, key));
    return [...names, ...symbols];
  }
}

export const isDeepEqual = (a: unknown, b: unknown): boolean => new NodeComparison(false).equal(a, b);
export const isDeepStrictEqual = (a: unknown, b: unknown): boolean => new NodeComparison(true).equal(a, b);
