// Deep equality of two values, with support for unordered collections and cycles.
//
// Subclasses supply the rules that differ between `toEqual` in `dgate/test` and Node's assertions.

export const isObject = (value: unknown): value is object => typeof value === "object" && value !== null;

export const tagOf = (value: object): string => Object.prototype.toString.call(value);

export const isEnumerable = (object: object, key: PropertyKey): boolean =>
  Object.prototype.propertyIsEnumerable.call(object, key);

/** Whether each item equals a distinct candidate, in any order. Removes the matches from `candidates`. */
export function matchAll<T>(items: T[], candidates: T[], equal: (item: T, candidate: T) => boolean): boolean {
  for (const item of items) {
    const index = candidates.findIndex((candidate) => equal(item, candidate));
    if (index < 0) return false;
    candidates.splice(index, 1);
  }
  return true;
}

export abstract class Comparison {
  /** The pairs currently being compared. A pair that is reached again through a cycle is treated as equal. */
  readonly #inProgress = new Map<object, Set<object>>();

  /** Compares the internal state (everything but enumerable properties) of two objects with the same tag. */
  protected abstract sameState(a: object, b: object): boolean;

  /** Returns the keys of the properties to compare. */
  protected abstract keys(object: object): PropertyKey[];

  /** Whether two values that are neither objects nor identical count as equal. */
  protected samePrimitive(_a: unknown, _b: unknown): boolean {
    return false;
  }

  equal(a: unknown, b: unknown): boolean {
    if (Object.is(a, b)) return true;
    if (!isObject(a) && !isObject(b)) return this.samePrimitive(a, b);
    if (!isObject(a) || !isObject(b) || tagOf(a) !== tagOf(b)) return false;

    const partners = this.#inProgress.get(a) ?? new Set();
    if (partners.has(b)) return true;
    this.#inProgress.set(a, partners.add(b));
    const isEqual = this.sameState(a, b) && this.#sameProperties(a, b);
    partners.delete(b);
    if (partners.size === 0) this.#inProgress.delete(a);
    return isEqual;
  }

  #sameProperties(a: object, b: object): boolean {
    const keys = this.keys(a);
    if (keys.length !== this.keys(b).length) return false;
    for (const key of keys) {
      if (!isEnumerable(b, key) || !this.equal(Reflect.get(a, key), Reflect.get(b, key))) return false;
    }
    return true;
  }
}
