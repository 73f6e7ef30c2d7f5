// Deep equality for the `toEqual`, `toStrictEqual` and `toMatchObject` matchers.

import { Comparison, isEnumerable, isObject, matchAll, tagOf } from "dgate:comparison";
import { contents } from "dgate:contents";
import { bytesOf } from "dgate:idl";

/** An asymmetric matcher such as `expect.any(Number)`, which equals every value that it accepts. */
export interface Asymmetric {
  asymmetricMatch(value: unknown): boolean;
}

export const isAsymmetric = (value: unknown): value is Asymmetric =>
  isObject(value) && "asymmetricMatch" in value && typeof value.asymmetricMatch === "function";

/** The internal state of a web platform object, such as `Headers`. */
interface Contents {
  unique?: boolean;
  pairs?: unknown;
  fields?: unknown;
  body?(): unknown;
}

export const contentsOf = contents as (object: object) => Contents | undefined;

const BOXED = [Number, String, Boolean, BigInt, Symbol];
/** Types that are compared by identity, because their state cannot be read. */
const OPAQUE = [Promise, WeakMap, WeakSet, WeakRef];
/** Types that are compared by internal state, ignoring their properties. */
const STATE_ONLY = [Date, RegExp, Error, Iterator, ArrayBuffer, Set, Map, ...BOXED];

const isOneOf = (value: object, types: { prototype: object }[]) =>
  types.some((type) => Object.prototype.isPrototypeOf.call(type.prototype, value));

const enumerableKeys = (object: object) => Reflect.ownKeys(object).filter((key) => isEnumerable(object, key));

/** Implements `toEqual`, which ignores classes and `undefined` properties. */
class LooseComparison extends Comparison {
  override equal(a: unknown, b: unknown): boolean {
    if (isAsymmetric(b) && !isAsymmetric(a)) return b.asymmetricMatch(a);
    if (isAsymmetric(a) && !isAsymmetric(b)) return a.asymmetricMatch(b);
    return super.equal(a, b);
  }

  protected sameState(a: object, b: object): boolean {
    if (Array.isArray(a) !== Array.isArray(b)) return false;
    if (a instanceof Date) return Object.is(a.getTime(), (b as Date).getTime());
    if (a instanceof RegExp) return String(a) === String(b);
    if (a instanceof Error) return a.name === (b as Error).name && a.message === (b as Error).message;
    if (isOneOf(a, BOXED)) return Object.is(a.valueOf(), b.valueOf());
    if (isOneOf(a, OPAQUE)) return false;
    if (a instanceof Iterator) return b instanceof Iterator && this.equal([...a], [...b]);
    if (!this.#sameContents(contentsOf(a), contentsOf(b))) return false;
    if (a instanceof DataView || a instanceof ArrayBuffer) {
      return this.equal(bytesOf(a, "expect"), bytesOf(b, "expect"));
    }
    if (a instanceof Set || a instanceof Map) return this.#sameInAnyOrder([...a], [...(b as Set<unknown>)]);
    if (ArrayBuffer.isView(a) || Array.isArray(a)) return this.#sameInOrder(a as unknown[], b as unknown[]);
    return true;
  }

  protected keys(object: object): PropertyKey[] {
    if (Array.isArray(object) || ArrayBuffer.isView(object) || isOneOf(object, STATE_ONLY)) return [];
    return enumerableKeys(object).filter((key) => Reflect.get(object, key) !== undefined);
  }

  #sameInOrder(a: unknown[], b: unknown[]): boolean {
    if (a.length !== b.length) return false;
    for (let at = 0; at < a.length; at++) {
      if (!this.equal(a[at], b[at])) return false;
    }
    return true;
  }

  #sameInAnyOrder(a: unknown[], b: unknown[]): boolean {
    return a.length === b.length && matchAll(a, b, (item, other) => this.equal(item, other));
  }

  /** Compares the state of two web platform objects. Returns true if neither value is such an object. */
  #sameContents(a?: Contents, b?: Contents): boolean {
    if (a === undefined || b === undefined) return a === b;
    if (a.unique || !this.equal(a.pairs ?? a.fields, b.pairs ?? b.fields)) return false;
    if (a.body === undefined) return true;
    const left = a.body();
    const right = b.body?.();
    // Throw for streamed bodies, because either boolean result could let a test pass incorrectly.
    if (left === undefined || right === undefined) {
      throw new TypeError("a body that is a stream cannot be compared: compare the result of `text()` or `json()`");
    }
    return this.equal(left, right);
  }
}

/** Returns an object's class, ignoring any own property named `constructor`. */
const classOf = (object: object): unknown => Object.getPrototypeOf(object)?.constructor;

/** Implements `toStrictEqual`, which also compares classes, `undefined` properties, array holes and error details. */
class StrictComparison extends LooseComparison {
  protected override sameState(a: object, b: object): boolean {
    if (classOf(a) !== classOf(b)) return false;
    // The elements are compared as properties.
    if (Array.isArray(a)) return a.length === (b as unknown[]).length;
    const cause = b instanceof Error ? b.cause : undefined;
    if (cause !== undefined && !this.equal((a as Error).cause, cause)) return false;
    return super.sameState(a, b);
  }

  protected override keys(object: object): PropertyKey[] {
    return ArrayBuffer.isView(object) ? [] : enumerableKeys(object);
  }
}

export const equal = (value: unknown, expected: unknown) => new LooseComparison().equal(value, expected);

export const strictlyEqual = (value: unknown, expected: unknown) => new StrictComparison().equal(value, expected);

/** Whether a value has at least the properties of `expected`, at any depth. Arrays must have the same length. */
export function hasSubset(value: unknown, expected: unknown): boolean {
  if (Array.isArray(expected)) {
    if (!Array.isArray(value) || value.length !== expected.length) return false;
    return [...expected].every((item, at) => hasSubset(value[at], item));
  }
  const isPlain = isObject(expected) && tagOf(expected) === "[object Object]" && !isAsymmetric(expected);
  if (!isPlain) return equal(value, expected);
  if (!isObject(value)) return false;
  return Reflect.ownKeys(expected).every((key) => {
    const expectedValue = Reflect.get(expected, key);
    const found = Reflect.get(value, key);
    return expectedValue === undefined ? found === undefined : key in value && hasSubset(found, expectedValue);
  });
}
