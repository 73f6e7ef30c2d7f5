// The `node:events` module: `EventEmitter` and its helper functions.
//
// `_events` has the same layout as in Node (a function or an array per event name), because packages such as
// readable-stream access it.
import { load } from "dgate:idl";
import {
  abortError,
  inspect,
  invalidType,
  nodeError,
  outOfRange,
  validateFunction,
  validateNumber,
} from "dgate:node/errors";

type Name = string | symbol;
type Listener = ((...args: unknown[]) => unknown) & { listener?: Listener };
type Source = Emitter | EventTarget;

export const errorMonitor = Symbol("events.errorMonitor");
export const captureRejectionSymbol = Symbol.for("nodejs.rejection");
export const defaultMaxListeners = 10;
const CAPTURE = Symbol("capture");

const copyListeners = (emitter: Emitter, name: Name): Listener[] => {
  const found = emitter._events?.[name];
  return found === undefined ? [] : typeof found === "function" ? [found] : found.slice();
};

export type { Emitter };

function add(emitter: Emitter, name: Name, listener: Listener, prepend: boolean): Emitter {
  validateFunction(listener, "listener");
  if (emitter._events?.newListener !== undefined) emitter.emit("newListener", name, listener.listener ?? listener);
  emitter._events ??= Object.create(null) as Record<Name, Listener>;
  const existing = emitter._events[name];
  if (existing === undefined) {
    emitter._events[name] = listener;
    emitter._eventsCount++;
  } else if (typeof existing === "function")
    emitter._events[name] = prepend ? [listener, existing] : [existing, listener];
  else existing[prepend ? "unshift" : "push"](listener);
  return emitter;
}

function onceWrapper(emitter: Emitter, name: Name, listener: Listener): Listener {
  validateFunction(listener, "listener");
  let fired = false;
  const wrapper = (...args: unknown[]) => {
    if (fired) return undefined;
    fired = true;
    emitter.removeListener(name, wrapper);
    return listener.apply(emitter, args);
  };
  return Object.assign(wrapper, { listener });
}

function capture(emitter: Emitter, result: unknown, name: Name, args: unknown[]): void {
  (result as Partial<PromiseLike<unknown>> | undefined)?.then?.(undefined, (error) => {
    const handler: unknown = Reflect.get(emitter, captureRejectionSymbol);
    if (typeof handler === "function") return void handler.call(emitter, error, name, ...args);
    // Disable capturing, because a rejecting `error` listener would otherwise cause an infinite loop.
    emitter[CAPTURE] = false;
    try {
      emitter.emit("error", error);
    } finally {
      emitter[CAPTURE] = true;
    }
  });
}

/** The methods of `EventEmitter`. */
class Emitter {
  declare _events: Record<Name, Listener | Listener[]> | undefined;
  declare _eventsCount: number;
  declare _maxListeners: number | undefined;
  declare [CAPTURE]: boolean;

  on(name: Name, listener: Listener) {
    return add(this, name, listener, false);
  }
  prependListener(name: Name, listener: Listener) {
    return add(this, name, listener, true);
  }
  once(name: Name, listener: Listener) {
    this.on(name, onceWrapper(this, name, listener));
    return this;
  }
  prependOnceListener(name: Name, listener: Listener) {
    this.prependListener(name, onceWrapper(this, name, listener));
    return this;
  }
  removeListener(name: Name, listener: Listener) {
    validateFunction(listener, "listener");
    const list = copyListeners(this, name);
    const at = list.findLastIndex((item) => item === listener || item.listener === listener);
    if (at < 0 || this._events === undefined) return this;
    list.splice(at, 1);
    if (list.length > 0) this._events[name] = list.length === 1 ? (list[0] as Listener) : list;
    else {
      delete this._events[name];
      this._eventsCount--;
    }
    if (this._events.removeListener !== undefined) this.emit("removeListener", name, listener.listener ?? listener);
    return this;
  }
  removeAllListeners(...names: Name[]) {
    const all =
      names.length === 0
        ? [...this.eventNames().filter((name) => name !== "removeListener"), "removeListener"]
        : names.slice(0, 1);
    for (const name of all) {
      if (this._events?.removeListener !== undefined)
        for (const listener of copyListeners(this, name).reverse()) this.removeListener(name, listener);
      else if (this._events?.[name] !== undefined) {
        delete this._events[name];
        this._eventsCount--;
      }
    }
    return this;
  }
  emit(name: Name, ...args: unknown[]): boolean {
    if (name === "error" && this._events?.[errorMonitor] !== undefined) this.emit(errorMonitor, ...args);
    const list: Listener[] = copyListeners(this, name);
    if (name === "error" && list.length === 0) {
      const [context] = args;
      if (context instanceof Error) throw context;
      throw Object.assign(nodeError(Error, "ERR_UNHANDLED_ERROR", `Unhandled error. (${inspect(context)})`), {
        context,
      });
    }
    for (const listener of list) {
      const result = listener.apply(this, args);
      if (this[CAPTURE]) capture(this, result, name, args);
    }
    return list.length > 0;
  }
  listeners(name: Name) {
    return copyListeners(this, name).map((item) => item.listener ?? item);
  }
  rawListeners(name: Name) {
    return copyListeners(this, name);
  }
  listenerCount(name: Name, listener?: Listener) {
    return copyListeners(this, name).filter((item) => !listener || item === listener || item.listener === listener)
      .length;
  }
  eventNames(): Name[] {
    return Reflect.ownKeys(this._events ?? {});
  }
  setMaxListeners(count: number) {
    validateNumber(count, "setMaxListeners");
    if (!(count >= 0)) throw outOfRange("setMaxListeners", ">= 0", count);
    this._maxListeners = count;
    return this;
  }
  getMaxListeners(): number {
    return this._maxListeners ?? events.defaultMaxListeners;
  }
}

// A function and not a class, because older packages call `EventEmitter.call(this)`.
export function EventEmitter(this: Emitter, options?: { captureRejections?: boolean }): void {
  // Replace an inherited `_events`, or all instances would share listeners after
  // `Child.prototype = new EventEmitter()`.
  if (this._events === undefined || this._events === Object.getPrototypeOf(this)?._events) {
    this._events = Object.create(null);
    this._eventsCount = 0;
  }
  this._maxListeners ||= undefined;
  if (options?.captureRejections || events.captureRejections) this[CAPTURE] = true;
}

// The methods are enumerable, for `Object.assign(target, EventEmitter.prototype)`.
const { prototype } = Emitter;
for (const name of Object.getOwnPropertyNames(prototype))
  if (name !== "constructor") EventEmitter.prototype[name] = Reflect.get(prototype, name);
Object.assign(EventEmitter.prototype, {
  addListener: prototype.on,
  off: prototype.removeListener,
  _events: undefined,
  _eventsCount: 0,
  _maxListeners: undefined,
});

// A function and not a class, so that `node:async_hooks` is loaded only if it is used.
export function EventEmitterAsyncResource(this: Emitter, options?: { name?: string; captureRejections?: boolean }) {
  EventEmitter.call(this, options);
  const { AsyncResource } = load<typeof import("dgate:node/async_hooks")>("dgate:node/async_hooks");
  Object.defineProperty(this, "asyncResource", { value: new AsyncResource(options?.name ?? this.constructor.name) });
}

Object.setPrototypeOf(EventEmitterAsyncResource.prototype, EventEmitter.prototype);
Object.assign(EventEmitterAsyncResource.prototype, {
  emit(...args: unknown[]): boolean {
    return Reflect.get(this, "asyncResource").runInAsyncScope(prototype.emit, this, ...args);
  },
  emitDestroy() {},
});

/** Adds a listener, and returns the function that removes it. */
function listen(source: Source, name: Name, listener: Listener): () => void {
  if (typeof (source as Emitter)?.on === "function") {
    (source as Emitter).on(name, listener);
    return () => void (source as Emitter).removeListener(name, listener);
  }
  if (!(source instanceof EventTarget)) throw invalidType("emitter", "an instance of EventEmitter", source);
  source.addEventListener(name as string, listener);
  return () => source.removeEventListener(name as string, listener);
}

/** Listens for an event, and calls `fail` on `error` or abort. Returns functions that remove the listeners. */
function watch(
  source: Source,
  name: Name,
  signal: AbortSignal | undefined,
  event: Listener,
  fail: (error: unknown) => void,
): (() => void)[] {
  if (signal !== undefined && typeof signal?.aborted !== "boolean")
    throw invalidType("options.signal", "an instance of AbortSignal", signal);
  if (signal?.aborted) throw abortError(signal);
  const removers = [listen(source, name, event)];
  if (name !== "error" && "on" in source) removers.push(listen(source, "error", fail));
  if (signal) removers.push(listen(signal, "abort", () => fail(abortError(signal))));
  return removers;
}

export function once(source: Source, name: Name, options?: { signal?: AbortSignal }): Promise<unknown[]> {
  return new Promise((resolve, reject) => {
    const settle = <T>(finish: (value: T) => void, value: T) => {
      for (const stop of removers) stop();
      finish(value);
    };
    const removers = watch(
      source,
      name,
      options?.signal,
      (...args) => settle(resolve, args),
      (error) => settle(reject, error),
    );
  });
}

export function on(
  source: Source,
  name: Name,
  options?: { signal?: AbortSignal; close?: Name[] },
): AsyncIterableIterator<unknown[]> {
  type Result = IteratorResult<unknown[]>;
  const queue: unknown[][] = [];
  const readers: ((result: Result | Promise<Result>) => void)[] = [];
  let failure: [error: unknown] | undefined;
  let closed = false;

  const next = (): Promise<Result> => {
    const value = queue.shift();
    if (value !== undefined) return Promise.resolve({ value, done: false });
    if (failure !== undefined) {
      const [error] = failure;
      failure = undefined;
      return Promise.reject(error);
    }
    return closed ? Promise.resolve({ value: undefined, done: true }) : new Promise((resolve) => readers.push(resolve));
  };
  const close = async (): Promise<Result> => {
    closed = true;
    for (const stop of removers) stop();
    for (const reader of readers.splice(0)) reader(next());
    return { value: undefined, done: true };
  };
  const fail = (error: unknown) => {
    failure = [error];
    return close();
  };
  const push = (...args: unknown[]) => {
    queue.push(args);
    readers.shift()?.(next());
  };
  const removers = watch(source, name, options?.signal, push, fail);
  for (const end of options?.close ?? []) removers.push(listen(source, end, close));
  const iterator = { next, return: close, throw: fail, [Symbol.asyncIterator]: () => iterator };
  return iterator;
}

export function addAbortListener(signal: AbortSignal, listener: Listener): object {
  validateFunction(listener, "listener");
  if (signal.aborted) queueMicrotask(listener);
  return {
    [(Symbol as { dispose?: symbol }).dispose ?? Symbol.for("nodejs.dispose")]: listen(signal, "abort", listener),
  };
}

export const listenerCount = (emitter: Emitter, name: Name): number => emitter.listenerCount(name);
export const getMaxListeners = (source: Source): number => prototype.getMaxListeners.call(source);

export function getEventListeners(emitter: Emitter, name: Name): Listener[] {
  if (typeof emitter?.listeners !== "function") throw invalidType("emitter", "an instance of EventEmitter", emitter);
  return emitter.listeners(name);
}

export function setMaxListeners(count = defaultMaxListeners, ...sources: Source[]): void {
  if (sources.length === 0) events.defaultMaxListeners = count;
  for (const source of sources) prototype.setMaxListeners.call(source, count);
}

const events = Object.assign(EventEmitter, {
  EventEmitter,
  EventEmitterAsyncResource,
  errorMonitor,
  captureRejectionSymbol,
  captureRejections: false,
  defaultMaxListeners,
  once,
  on,
  addAbortListener,
  listenerCount,
  getEventListeners,
  getMaxListeners,
  setMaxListeners,
});

export default events;
