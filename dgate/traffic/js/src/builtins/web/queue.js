// Building blocks shared by the web streams: deferred promises, user callbacks, queuing strategies and the chunk queue.

import { dictionary, isObject } from "dgate:idl";
import native from "dgate:native";

const noop = () => {};

export const markHandled = (promise) => {
  promise.then(undefined, noop);
  return promise;
};

export class Deferred {
  pending = true;
  constructor() {
    const { promise, resolve, reject } = Promise.withResolvers();
    this.promise = promise;
    this.resolvePromise = resolve;
    this.rejectPromise = reject;
  }
  resolve(value) {
    this.pending = false;
    this.resolvePromise(value);
  }
  reject(error) {
    this.pending = false;
    this.rejectPromise(error);
  }
  // Rejects this deferred if it is pending, or else returns a new rejected one. The rejection is marked as handled.
  rejected(error) {
    const deferred = this.pending ? this : new Deferred();
    markHandled(deferred.promise);
    deferred.reject(error);
    return deferred;
  }
}

// Calls a user callback and returns its result or exception as a promise.
export function callAsPromise(callback, self, args) {
  try {
    return Promise.resolve(Reflect.apply(callback, self, args));
  } catch (error) {
    return Promise.reject(error);
  }
}

// Calls `action(argument)`, and then `done` or `failed` in a later microtask of the current async context. This is the
// path of each chunk, so it creates a promise only if the action may have returned one.
export function callThen(action, argument, done, failed) {
  let result;
  try {
    result = action(argument);
  } catch (error) {
    return native.queueMicrotask(() => failed(error));
  }
  if (result === undefined || !isObject(result)) native.queueMicrotask(done);
  else Promise.resolve(result).then(done, failed);
}

// Binds callbacks to the current async context. Set when `node/frames.ts` is loaded.
let bind;
export function bindCallbacksWith(binder) {
  bind = binder;
}

export function getCallback(object, name, what) {
  const callback = object[name];
  if (callback !== undefined && typeof callback !== "function") throw new TypeError(`${name} of ${what} is not a function`);
  return bind && callback ? bind(callback) : callback;
}

export function parseStrategy(strategy, mark) {
  const { highWaterMark = mark, size } = dictionary(strategy, "the queuing strategy");
  const number = highWaterMark === undefined ? undefined : Number(highWaterMark);
  if (size !== undefined && typeof size !== "function") throw new TypeError("size of the queuing strategy is not a function");
  if (Number.isNaN(number) || number < 0) throw new RangeError("highWaterMark is not a number of zero or more");
  return { mark: number, size };
}

export class Queue {
  items = [];
  sizes = [];
  total = 0;

  push(item, size) {
    size = Number(size);
    if (!(size >= 0) || size === Infinity) throw new RangeError("the size of a chunk is not a finite number of zero or more");
    this.items.push(item);
    this.sizes.push(size);
    this.total += size;
  }
  shift() {
    this.total = Math.max(0, this.total - this.sizes.shift());
    return this.items.shift();
  }
  clear() {
    this.items = [];
    this.sizes = [];
    this.total = 0;
  }
}
