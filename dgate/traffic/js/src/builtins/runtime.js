import native from "dgate:native";
import { fromHere } from "dgate:stack";
import "dgate:timers";
import "dgate:language/methods";
import { later, load } from "dgate:idl";
import { abortSignal, isDisturbed, isLocked, isUnusable, nativeBodyOf, newSignal, onAbort, paramsFrom, readAll, streamFrom, urlWith } from "dgate:web";

const { Headers, ReadableStream, ReadableStreamDefaultReader, Request, Response } = globalThis;

const methods = (object, values) => {
  for (const [name, value] of Object.entries(values))
    Object.defineProperty(object, name, { value, writable: true, configurable: true, enumerable: true });
};
for (const type of [Headers, Request, Response])
  Object.defineProperty(type.prototype, Symbol.toStringTag, { value: type.name, configurable: true });

const forms = {
  blob() { return fromHere(load("dgate:web/body").blob(this)); },
  formData() { return fromHere(load("dgate:web/body").formData(this)); },
};
for (const type of [Request, Response]) methods(type.prototype, forms);

methods(Headers.prototype, {
  entries() { return load("dgate:web/headers").entries(this); },
  keys() { return load("dgate:web/headers").keys(this); },
  values() { return load("dgate:web/headers").values(this); },
  forEach(callback, self) { load("dgate:web/headers").forEach(this, callback, self); },
});
Object.defineProperty(Headers.prototype, Symbol.iterator, { value: Headers.prototype.entries, writable: true, configurable: true });

// These methods of `ctx` remember their context, because a hook may destructure them. A module may assign its own values.
const { Context } = native.prototypes;
for (const name of native.boundMethods) {
  const method = Context[name];
  Object.defineProperty(Context, name, {
    get() {
      const context = this;
      return function (...values) {
        return method.apply(this === context || Context.isPrototypeOf(this) ? this : context, values);
      };
    },
    set(value) { methods(this, { [name]: value }); },
    configurable: true,
  });
}

later("dgate:webcrypto", ["crypto"], true);
later("dgate:webcrypto", ["Crypto", "CryptoKey", "SubtleCrypto"], false);
for (const [module, ...names] of native.globals()) later(module, names, false);

// Lets a signal abort a `fetch`, and afterwards the reading of its response.
export const abortable = (signal, operation, answer) => {
  const arrived = onAbort(signal, () => native.cancel(operation, signal.reason));
  answer.then((response) => {
    arrived();
    native.attachSignal(response, signal);
  }, arrived);
};

// Lets a signal abort an operation that returns a promise. Between two operations, the signal holds no reference.
export const abortOnSignal = (signal, operation, work) => {
  const stop = () => native.cancel(operation, signal.reason);
  if (signal.aborted) return stop();
  const done = onAbort(signal, stop);
  work.then(done, done);
};

// The signal of a request. `changed` is rejected if the invocation ends, which a disconnect can cause too.
export const signal = (hasLeft, changed) => {
  const made = newSignal();
  const check = () => {
    if (hasLeft()) abortSignal(made, new DOMException("the client has disconnected", "AbortError"));
  };
  check();
  changed?.then(check, check);
  return made;
};

// Reports the result of a hook. Using `then` would cost two more closures.
export const watch = async (promise, call) => {
  let value, fulfilled = true;
  try {
    value = await promise;
  } catch (error) {
    [value, fulfilled] = [error, false];
  }
  native.settle(call, fulfilled, value);
};
export const until = (work, call, isStream = false) => {
  Promise.resolve(work).then(() => native.ended(call, isStream), (error) => native.ended(call, isStream, error));
};
const cancelBody = async (result) => {
  const body = result instanceof Response ? result.body : result;
  if (body instanceof ReadableStream && !isLocked(body)) await body.cancel(new DOMException("the client has disconnected", "AbortError"));
};
export const discard = (result, call) => until(cancelBody(result), call);
export { load };
export const resolve = (value) => Promise.resolve(value);
// `config` is not enumerable, so that a logged `ctx` shows no secrets.
export const withConfig = (prototype, json) =>
  Object.create(prototype, { config: { value: JSON.parse(json, (_, value) => Object.freeze(value)) } });
export const url = urlWith;
export const params = paramsFrom;
export const disturbed = isDisturbed;
export const unusable = isUnusable;
export const stream = streamFrom;
export const source = nativeBodyOf;

// Reports the reads of members that a Node module lacks (`engine/missing_members.rs`). Only they reach the proxy.
export const watchMembers = ({ default: module }, name) => {
  const probes = ["__esModule", "default", "then", "toJSON"];
  const parent = Object.getPrototypeOf(module);
  const get = (_, key, receiver) => {
    if (typeof key === "symbol" || key in parent) return Reflect.get(parent, key, receiver);
    const isSubclass = typeof receiver === "function" && receiver !== module;
    if (!isSubclass && !probes.includes(key)) native.recordMissing(`${name}.${key}`);
  };
  // A parent class must stay callable for `super()`.
  const target = Object.hasOwn(parent, "prototype") ? parent : Object.create(parent);
  Reflect.setPrototypeOf(module, new Proxy(target, { get }));
};

const readStream = async (from, how, limit) => {
  const bytes = await readAll(from, limit);
  if (how === "bytes") return bytes;
  if (how === "arrayBuffer") return bytes.byteLength === bytes.buffer.byteLength ? bytes.buffer : bytes.slice().buffer;
  return how === "json" ? native.json(bytes) : native.decode(bytes);
};
export const read = (from, how, limit) => fromHere(readStream(from, how, limit));

export const pump = async (from, sink) => {
  const reader = new ReadableStreamDefaultReader(from);
  // The module's code must run only after the borrows of the objects that provided the stream have ended.
  await undefined;
  let stopped;
  const stop = () => (stopped ??= reader.cancel(new DOMException("the receiver of this stream has closed it", "AbortError")));
  try {
    sink.left().then((left) => { if (left) stop(); }, () => {});
    for (;;) {
      const { done, value } = await reader.read();
      if (done) break;
      if (!(await sink.push(value))) stop();
    }
    await stopped;
    sink.close();
  } catch (error) {
    sink.abort(String(error));
    throw error;
  }
};
