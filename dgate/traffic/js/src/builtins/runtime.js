// The first module that every engine loads. It sets up the globals, adds JavaScript methods to the native classes, and
// exports helper functions that Rust looks up by name.

import native from "dgate:native";
import { withCallerStack } from "dgate:stack";
import "dgate:timers";
import "dgate:language/methods";
import { defineLazyGlobals, load } from "dgate:idl";
import { abortSignal, isDisturbed, isLocked, isUnusable, nativeBodyOf, newSignal, onAbort, paramsFrom, readAll, readOrOffer, streamFrom, urlWith } from "dgate:web";

const { Headers, ReadableStream, ReadableStreamDefaultReader, Request, Response } = globalThis;

const defineMethods = (object, values) => {
  for (const [name, value] of Object.entries(values))
    Object.defineProperty(object, name, { value, writable: true, configurable: true, enumerable: true });
};
for (const type of [Headers, Request, Response])
  Object.defineProperty(type.prototype, Symbol.toStringTag, { value: type.name, configurable: true });

const bodyMethods = {
  blob() { return withCallerStack(load("dgate:web/body").blob(this)); },
  formData() { return withCallerStack(load("dgate:web/body").formData(this)); },
};
for (const type of [Request, Response]) defineMethods(type.prototype, bodyMethods);

defineMethods(Headers.prototype, {
  entries() { return load("dgate:web/headers").entries(this); },
  keys() { return load("dgate:web/headers").keys(this); },
  values() { return load("dgate:web/headers").values(this); },
  forEach(callback, self) { load("dgate:web/headers").forEach(this, callback, self); },
});
Object.defineProperty(Headers.prototype, Symbol.iterator, { value: Headers.prototype.entries, writable: true, configurable: true });

// Bind these `ctx` methods on access, because a hook may destructure them. The setter lets a module overwrite them.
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
    set(value) { defineMethods(this, { [name]: value }); },
    configurable: true,
  });
}

defineLazyGlobals("dgate:webcrypto", ["crypto"], true);
defineLazyGlobals("dgate:webcrypto", ["Crypto", "CryptoKey", "SubtleCrypto"], false);
for (const [module, ...names] of native.globals()) defineLazyGlobals(module, names, false);

// Lets a signal abort a `fetch`, and afterwards the reading of its response.
export const abortable = (signal, operation, pendingResponse) => {
  const removeListener = onAbort(signal, () => native.cancel(operation, signal.reason));
  pendingResponse.then((response) => {
    removeListener();
    native.attachSignal(response, signal);
  }, removeListener);
};

// Lets a signal abort a native operation. The listener is removed afterwards, so the signal retains nothing between
// operations.
export const abortOnSignal = (signal, operation, work) => {
  const stop = () => native.cancel(operation, signal.reason);
  if (signal.aborted) return stop();
  const done = onAbort(signal, stop);
  work.then(done, done);
};

// Creates `request.signal`. `changed` is rejected when the invocation ends, which a client disconnect can also cause.
export const signal = (hasDisconnected, changed) => {
  const requestSignal = newSignal();
  const check = () => {
    if (hasDisconnected()) abortSignal(requestSignal, new DOMException("the client has disconnected", "AbortError"));
  };
  check();
  changed?.then(check, check);
  return requestSignal;
};

// Waits for a hook's promise and reports the result to Rust. Using `then` would cost two more closures.
export const watch = async (promise, callId) => {
  let value, fulfilled = true;
  try {
    value = await promise;
  } catch (error) {
    [value, fulfilled] = [error, false];
  }
  native.settle(callId, fulfilled, value);
};
// Notifies Rust when a background task (`waitUntil` or an outgoing stream) completes.
export const until = (work, callId, isStream = false) => {
  Promise.resolve(work).then(() => native.ended(callId, isStream), (error) => native.ended(callId, isStream, error));
};
const cancelBody = async (result) => {
  const body = result instanceof Response ? result.body : result;
  if (body instanceof ReadableStream && !isLocked(body)) await body.cancel(new DOMException("the client has disconnected", "AbortError"));
};
// Cancels the body of a hook's result after the client has disconnected.
export const discard = (result, callId) => until(cancelBody(result), callId);
export { load };
export const resolve = (value) => Promise.resolve(value);
// Creates the `ctx` prototype for a plugin. `config` is not enumerable, so that a logged `ctx` shows no secrets.
export const withConfig = (prototype, json) =>
  Object.create(prototype, { config: { value: JSON.parse(json, (_, value) => Object.freeze(value)) } });
// Re-exports under the names that `engine/glue.rs` looks up.
export const url = urlWith;
export const params = paramsFrom;
export const disturbed = isDisturbed;
export const unusable = isUnusable;
export const stream = streamFrom;
export const source = nativeBodyOf;

// Records accesses to unimplemented members of a Node module, for diagnostics. The proxy is the module's prototype, so
// existing members bypass it.
export const watchMembers = ({ default: module }, name) => {
  const implicitlyReadKeys = ["__esModule", "default", "then", "toJSON"];
  const parent = Object.getPrototypeOf(module);
  const get = (_, key, receiver) => {
    if (typeof key === "symbol" || key in parent) return Reflect.get(parent, key, receiver);
    const isSubclass = typeof receiver === "function" && receiver !== module;
    if (!isSubclass && !implicitlyReadKeys.includes(key)) native.recordMissing(`${name}.${key}`);
  };
  // A parent class must stay callable for `super()`.
  const target = Object.hasOwn(parent, "prototype") ? parent : Object.create(parent);
  Reflect.setPrototypeOf(module, new Proxy(target, { get }));
};

const readStream = async (from, format, limit) => {
  const bytes = await readAll(from, limit);
  if (format === "bytes") return bytes;
  if (format === "arrayBuffer") return bytes.byteLength === bytes.buffer.byteLength ? bytes.buffer : bytes.slice().buffer;
  return format === "json" ? native.json(bytes) : native.decode(bytes);
};
export const read = (from, format, limit) => withCallerStack(readStream(from, format, limit));

// Copies a `ReadableStream` into a native body sink, and cancels the stream if the receiver disconnects.
export const pump = async (from, sink) => {
  const reader = new ReadableStreamDefaultReader(from);
  // Yield first, so that user code only runs after Rust has released its borrows of the objects that provided the
  // stream.
  await undefined;
  let stopped;
  const stop = () => (stopped ??= reader.cancel(new DOMException("the receiver of this stream has closed it", "AbortError")));
  try {
    sink.left().then((disconnected) => { if (disconnected) stop(); }, () => {});
    for (;;) {
      const { done, value } = await readOrOffer(reader, sink);
      if (done) break;
      if (!(await sink.push(value))) stop();
    }
    await stopped;
    sink.close();
  } catch (error) {
    const isModuleFailure = sink.abort(error, String(error));
    if (isModuleFailure) throw error;
  }
};
