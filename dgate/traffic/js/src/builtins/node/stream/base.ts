// The `Stream` base class, and the lifecycle shared by all Node streams: construction, errors and destruction. A stream
// has a state object for its readable side, its writable side, or both, and lifecycle flags are set on each.

import { invalidType } from "dgate:node/errors";
import { type Emitter, EventEmitter } from "dgate:node/events";
import { type Any, abortError, type Callback, calledTwice, nextTick, type Options } from "dgate:node/stream/state";

const CONSTRUCTED = Symbol("constructed");

export type StreamClass<T> = { new (options?: Options): T; (options?: Options): T; prototype: T } & Options;

/** Copies a class's methods and accessors. Methods become enumerable, because packages copy them into mixins. */
export function copyMethods(target: object, methods: { prototype: object }): void {
  for (const name of Reflect.ownKeys(methods.prototype)) {
    if (name === "constructor" || Object.hasOwn(target, name)) continue;
    const property = Object.getOwnPropertyDescriptor(methods.prototype, name) as PropertyDescriptor;
    Object.defineProperty(target, name, { ...property, enumerable: "value" in property });
  }
}

/**
 * Sets up inheritance and methods for a constructor function. Streams are not ES classes, because packages call
 * `Readable.call(this)`.
 */
export function streamClass<T extends object>(create: Any, parent: Any, methods: { prototype: T }): StreamClass<T> {
  Object.setPrototypeOf(create, parent);
  Object.setPrototypeOf(create.prototype, parent.prototype);
  copyMethods(create.prototype, methods);
  return create;
}

/** The methods of `Stream`. */
export class StreamMethods extends (EventEmitter as unknown as new () => Emitter) {
  /** The legacy `pipe`, for streams that only emit `data` and `end`. */
  pipe(this: Any, target: Any, options?: Options): Any {
    let hasEnded = false;
    const onData = (chunk: unknown) => {
      if (target.writable && target.write(chunk) === false) this.pause?.();
    };
    const onDrain = () => {
      if (this.readable) this.resume?.();
    };
    const finishWith = (method: string) => () => {
      if (!hasEnded && options?.end !== false) target[method]?.();
      hasEnded = true;
      stop();
    };
    function onError(this: Emitter, error: unknown) {
      stop();
      if (this.listenerCount("error") === 0) this.emit("error", error);
    }
    const stop = () => {
      for (const [emitter, name, listener] of listeners) emitter.removeListener(name, listener);
    };
    const listeners: [Any, string, Any][] = [
      [this, "data", onData],
      [this, "end", finishWith("end")],
      [this, "close", finishWith("destroy")],
      [this, "error", onError],
      [target, "drain", onDrain],
      [target, "close", stop],
      [target, "error", onError],
    ];
    for (const [emitter, name, listener] of listeners) {
      if (name === "error") prependListener(emitter, name, listener);
      else emitter.on(name, listener);
    }
    target.emit("pipe", this);
    return target;
  }
}

export const Stream = streamClass(
  function Stream(this: Any, options?: Options) {
    EventEmitter.call(this, options);
  },
  EventEmitter,
  StreamMethods,
);

/** Prepends a listener, even to third-party emitters that lack `prependListener`. */
export function prependListener(emitter: Any, name: string, listener: Any): void {
  if (typeof emitter.prependListener === "function") return void emitter.prependListener(name, listener);
  const others = emitter._events?.[name];
  if (others) emitter._events[name] = [listener].concat(others);
  else emitter.on(name, listener);
}

/** Installs function options as methods, so that `options.read` becomes `_read`. */
export function installOptionMethods(stream: Any, options: Options, names: string[]): void {
  for (const name of names) {
    if (typeof options[name] === "function") stream[`_${name}`] = options[name];
  }
}

const getStates = (stream: Any): Any[] => [stream._writableState, stream._readableState].filter(Boolean);

function setStateFlag(stream: Any, field: string, value: boolean): void {
  for (const state of getStates(stream)) state[field] = value;
}

/** Records an error unless the stream already has one. */
export function recordError(stream: Any, error: unknown): void {
  if (!error) return;
  for (const state of getStates(stream)) state.errored ||= error;
}

function emitError(stream: Any, error: unknown): void {
  if (getStates(stream).some((state) => state.errorEmitted)) return;
  setStateFlag(stream, "errorEmitted", true);
  stream.emit("error", error);
}

function emitClose(stream: Any, error: unknown): void {
  if (error) emitError(stream, error);
  setStateFlag(stream, "closeEmitted", true);
  if (getStates(stream).some((state) => state.emitClose)) stream.emit("close");
}

function runDestroy(stream: Any, error: unknown, callback?: Callback): void {
  let isDone = false;
  const done = (failure?: unknown) => {
    if (isDone) return;
    isDone = true;
    recordError(stream, failure);
    setStateFlag(stream, "closed", true);
    if (typeof callback === "function") callback(failure);
    nextTick(emitClose, stream, failure);
  };
  try {
    stream._destroy(error || null, done);
  } catch (failure) {
    done(failure);
  }
}

/** Implements `stream.destroy`. Calls `_destroy` once, after `_construct` has completed. */
export function destroy(stream: Any, error?: unknown, callback?: Callback): void {
  const states = getStates(stream);
  if (states.some((state) => state.destroyed)) {
    if (typeof callback === "function") callback();
    return;
  }
  recordError(stream, error);
  setStateFlag(stream, "destroyed", true);
  if (states[0].constructed) runDestroy(stream, error, callback);
  else stream.once(CONSTRUCTED, (failure: unknown) => runDestroy(stream, failure || error, callback));
}

/** Destroys a stream with an error. Without `autoDestroy`, it only emits the error. */
export function errorOrDestroy(stream: Any, error: unknown, isSync = false): void {
  const states = getStates(stream);
  if (states.some((state) => state.destroyed)) return;
  if (states.some((state) => state.autoDestroy)) return void stream.destroy(error);
  if (!error) return;
  recordError(stream, error);
  if (isSync) nextTick(emitError, stream, error);
  else emitError(stream, error);
}

/** Runs `_construct` in the next tick, if the stream has one, and then `begin`. */
export function construct(stream: Any, begin: () => void): void {
  if (typeof stream._construct !== "function") return;
  setStateFlag(stream, "constructed", false);
  let isDone = false;
  const done = (error?: unknown) => {
    if (isDone) return errorOrDestroy(stream, error ?? calledTwice());
    isDone = true;
    setStateFlag(stream, "constructed", true);
    if (getStates(stream)[0].destroyed) stream.emit(CONSTRUCTED, error);
    else if (error) errorOrDestroy(stream, error, true);
    else nextTick(begin);
  };
  nextTick(() => {
    try {
      stream._construct((error?: unknown) => nextTick(done, error));
    } catch (error) {
      nextTick(done, error);
    }
  });
}

/** Destroys a stream, including third-party streams that have no `destroy` method. */
export function destroyAny(stream: Any, error?: unknown): void {
  if (stream.destroyed) return;
  if (typeof stream.destroy === "function") stream.destroy(error);
  else if (typeof stream.close === "function") stream.close();
  else if (error) nextTick(() => stream.emit("error", error));
  else nextTick(() => stream.emit("close"));
}

export function validateAbortSignal(signal: Any, name: string): void {
  if (typeof signal !== "object" || signal === null || !("aborted" in signal))
    throw invalidType(name, "an instance of AbortSignal", signal);
}

/** Destroys a stream when the signal aborts. */
export function destroyOnAbort(signal: AbortSignal, stream: Any): void {
  const abort = () => stream.destroy(abortError(signal));
  if (signal.aborted) return void abort();
  signal.addEventListener("abort", abort);
  stream.once("close", () => signal.removeEventListener("abort", abort));
}
