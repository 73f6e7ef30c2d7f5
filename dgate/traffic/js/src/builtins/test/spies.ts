// Spies for `dgate/test`. `fn` and `spyOn` create functions that record their calls and return configurable results.

import { isObject } from "dgate:comparison";

type Implementation = (this: unknown, ...args: unknown[]) => unknown;
type Access = "get" | "set";

interface Result {
  type: "incomplete" | "return" | "throw";
  value: unknown;
}

/** A spy's `mock` property. Each array has one entry per call. */
export class Recording {
  readonly calls: unknown[][] = [];
  readonly results: Result[] = [];
  readonly contexts: unknown[] = [];
  readonly instances: unknown[] = [];
  readonly invocationCallOrder: number[] = [];

  get lastCall(): unknown[] | undefined {
    return this.calls.at(-1);
  }
}

export interface Spy extends Implementation {
  mock: Recording;
  getMockName(): string;
  mockClear(): Spy;
  mockReset(): Spy;
}

/** All spies of the test file. */
const spies = new Set<Spy>();
/** Maps each spy that replaces a property to a function that restores the original. */
const installed = new Map<Spy, () => void>();
let callCount = 0;

export const isSpy = (value: unknown): value is Spy => spies.has(value as Spy);

function requireFunction(value: unknown, what: string): Implementation {
  if (typeof value !== "function") throw new TypeError(`${what} needs a function`);
  return value as Implementation;
}

/** Invokes `run` and records the call and its result. */
function record(recording: Recording, context: unknown, args: unknown[], run: () => unknown): unknown {
  const result: Result = { type: "incomplete", value: undefined };
  recording.calls.push(args);
  recording.results.push(result);
  recording.contexts.push(context);
  recording.instances.push(context);
  recording.invocationCallOrder.push(++callCount);
  try {
    result.value = run();
    result.type = "return";
    return result.value;
  } catch (thrown) {
    result.value = thrown;
    result.type = "throw";
    throw thrown;
  }
}

function createSpy(original: Implementation | undefined, defaultName: string): Spy {
  let name = defaultName;
  let implementation = original;
  let queued: Implementation[] = [];

  const spy = function (this: unknown, ...args: unknown[]) {
    const recording = spy.mock;
    const next = queued.shift() ?? implementation;
    const target = new.target;
    if (!target) return record(recording, this, args, () => next?.apply(this, args));
    const at = recording.calls.length;
    return record(recording, this, args, () => {
      // Use the implementation as `new.target`, so that the instance gets its methods.
      const instance = next ? Reflect.construct(next, args, target === (spy as unknown) ? next : target) : this;
      recording.contexts[at] = instance;
      recording.instances[at] = instance;
      return instance;
    });
  } as Spy;

  const always = (next: unknown) => {
    implementation = requireFunction(next, "mockImplementation");
    return spy;
  };
  const once = (next: unknown) => {
    queued.push(requireFunction(next, "mockImplementationOnce"));
    return spy;
  };
  const mockRestore = () => {
    spy.mockReset();
    uninstall(spy);
  };
  const members = {
    mock: new Recording(),
    mockImplementation: always,
    mockImplementationOnce: once,
    mockReturnValue: (value: unknown) => always(() => value),
    mockReturnValueOnce: (value: unknown) => once(() => value),
    mockResolvedValue: (value: unknown) => always(async () => value),
    mockResolvedValueOnce: (value: unknown) => once(async () => value),
    mockRejectedValue: (error: unknown) => always(() => Promise.reject(error)),
    mockRejectedValueOnce: (error: unknown) => once(() => Promise.reject(error)),
    mockReturnThis: () => always(returnThis),
    getMockName: () => name,
    mockName(text: string) {
      name = text;
      return spy;
    },
    mockClear() {
      spy.mock = new Recording();
      return spy;
    },
    mockReset() {
      implementation = original;
      queued = [];
      return spy.mockClear();
    },
    mockRestore,
  };
  // Non-enumerable, so that failure messages do not list these members.
  for (const [key, value] of Object.entries(members)) {
    Object.defineProperty(spy, key, { value, writable: true, configurable: true });
  }
  if (original) copyFunctionShape(spy, original);
  spies.add(spy);
  return spy;
}

function returnThis(this: unknown) {
  return this;
}

/** Gives a spy the length, the prototype and the static members of a function, because callers may read them. */
function copyFunctionShape(spy: Spy, original: Implementation) {
  Object.defineProperty(spy, "length", { value: original.length });
  if (isObject(original.prototype)) spy.prototype = original.prototype;
  Object.setPrototypeOf(spy, original);
}

function uninstall(spy: Spy) {
  installed.get(spy)?.();
  installed.delete(spy);
}

export function fn(implementation?: unknown): Spy {
  if (isSpy(implementation)) return implementation;
  return createSpy(implementation === undefined ? undefined : requireFunction(implementation, "fn"), "spy");
}

/** The descriptor of an own or inherited property. */
function findProperty(object: object, key: PropertyKey): PropertyDescriptor | undefined {
  for (let at = object; at !== null; at = Object.getPrototypeOf(at)) {
    const found = Object.getOwnPropertyDescriptor(at, key);
    if (found) return found;
  }
  return undefined;
}

/** A property with a spy as its value, or with one for each accessor. */
class SpiedProperty {
  readonly spies: Partial<Record<Access | "value", Spy>> = {};
  readonly #object: object;
  readonly #key: PropertyKey;
  readonly #original: PropertyDescriptor;
  readonly #isOwn: boolean;

  constructor(object: object, key: PropertyKey, original: PropertyDescriptor) {
    this.#object = object;
    this.#key = key;
    this.#original = original;
    this.#isOwn = Object.hasOwn(object, key);
  }

  /** Returns the original accessors, synthesizing a getter for a data property. */
  accessors(): Pick<PropertyDescriptor, Access> {
    const original = this.#original;
    return "value" in original ? { get: () => original.value } : { get: original.get, set: original.set };
  }

  /** Installs the current spies, or restores the original property if there are none. */
  define() {
    const { value, ...accessors } = this.spies;
    const attributes = { configurable: true, enumerable: this.#original.enumerable };
    if (value) {
      Object.defineProperty(this.#object, this.#key, { ...attributes, value, writable: true });
    } else if (accessors.get || accessors.set) {
      Object.defineProperty(this.#object, this.#key, { ...attributes, ...this.accessors(), ...accessors });
    } else if (this.#isOwn) {
      Object.defineProperty(this.#object, this.#key, this.#original);
    } else {
      Reflect.deleteProperty(this.#object, this.#key);
    }
  }
}

const properties = new WeakMap<object, Map<PropertyKey, SpiedProperty>>();

export function spyOn(object: object, key: PropertyKey, access?: Access): Spy {
  const name = String(key);
  if (Object(object) !== object) throw new TypeError(`spyOn needs an object with the property \`${name}\``);
  const descriptor = findProperty(object, key);
  if (!descriptor) throw new TypeError(`spyOn: the object has no property \`${name}\``);
  const current = access ? descriptor[access] : Reflect.get(object, key);
  if (isSpy(current)) return current;
  if (!access && typeof current !== "function") {
    throw new TypeError(`spyOn: \`${name}\` is not a function; to spy on its value, pass "get" as the third argument`);
  }
  const isReplaceable = Object.hasOwn(object, key) ? descriptor.configurable : Object.isExtensible(object);
  if (!isReplaceable) {
    throw new TypeError(`spyOn: \`${name}\` cannot be replaced, like all exports of modules; pass a spy from fn()`);
  }

  const spied = properties.get(object) ?? new Map<PropertyKey, SpiedProperty>();
  const property = spied.get(key) ?? new SpiedProperty(object, key, descriptor);
  properties.set(object, spied.set(key, property));
  const part = access ?? "value";
  const spy = createSpy(access ? property.accessors()[access] : current, name);
  property.spies[part] = spy;
  property.define();
  installed.set(spy, () => {
    delete property.spies[part];
    property.define();
    if (Object.keys(property.spies).length === 0) spied.delete(key);
  });
  return spy;
}

/** A Vitest-compatible `vi` object. */
export const vi = {
  fn,
  spyOn,
  isMockFunction: isSpy,
  mocked: (value: unknown) => value,
  clearAllMocks() {
    for (const spy of spies) spy.mockClear();
  },
  resetAllMocks() {
    for (const spy of spies) spy.mockReset();
  },
  restoreAllMocks() {
    for (const spy of installed.keys()) uninstall(spy);
  },
};
