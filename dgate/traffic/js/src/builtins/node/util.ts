// The `node:util` module. `inspect`, `format` and `types` are implemented in separate files.
import { isDeepStrictEqual } from "dgate:node/equal";
import { invalidType, nodeError, validateFunction, validateString } from "dgate:node/errors";
import { format, formatWithOptions } from "dgate:node/format";
import { inspect } from "dgate:node/inspect";
import { withoutColors } from "dgate:node/layout";
import types from "dgate:node/types";

type Callable = (this: unknown, ...args: unknown[]) => unknown;

export { format, formatWithOptions, inspect, isDeepStrictEqual, types };
export const { TextDecoder, TextEncoder } = globalThis;

const PROMISIFIED = Symbol.for("nodejs.util.promisify.custom");

/** Special-cases `setTimeout`, which takes its callback first. */
function promisedTimer(original: unknown): Callable | undefined {
  if (original !== setTimeout) return undefined;
  return (delay, value) => new Promise((resolve) => setTimeout(() => resolve(value), delay as number));
}

export function promisify(original: Callable): Callable {
  validateFunction(original, "original");
  function promised(this: unknown, ...args: unknown[]) {
    return new Promise((resolve, reject) =>
      original.call(this, ...args, (error: unknown, value: unknown) => (error ? reject(error) : resolve(value))),
    );
  }
  const custom = Reflect.get(original, PROMISIFIED) || promisedTimer(original);
  if (custom) validateFunction(custom, "util.promisify.custom");
  else
    Object.defineProperties(Object.setPrototypeOf(promised, Object.getPrototypeOf(original)), propertiesOf(original));
  return Object.defineProperty(custom ?? promised, PROMISIFIED, { value: custom ?? promised, configurable: true });
}

promisify.custom = PROMISIFIED;

/** Returns the properties to copy from a function to its wrapper. */
function propertiesOf(original: Callable): PropertyDescriptorMap {
  const { prototype: _, ...properties } = Object.getOwnPropertyDescriptors(original);
  return properties;
}

export function callbackify(original: Callable): Callable {
  validateFunction(original, "original");
  function callbackified(this: unknown, ...args: unknown[]) {
    const callback = args.pop() as Callable;
    validateFunction(callback, "last argument");
    const falsy = (reason: unknown) =>
      Object.assign(nodeError(Error, "ERR_FALSY_VALUE_REJECTION", "Promise was rejected with falsy value"), { reason });
    (original.apply(this, args) as Promise<unknown>).then(
      (value) => queueMicrotask(() => callback.call(this, null, value)),
      (error) => queueMicrotask(() => callback.call(this, error || falsy(error))),
    );
  }
  return Object.defineProperties(callbackified, {
    ...propertiesOf(original),
    name: { value: `${original.name}Callbackified`, configurable: true },
    length: { value: original.length + 1, configurable: true },
  });
}

export function inherits(child: Callable, parent: Callable): void {
  if (child === undefined || child === null) throw invalidType("ctor", "of type function", child);
  if (parent === undefined || parent === null) throw invalidType("superCtor", "of type function", parent);
  if (parent.prototype === undefined) throw invalidType("superCtor.prototype", "of type object", undefined);
  Object.defineProperty(child, "super_", { value: parent, writable: true, configurable: true });
  Object.setPrototypeOf(child.prototype, parent.prototype);
}

const warnedCodes = new Set<string>();

/** Wraps a function so that its first call logs a deprecation warning. */
export function deprecate(original: Callable, message: string, code?: string): Callable {
  let warned = false;
  function deprecated(this: unknown, ...args: unknown[]): unknown {
    if (!warned && !(code && warnedCodes.has(code)))
      console.warn(`${code ? `[${code}] ` : ""}DeprecationWarning: ${message}`);
    warned = true;
    if (code) warnedCodes.add(code);
    return new.target ? Reflect.construct(original, args, new.target) : original.apply(this, args);
  }
  if (original.prototype) deprecated.prototype = original.prototype;
  return Object.setPrototypeOf(deprecated, original);
}

/** Returns a logger that is always disabled. */
export const debuglog = () => Object.assign(() => {}, { enabled: false });

export const toUSVString = (value: unknown): string => `${value}`.toWellFormed();

export function stripVTControlCharacters(text: string): string {
  validateString(text, "str");
  return withoutColors(text);
}

// Node has deprecated the following, but older packages use them.
export const { isArray } = Array;
export const { isDate, isRegExp } = types;
export const isBoolean = (value: unknown) => typeof value === "boolean";
export const isBuffer = (value: unknown) => Buffer.isBuffer(value);
export const isError = (value: unknown) => value instanceof Error;
export const isFunction = (value: unknown) => typeof value === "function";
export const isNull = (value: unknown) => value === null;
export const isNullOrUndefined = (value: unknown) => value === null || value === undefined;
export const isNumber = (value: unknown) => typeof value === "number";
export const isObject = (value: unknown) => typeof value === "object" && value !== null;
export const isPrimitive = (value: unknown) => !isObject(value) && !isFunction(value);
export const isString = (value: unknown) => typeof value === "string";
export const isSymbol = (value: unknown) => typeof value === "symbol";
export const isUndefined = (value: unknown) => value === undefined;
export const _extend = (target: object, source: unknown) => (isObject(source) ? Object.assign(target, source) : target);

// biome-ignore format: a list
export default {
  callbackify, debuglog, deprecate, format, formatWithOptions, inherits, inspect, isDeepStrictEqual, promisify, stripVTControlCharacters,
  TextDecoder, TextEncoder, toUSVString, types, isArray, isBoolean, isBuffer, isDate, isError, isFunction, isNull, isNullOrUndefined, isNumber,
  isObject, isPrimitive, isRegExp, isString, isSymbol, isUndefined, _extend,
};
