// Shared support for built-in modules: Web IDL argument conversions, class registration and lazy loading.

import native from "dgate:native";

const { defineProperty } = Object;
const platformPrototypes = new WeakSet();

// Converts a value to a Web IDL `USVString`.
export const usv = (value) => (typeof value === "string" ? value : `${value}`).toWellFormed();

export const isObject = (value) => (typeof value === "object" && value !== null) || typeof value === "function";

export function requireArguments(args, count, what) {
  if (args.length < count) {
    throw new TypeError(`${what} needs ${count} argument${count > 1 ? "s" : ""}, but only ${args.length} given`);
  }
}

export function dictionary(value, what) {
  if (value === undefined || value === null) return {};
  if (!isObject(value)) throw new TypeError(`${what} is not an object`);
  return value;
}

export function enforceRange(value, what) {
  const number = Math.trunc(Number(value));
  if (!(number >= 0 && number <= Number.MAX_SAFE_INTEGER)) throw new TypeError(`${what} is out of range`);
  return number;
}

// Registers platform classes and exposes them as globals.
export function define(...classes) {
  for (const constructor of classes) {
    tag(constructor);
    defineProperty(globalThis, constructor.name, { value: constructor, writable: true, configurable: true });
  }
}

const loaded = { __proto__: null };
export const load = (module) => (loaded[module] ??= native.load(module));
export const natives = (module) => native.natives(module);

// Defines globals that load their module on first access, because most engines never use them.
export function defineLazyGlobals(module, names, enumerable) {
  for (const name of names) {
    // One function is the getter and the setter, to save memory.
    const access = (...args) => {
      const value = args.length > 0 ? args[0] : load(module)[name];
      Reflect.defineProperty(globalThis, name, { value, writable: true, enumerable, configurable: true });
      return value;
    };
    defineProperty(globalThis, name, { get: access, set: access, enumerable, configurable: true });
  }
}

// Sets a class's `Symbol.toStringTag` and marks its instances as platform objects.
export function tag(constructor, name = constructor.name) {
  defineProperty(constructor.prototype, Symbol.toStringTag, { value: name, configurable: true });
  platformPrototypes.add(constructor.prototype);
}

export const isPlatformPrototype = (prototype) => platformPrototypes.has(prototype);

export function isPlatformObject(object) {
  for (let proto = Object.getPrototypeOf(object); proto !== null; proto = Object.getPrototypeOf(proto)) {
    if (platformPrototypes.has(proto)) return true;
  }
  return false;
}

export const copyOf = (view) => new Uint8Array(view.buffer.slice(view.byteOffset, view.byteOffset + view.byteLength));

export function bytesOf(source, what) {
  if (source instanceof Uint8Array) return source;
  if (ArrayBuffer.isView(source)) return new Uint8Array(source.buffer, source.byteOffset, source.byteLength);
  if (source instanceof ArrayBuffer) return new Uint8Array(source);
  throw new TypeError(`${what} is not an ArrayBuffer or a view of one`);
}
