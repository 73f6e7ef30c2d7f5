// The matchers for `expect`. Each returns whether a value passes, and throws a `TypeError` if it does not apply to the
// value.

import { isObject } from "dgate:comparison";
import { inspect } from "dgate:console";
import { isClose } from "dgate:test/asymmetric";
import { contentsOf, equal, hasSubset, isAsymmetric, strictlyEqual } from "dgate:test/equality";
import { isSpy, type Recording } from "dgate:test/spies";

// biome-ignore lint/suspicious/noExplicitAny: tests pass any values
type Value = any;

export const show = (value: unknown): string => (inspect as (value: unknown) => string)(value);

function itemsOf(value: Value, matcher: string): unknown[] {
  // Iterating a `Map` or `Headers` yields fresh arrays, so `not.toContain` would always pass.
  const hasPairs = value instanceof Map || (isObject(value) && contentsOf(value)?.pairs !== undefined);
  const isIterable = value?.[Symbol.iterator] !== undefined;
  if (!isIterable || (hasPairs && matcher === "toContain")) {
    throw new TypeError(`${matcher} expects a string, an array or a set`);
  }
  return [...value];
}

/** The keys of a path such as `items[0].name`. A backslash escapes a dot or a bracket. */
function keysOf(path: string): string[] {
  const keys = path.match(/(?:\\.|[^.[\]])+/g) ?? [path];
  return keys.map((key) => key.replace(/\\([.[\]])/g, "$1"));
}

function toHaveProperty(value: Value, path: PropertyKey | PropertyKey[], ...expected: unknown[]): boolean {
  if (value === null || value === undefined) throw new TypeError(`toHaveProperty is for objects, and not ${value}`);
  const isPath = typeof path === "string" && !Object.hasOwn(value, path);
  let found = value;
  for (const key of isPath ? keysOf(path) : [path].flat()) {
    if (found === null || found === undefined || !(key in Object(found))) return false;
    found = found[key];
  }
  return expected.length === 0 || equal(found, expected[0]);
}

function recordingOf(value: unknown): Recording {
  if (!isSpy(value)) throw new TypeError(`${show(value)} is not a spy: create one with fn() or spyOn()`);
  return value.mock;
}

const callsOf = (spy: unknown) => recordingOf(spy).calls;

const returnsOf = (spy: unknown) => recordingOf(spy).results.filter((result) => result.type === "return");

/** `index` counts from 0, or from the end if it is negative. */
function returnedAt(spy: unknown, index: number, expected: unknown): boolean {
  const result = recordingOf(spy).results.at(index);
  return result?.type === "return" && equal(result.value, expected);
}

function indexOfCall(nth: number): number {
  if (!Number.isInteger(nth) || nth < 1) throw new TypeError(`calls count from 1, so there is no call ${show(nth)}`);
  return nth - 1;
}

/** Compares the order of two spies' first calls. Returns false if either was never called. */
const isCalledBefore = (first: unknown, second: unknown) =>
  recordingOf(first).invocationCallOrder[0] < recordingOf(second).invocationCallOrder[0];

export const checks: Record<string, (value: Value, ...args: Value[]) => boolean> = {
  toBe: (value, expected) => Object.is(value, expected),
  toEqual: equal,
  toStrictEqual: strictlyEqual,
  toMatchObject: hasSubset,
  toHaveProperty,
  toMatch: (value, expected) =>
    typeof value === "string" && (expected instanceof RegExp ? value.search(expected) >= 0 : value.includes(expected)),
  toContain: (value, expected) =>
    typeof value === "string"
      ? value.includes(expected)
      : itemsOf(value, "toContain").some((item) => Object.is(item, expected)),
  toContainEqual: (value, expected) => itemsOf(value, "toContainEqual").some((item) => equal(item, expected)),
  toHaveLength: (value, expected) => value?.length === expected,
  toBeInstanceOf: (value, expected) => value instanceof expected,
  toBeDefined: (value) => value !== undefined,
  toBeUndefined: (value) => value === undefined,
  toBeNull: (value) => value === null,
  toBeTruthy: (value) => !!value,
  toBeFalsy: (value) => !value,
  toBeGreaterThan: (value, expected) => value > expected,
  toBeGreaterThanOrEqual: (value, expected) => value >= expected,
  toBeLessThan: (value, expected) => value < expected,
  toBeLessThanOrEqual: (value, expected) => value <= expected,
  toBeCloseTo: isClose,

  toHaveBeenCalled: (spy) => callsOf(spy).length > 0,
  toHaveBeenCalledOnce: (spy) => callsOf(spy).length === 1,
  toHaveBeenCalledTimes: (spy, count) => callsOf(spy).length === count,
  toHaveBeenCalledWith: (spy, ...args) => callsOf(spy).some((call) => equal(call, args)),
  toHaveBeenCalledExactlyOnceWith: (spy, ...args) => equal(callsOf(spy), [args]),
  toHaveBeenLastCalledWith: (spy, ...args) => equal(callsOf(spy).at(-1), args),
  toHaveBeenNthCalledWith: (spy, nth, ...args) => equal(callsOf(spy)[indexOfCall(nth)], args),
  toHaveBeenCalledBefore: isCalledBefore,
  toHaveBeenCalledAfter: (spy, other) => isCalledBefore(other, spy),
  toHaveReturned: (spy) => returnsOf(spy).length > 0,
  toHaveReturnedTimes: (spy, count) => returnsOf(spy).length === count,
  toHaveReturnedWith: (spy, expected) => returnsOf(spy).some((result) => equal(result.value, expected)),
  toHaveLastReturnedWith: (spy, expected) => returnedAt(spy, -1, expected),
  toHaveNthReturnedWith: (spy, nth, expected) => returnedAt(spy, indexOfCall(nth), expected),
};

/** Whether a thrown value matches the argument of `toThrow`. */
export function isExpectedError(thrown: unknown, expected: unknown): boolean {
  if (expected === undefined) return true;
  if (typeof expected === "function") return thrown instanceof expected;
  if (isAsymmetric(expected) || expected instanceof Error) return equal(thrown, expected);
  const message = String(isObject(thrown) ? (thrown as Error).message : thrown);
  return expected instanceof RegExp ? message.search(expected) >= 0 : message.includes(String(expected));
}
