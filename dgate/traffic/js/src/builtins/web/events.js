// `Event`, `CustomEvent`, `EventTarget`, `AbortSignal` and `AbortController` (WHATWG DOM).
//
// The module-level `let` functions are assigned in static blocks, which gives them access to private fields.
// `const _ = this.#field` is a brand check that throws for other receivers.

import native from "dgate:native";
import { define, dictionary, enforceRange, isObject, load, requireArguments } from "dgate:idl";

const INTERNAL = {};

// The flags of an event. A room creates an event for each member and message, so an event has few fields.
const BUBBLES = 1, CANCELABLE = 2, COMPOSED = 4, TRUSTED = 8, CANCELED = 16;
const DISPATCHING = 32, STOPPED = 64, STOPPED_NOW = 128, PASSIVE = 256;
const DISPATCH_FLAGS = DISPATCHING | STOPPED | STOPPED_NOW | PASSIVE;

let checkDispatchable, dispatchTo, callListener, removeListener, listenersChanged;

// Numbers the listeners in the order of their registration.
let registrations = 0;

function parseFlags(options) {
  const { bubbles, cancelable, composed } = dictionary(options, "event options");
  return (bubbles ? BUBBLES : 0) | (cancelable ? CANCELABLE : 0) | (composed ? COMPOSED : 0);
}

export class Event {
  #type;
  #flags;
  #target = null;
  #time = native.now();
  /** @param {[type: unknown, options?: unknown]} args */
  constructor(...args) {
    if (args.length === 0) requireArguments(args, 1, "Event");
    this.#type = typeof args[0] === "string" ? args[0] : `${args[0]}`;
    this.#flags = args[1] === undefined ? 0 : parseFlags(args[1]);
  }
  static {
    Object.defineProperty(this, "length", { value: 1 });
    checkDispatchable = (event) => {
      if (!isObject(event) || !(#flags in event)) throw new TypeError("the argument is not an Event");
      if (event.#flags & DISPATCHING) throw new DOMException("the event is already being dispatched", "InvalidStateError");
    };
    // `types` is the target's `#listeners`.
    dispatchTo = (target, types, event, trusted) => {
      const listeners = types?.[event.#type], flags = event.#flags;
      event.#flags = (trusted ? flags | TRUSTED : flags & ~TRUSTED) | DISPATCHING;
      event.#target = target;
      if (listeners !== undefined && !(flags & STOPPED)) {
        if (listeners.callback !== undefined) callListener(listeners, target, event);
        else {
          const last = registrations;
          for (const listener of listeners.values()) {
            // A listener that was added during the dispatch does not get this event.
            if (listener.number > last || event.#flags & STOPPED_NOW) break;
            callListener(listener, target, event);
          }
        }
      }
      return !((event.#flags &= ~DISPATCH_FLAGS) & CANCELED);
    };
    callListener = (listener, target, event) => {
      const { callback } = listener;
      if (listener.once) removeListener(target, event.#type, listener.key);
      if (listener.passive) event.#flags |= PASSIVE;
      try {
        if (typeof callback === "function") callback.call(target, event);
        else {
          const handle = callback.handleEvent;
          if (typeof handle !== "function") throw new TypeError("handleEvent is not a function");
          handle.call(callback, event);
        }
      } catch (error) {
        load("dgate:console").reportError(error);
      }
      if (listener.passive) event.#flags &= ~PASSIVE;
    };
  }
  get type() {
    return this.#type;
  }
  get target() {
    return this.#target;
  }
  get srcElement() {
    return this.#target;
  }
  get currentTarget() {
    return this.#flags & DISPATCHING ? this.#target : null;
  }
  get eventPhase() {
    return this.#flags & DISPATCHING ? 2 : 0;
  }
  get bubbles() {
    return Boolean(this.#flags & BUBBLES);
  }
  get cancelable() {
    return Boolean(this.#flags & CANCELABLE);
  }
  get composed() {
    return Boolean(this.#flags & COMPOSED);
  }
  get defaultPrevented() {
    return Boolean(this.#flags & CANCELED);
  }
  get returnValue() {
    return !(this.#flags & CANCELED);
  }
  set returnValue(value) {
    if (!value) this.preventDefault();
  }
  get cancelBubble() {
    return Boolean(this.#flags & STOPPED);
  }
  set cancelBubble(value) {
    if (value) this.#flags |= STOPPED;
  }
  get isTrusted() {
    return Boolean(this.#flags & TRUSTED);
  }
  get timeStamp() {
    return this.#time;
  }
  composedPath() {
    return this.#flags & DISPATCHING ? [this.#target] : [];
  }
  stopPropagation() {
    this.#flags |= STOPPED;
  }
  stopImmediatePropagation() {
    this.#flags |= STOPPED | STOPPED_NOW;
  }
  preventDefault() {
    if (this.#flags & CANCELABLE && !(this.#flags & PASSIVE)) this.#flags |= CANCELED;
  }
}
for (const [name, value] of [["NONE", 0], ["CAPTURING_PHASE", 1], ["AT_TARGET", 2], ["BUBBLING_PHASE", 3]]) {
  Object.defineProperty(Event, name, { value, enumerable: true });
  Object.defineProperty(Event.prototype, name, { value, enumerable: true });
}

export class CustomEvent extends Event {
  #detail;
  constructor(type, options = undefined) {
    super(type, options);
    this.#detail = options?.detail ?? null;
  }
  get detail() {
    return this.#detail;
  }
}

export let hasListeners, dispatch;
let addListener;

// The key of a method that a subclass of `EventTarget` may have. It is called when a listener is added or removed.
export const LISTENERS_CHANGED = Symbol("listenersChanged");

// A callback can be registered twice, with and without `capture`, so the capturing listener has a key of its own.
let capturingKeys;
function listenerKey(callback, capture) {
  if (!capture || !isObject(callback)) return callback;
  capturingKeys ??= new WeakMap();
  if (!capturingKeys.has(callback)) capturingKeys.set(callback, {});
  return capturingKeys.get(callback);
}

export class EventTarget {
  // For each type, its only listener, or a map from `listenerKey` to each of its listeners.
  #listeners = null;

  static {
    addListener = (target, type, callback, capture, once, passive) => {
      const types = (target.#listeners ??= { __proto__: null }), known = types[type];
      const key = listenerKey(callback, capture), listener = { key, callback, once, passive, number: ++registrations };
      if (known === undefined) types[type] = listener;
      else if (known.callback !== undefined) {
        if (known.key !== key) types[type] = new Map([[known.key, known], [key, listener]]);
      } else if (!known.has(key)) known.set(key, listener);
      listenersChanged(target, type);
    };
    removeListener = (target, type, key) => {
      const types = target.#listeners, known = types?.[type];
      if (known === undefined) return;
      const wasLast = known.callback !== undefined ? known.key === key : known.delete(key) && known.size === 0;
      if (wasLast) delete types[type];
      listenersChanged(target, type);
    };
    hasListeners = (target, type) => target.#listeners?.[type] !== undefined;
    dispatch = (target, event, trusted) => dispatchTo(target, target.#listeners, event, trusted);
  }

  addEventListener(type, callback, options = undefined) {
    const _ = this.#listeners;
    requireArguments(arguments, 2, "addEventListener");
    type = `${type}`;
    if (callback !== null && callback !== undefined && !isObject(callback)) throw new TypeError("the listener is not a function or an object");
    const { capture, once, passive, signal } = isObject(options) ? options : { capture: options };
    if (signal !== undefined && !isSignal(signal)) throw new TypeError("the signal option is not an AbortSignal");
    if (callback === null || callback === undefined || signal?.aborted) return;
    addListener(this, type, callback, Boolean(capture), Boolean(once), Boolean(passive));
    if (signal !== undefined) onAbort(signal, () => removeListener(this, type, listenerKey(callback, capture)));
  }
  removeEventListener(type, callback, options = undefined) {
    const _ = this.#listeners;
    requireArguments(arguments, 2, "removeEventListener");
    removeListener(this, `${type}`, listenerKey(callback, isObject(options) ? options.capture : options));
  }
  dispatchEvent(event) {
    const _ = this.#listeners;
    requireArguments(arguments, 1, "dispatchEvent");
    checkDispatchable(event);
    return dispatch(this, event, false);
  }
}

export let isSignal, onAbort, abortSignal;

export class AbortSignal extends EventTarget {
  #aborted = false;
  #reason = undefined;
  #steps = null;
  /** @type {Iterable<AbortSignal> | null} */
  #sources = null;
  #dependents = null;
  #retained = null;
  #handler = null;

  constructor(token) {
    if (token !== INTERNAL) throw new TypeError("Illegal constructor");
    super();
  }

  static {
    isSignal = (value) => isObject(value) && #aborted in value;
    // Calls `step` on abort, before the listeners. Returns a function that unregisters the step.
    onAbort = (signal, step) => {
      if (signal.#aborted) return () => {};
      (signal.#steps ??= new Set()).add(step);
      signal.#updateRetention();
      return () => {
        signal.#steps?.delete(step);
        signal.#updateRetention();
      };
    };
    abortSignal = (signal, reason = new DOMException("This operation was aborted", "AbortError")) => {
      if (signal.#aborted) return;
      const all = [signal];
      for (const ref of signal.#dependents ?? []) {
        const dependent = ref.deref();
        if (dependent !== undefined && !dependent.#aborted) all.push(dependent);
      }
      for (const current of all) {
        current.#aborted = true;
        current.#reason = reason;
      }
      for (const current of all) current.#run();
    };
    listenersChanged = (target, type) => {
      if (type === "abort" && #aborted in target) target.#updateRetention();
      else target[LISTENERS_CHANGED]?.();
    };
  }

  #run() {
    const steps = this.#steps;
    this.#steps = this.#dependents = null;
    for (const step of steps ?? []) {
      try {
        step(this.#reason);
      } catch (error) {
        load("dgate:console").reportError(error);
      }
    }
    if (hasListeners(this, "abort")) dispatch(this, new Event("abort"), true);
    for (const source of this.#sources ?? []) source.#retained?.delete(this);
    this.#sources = null;
    this.#retained = null;
  }
  // A source signal references its dependents weakly, and also strongly while they have listeners.
  #updateRetention() {
    if (this.#sources === null || this.#aborted) return;
    const isObserved = hasListeners(this, "abort") || (this.#steps !== null && this.#steps.size > 0);
    for (const source of this.#sources) {
      if (isObserved) (source.#retained ??= new Set()).add(this);
      else source.#retained?.delete(this);
    }
  }
  #follow(source) {
    if (this.#sources.has(source)) return;
    this.#sources.add(source);
    const refs = (source.#dependents ??= []);
    refs.push(new WeakRef(this));
    // Removes collected references each time the list has doubled.
    if (refs.length >= 16 && (refs.length & (refs.length - 1)) === 0) source.#dependents = refs.filter((ref) => ref.deref() !== undefined);
  }

  get aborted() {
    return this.#aborted;
  }
  get reason() {
    return this.#reason;
  }
  get onabort() {
    return this.#handler?.callback ?? null;
  }
  set onabort(callback) {
    const handler = this.#handler;
    if (!isObject(callback)) {
      if (handler !== null) this.removeEventListener("abort", handler.listener);
      this.#handler = null;
    } else if (handler !== null) {
      handler.callback = callback;
    } else {
      const added = { callback, listener: (event) => typeof added.callback === "function" && added.callback.call(this, event) };
      this.#handler = added;
      this.addEventListener("abort", added.listener);
    }
  }
  throwIfAborted() {
    if (this.#aborted) throw this.#reason;
  }

  static abort(reason = undefined) {
    const signal = new AbortSignal(INTERNAL);
    abortSignal(signal, reason);
    return signal;
  }
  static timeout(milliseconds) {
    requireArguments(arguments, 1, "AbortSignal.timeout");
    const signal = new AbortSignal(INTERNAL), delay = Math.min(enforceRange(milliseconds, "the timeout"), 0x7fffffff);
    const onTimeout = () => abortSignal(signal, new DOMException("The operation was aborted due to timeout", "TimeoutError"));
    native.timeout(delay).then(onTimeout);
    return signal;
  }
  static any(signals) {
    requireArguments(arguments, 1, "AbortSignal.any");
    const list = [...signals], result = new AbortSignal(INTERNAL);
    if (!list.every(isSignal)) throw new TypeError("AbortSignal.any needs AbortSignals");
    const aborted = list.find((signal) => signal.#aborted);
    if (aborted !== undefined) {
      abortSignal(result, aborted.#reason);
      return result;
    }
    result.#sources = new Set();
    for (const signal of list) {
      if (signal.#sources === null) result.#follow(signal);
      else for (const source of signal.#sources) result.#follow(source);
    }
    return result;
  }
}

export const newSignal = () => new AbortSignal(INTERNAL);

export class AbortController {
  #signal = newSignal();
  get signal() {
    return this.#signal;
  }
  abort(reason = undefined) {
    abortSignal(this.#signal, reason);
  }
}

define(Event, CustomEvent, EventTarget, AbortSignal, AbortController);
