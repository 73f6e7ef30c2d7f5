// Asymmetric matchers such as `expect.any(Number)`, which can appear at any depth in an expected value.

import { isObject } from "dgate:comparison";
import { type Asymmetric, equal } from "dgate:test/equality";

type Accepts = (value: unknown) => boolean;

class Matcher implements Asymmetric {
  readonly #accepts: Accepts;

  constructor(name: string, sample: unknown, accepts: Accepts) {
    this.#accepts = accepts;
    // Failure messages display this property: `Matcher { any: [class Number] }`.
    Object.assign(this, { [name]: sample });
  }

  asymmetricMatch(value: unknown): boolean {
    return this.#accepts(value);
  }
}

/** The results of `typeof` that count as instances of a class. */
const PRIMITIVES = new Map<unknown, string>([
  [String, "string"],
  [Number, "number"],
  [Boolean, "boolean"],
  [BigInt, "bigint"],
  [Symbol, "symbol"],
]);

export const isClose = (value: number, expected: number, digits = 2) =>
  value === expected || Math.abs(value - expected) < 10 ** -digits / 2;

function any(type: unknown): Matcher {
  if (typeof type !== "function") {
    throw new TypeError("expect.any needs a class, such as Number; for any value, use expect.anything()");
  }
  // As in Vitest, `Object` matches null but not functions.
  if (type === Object) return new Matcher("any", type, (value) => typeof value === "object");
  return new Matcher("any", type, (value) => PRIMITIVES.get(type) === typeof value || value instanceof type);
}

const anything = () => new Matcher("anything", true, (value) => value !== null && value !== undefined);

function objectContaining(sample: unknown): Accepts {
  if (!isObject(sample)) throw new TypeError("expect.objectContaining needs an object");
  const has = (value: object, key: PropertyKey) =>
    key in value && equal(Reflect.get(value, key), Reflect.get(sample, key));
  return (value) => Reflect.ownKeys({ ...sample }).every((key) => has(Object(value), key));
}

function arrayContaining(sample: unknown): Accepts {
  if (!Array.isArray(sample)) throw new TypeError("expect.arrayContaining needs an array");
  return (value) => sample.every((wanted) => Array.isArray(value) && value.some((item) => equal(item, wanted)));
}

function stringContaining(sample: unknown): Accepts {
  if (typeof sample !== "string") throw new TypeError("expect.stringContaining needs a string");
  return (value) => typeof value === "string" && value.includes(sample);
}

function stringMatching(sample: unknown): Accepts {
  if (typeof sample !== "string" && !(sample instanceof RegExp)) {
    throw new TypeError("expect.stringMatching needs a string or a regular expression");
  }
  return (value) => typeof value === "string" && value.search(sample) >= 0;
}

function closeTo(sample: unknown, digits?: number): Accepts {
  if (typeof sample !== "number") throw new TypeError("expect.closeTo needs a number");
  return (value) => typeof value === "number" && isClose(value, sample, digits);
}

/** The matchers that also exist in `expect.not`. */
const INVERTIBLE = { objectContaining, arrayContaining, stringContaining, stringMatching, closeTo };

function invertible(isInverted: boolean) {
  const entries = Object.entries(INVERTIBLE).map(([name, create]) => {
    const matcher = (sample: unknown, digits?: number) => {
      const accepts = create(sample, digits);
      return new Matcher(isInverted ? `not.${name}` : name, sample, (value) => accepts(value) !== isInverted);
    };
    return [name, matcher];
  });
  return Object.fromEntries(entries);
}

/** The static methods of `expect`. */
export const asymmetricMatchers = { any, anything, ...invertible(false), not: invertible(true) };
