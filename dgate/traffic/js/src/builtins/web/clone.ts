// `structuredClone` (WHATWG HTML). The native functions in `clone/` copy primitives, plain objects and arrays, and keep
// cycles and shared references. This file tells them how to take other classes apart, and how to create them again.

import { isPlatformObject, load, natives, requireArguments } from "dgate:idl";

/** The name of a class in `CREATORS`, and the arguments of its function. They never refer to the instance. */
type Recipe = [name: keyof typeof CREATORS, ...args: unknown[]];

/** How to create an instance, and the values that `fill` then puts into it. */
type Description = [recipe: Recipe, contents?: unknown[]];

type Class = { [Symbol.hasInstance](value: unknown): boolean };

const native = natives<{
  clone(value: unknown, ...functions: [typeof describe, typeof create, typeof fill]): unknown;
  serialize(value: unknown, limit: number, ...functions: [typeof describe]): Uint8Array | undefined;
  deserialize(bytes: Uint8Array, ...functions: [typeof create, typeof fill]): unknown;
}>("dgate:web/clone");

const blobs = () => load<typeof import("dgate:web/blob")>("dgate:web/blob");

const { getOwnPropertyDescriptor, getPrototypeOf, hasOwn } = Object;
const getter = (prototype: object, name: PropertyKey) =>
  getOwnPropertyDescriptor(prototype, name)?.get as () => unknown;
const TypedArray = getPrototypeOf(Uint8Array);
const typedArrayName = getter(TypedArray.prototype, Symbol.toStringTag);

const ERRORS = { Error, EvalError, RangeError, ReferenceError, SyntaxError, TypeError, URIError };
const OPAQUE = [Promise, WeakMap, WeakSet, WeakRef];

/** Each class has a method that throws unless its receiver is a real instance, and a function that describes one. */
const CLASSES: [Class, () => unknown, (value: never, probed: never) => unknown][] = [
  [Date, Date.prototype.getTime, (_, time: number) => [["Date", time]]],
  [Map, Map.prototype.entries, (_, entries: Iterable<unknown[]>) => [["Map"], [...entries].flat()]],
  [Set, Set.prototype.values, (_, values: Iterable<unknown>) => [["Set"], [...values]]],
  [ArrayBuffer, getter(ArrayBuffer.prototype, "byteLength"), describeBuffer],
  [
    RegExp,
    getter(RegExp.prototype, "source"),
    (value: RegExp, source: string) => [["RegExp", source, `${value.flags}`]],
  ],
  [Boolean, Boolean.prototype.valueOf, (_, primitive) => [["Boxed", primitive]]],
  [Number, Number.prototype.valueOf, (_, primitive) => [["Boxed", primitive]]],
  [String, String.prototype.valueOf, (_, primitive) => [["Boxed", primitive]]],
  [BigInt, BigInt.prototype.valueOf, (_, primitive) => [["Boxed", primitive]]],
  [Symbol, Symbol.prototype.valueOf, () => refuse("a Symbol object")],
];

/** Stored messages contain these names, and the arguments of their functions. */
const CREATORS = {
  Array: () => [],
  BigInt: (digits: string) => BigInt(digits),
  Blob: (bytes: ArrayBuffer, type: string) => blobs().createBlob(new Uint8Array(bytes), type),
  Boxed: (primitive: unknown) => Object(primitive),
  DOMException: (message: string, name: string) => new DOMException(message, name),
  Date: (time: number) => new Date(time),
  Error: createError,
  File: (bytes: ArrayBuffer, type: string, name: string, lastModified: number) =>
    blobs().createFile(new Uint8Array(bytes), name, type, lastModified),
  Map: () => new Map(),
  RegExp: (source: string, flags: string) => new RegExp(source, flags),
  ResizableBuffer: createResizableBuffer,
  Set: () => new Set(),
  View: createView,
};

function refuse(what: string): never {
  throw new DOMException(`${what} could not be cloned`, "DataCloneError");
}

/** Returns a buffer whose bytes are to be copied, a description, or `undefined` to copy only the properties. */
export function describe(value: object | symbol): ArrayBuffer | Description | undefined {
  if (typeof value === "symbol") refuse(String(value));
  if (typeof value === "function") refuse("a function");
  // Only the proxy of an array gets here.
  if (Array.isArray(value)) return [["Array"], [...value]];
  if (ArrayBuffer.isView(value)) return describeView(value);
  for (const [Class, probe, describeInstance] of CLASSES) {
    if (!(value instanceof Class)) continue;
    let probed: unknown;
    try {
      probed = probe.call(value);
    } catch {
      continue;
    }
    return describeInstance(value as never, probed as never) as ArrayBuffer | Description;
  }
  if (value instanceof DOMException) return [["DOMException", `${value.message}`, `${value.name}`]];
  if (Error.isError(value)) return describeError(value);
  const tag = (value as { [Symbol.toStringTag]?: unknown })[Symbol.toStringTag];
  if ((tag === "Blob" || tag === "File") && blobs().isBlob(value)) return describeBlob(value);
  if (isPlatformObject(value) || OPAQUE.some((Class) => value instanceof Class)) {
    refuse(`an object of class ${getPrototypeOf(value).constructor?.name}`);
  }
  return undefined;
}

function describeBuffer(buffer: ArrayBuffer): ArrayBuffer | Description {
  if (buffer.detached) refuse("a detached ArrayBuffer");
  return buffer.resizable ? [["ResizableBuffer", buffer.slice(0), buffer.maxByteLength]] : buffer;
}

function describeView(view: ArrayBufferView): Description {
  const name = typedArrayName.call(view) ?? "DataView";
  const length = name === "DataView" ? view.byteLength : (view as Uint8Array).length;
  return [["View", name, view.buffer, view.byteOffset, length]];
}

function describeError(error: Error): Description {
  const { name = "Error", stack } = error;
  const message = getOwnPropertyDescriptor(error, "message");
  const text = message !== undefined && "value" in message ? `${message.value}` : undefined;
  const recipe: Recipe = ["Error", `${name}`, text, typeof stack === "string" ? stack : undefined];
  return hasOwn(error, "cause") ? [recipe, [error.cause]] : [recipe];
}

function describeBlob(blob: import("dgate:web/blob").Blob): Description {
  // A slice shares its buffer with the bytes around it.
  const { buffer } = blobs().bytesIn(blob).slice();
  if (blobs().isFile(blob)) return [["File", buffer, blob.type, blob.name, blob.lastModified]];
  return [["Blob", buffer, blob.type]];
}

function create([name, ...args]: Recipe): unknown {
  if (!hasOwn(CREATORS, name)) refuse(`an object of class ${name}`);
  return Reflect.apply(CREATORS[name], undefined, args);
}

function createView(name: string, buffer: ArrayBuffer, offset: number, length: number): ArrayBufferView {
  const View = Reflect.get(globalThis, name);
  if (View !== DataView && !(View?.prototype instanceof TypedArray)) refuse(`an object of class ${name}`);
  return new View(buffer, offset, length);
}

function createResizableBuffer(bytes: ArrayBuffer, maxByteLength: number): ArrayBuffer {
  const buffer = new ArrayBuffer(bytes.byteLength, { maxByteLength });
  new Uint8Array(buffer).set(new Uint8Array(bytes));
  return buffer;
}

function createError(name: string, message: string | undefined, stack: string | undefined): Error {
  const error = new (hasOwn(ERRORS, name) ? ERRORS[name as keyof typeof ERRORS] : Error)(message);
  if (stack !== undefined) defineHidden(error, "stack", stack);
  return error;
}

function defineHidden(error: object, key: string, value: unknown): void {
  Object.defineProperty(error, key, { value, writable: true, configurable: true });
}

function fill(instance: object, contents: unknown[]): void {
  if (instance instanceof Map) {
    for (let at = 0; at < contents.length; at += 2) instance.set(contents[at], contents[at + 1]);
  } else if (instance instanceof Set) {
    for (const value of contents) instance.add(value);
  } else if (Array.isArray(instance)) {
    for (const value of contents) instance.push(value);
  } else {
    defineHidden(instance, "cause", contents[0]);
  }
}

/** Encodes a value for another engine. Returns `undefined` if it takes more than `limit` bytes. */
export const serialize = (value: unknown, limit: number) => native.serialize(value, limit, describe);

export const deserialize = (bytes: Uint8Array) => native.deserialize(bytes, create, fill);

function buffersToTransfer(list: Iterable<unknown>): ArrayBuffer[] {
  const buffers = [...list];
  if (new Set(buffers).size !== buffers.length) refuse("an object that is listed twice in transfer");
  if (!buffers.every((buffer) => buffer instanceof ArrayBuffer && !buffer.detached)) {
    refuse("an object in transfer that is not an attached ArrayBuffer");
  }
  return buffers as ArrayBuffer[];
}

export function structuredClone<T>(value: T, options: { transfer?: Iterable<unknown> } | undefined = undefined): T {
  // biome-ignore lint/complexity/noArguments: a rest parameter would change the function's `length`
  requireArguments(arguments, 1, "structuredClone");
  const transferred = options?.transfer === undefined ? [] : buffersToTransfer(options.transfer);
  const copy = native.clone(value, describe, create, fill) as T;
  // The buffers are detached only when cloning can no longer fail.
  for (const buffer of transferred) buffer.transfer(0);
  return copy;
}
