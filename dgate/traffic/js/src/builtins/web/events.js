// `Event`, `CustomEvent`, `EventTarget`, `AbortSignal` and `AbortController` (WHATWG DOM).
//
// The module-level `let` functions are assigned in static blocks, which gives them access to private fields.
// `const _ = this.#field` is a brand check that throws for other receivers.

import native from "dgate:native";
import { define, dictionary, enforceRange, isObject, load, requireArguments } from "dgate:idl";

const INTERNAL = {};

let eventState, listenersChanged;

export class Event {
  #state;
  constructor(type, options = undefined) {
    requireArguments(arguments, 1, "Event");
    const { bubbles, cancelable, composed } = dictionary(options, "event options");
    this.#state = {
      type: `${type}`, bubbles: Boolean(bubbles), cancelable: Boolean(cancelable), composed: Boolean(composed),
      target: null, current: null, phase: 0, stop: false, stopNow: false, canceled: false,
      passive: false, dispatching: false, trusted: false, time: native.now(),
    };
  }
  static {
    eventState = (event) => {
      if (!isObject(event) || !(#state in event)) throw new TypeError("the argument is not an Event");
      return event.#state;
    };
  }
  get type() {
    return this.#state.type;
  }
  get target() {
    return this.#state.target;
  }
  get srcElement() {
    return this.#state.target;
  }
  get currentTarget() {
    return this.#state.current;
  }
  get eventPhase() {
    return this.#state.phase;
  }
  get bubbles() {
    return this.#state.bubbles;
  }
  get cancelable() {
    return this.#state.cancelable;
  }
  get composed() {
    return this.#state.composed;
  }
  get defaultPrevented() {
    return this.#state.canceled;
  }
  get returnValue() {
    return !this.#state.canceled;
  }
  set returnValue(value) {
    if (!value) this.preventDefault();
  }
  get cancelBubble() {
    return this.#state.stop;
  }
  set cancelBubble(value) {
    if (value) this.#state.stop = true;
  }
  get isTrusted() {
    return this.#state.trusted;
  }
  get timeStamp() {
    return this.#state.time;
  }
  composedPath() {
    return this.#state.current === null ? [] : [this.#state.current];
  }
  stopPropagation() {
    this.#state.stop = true;
  }
  stopImmediatePropagation() {
    this.#state.stop = this.#state.stopNow = true;
  }
  preventDefault() {
    if (this.#state.cancelable && !this.#state.passive) this.#state.canceled = true;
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

// Numbers the listeners in the order of their registration.
let registrations = 0;

export class EventTarget {
  // For each type, a map from `listenerKey` to the listener.
  #listeners = null;

  static {
    addListener = (target, type, callback, capture, once, passive) => {
      const types = (target.#listeners ??= new Map());
      let listeners = types.get(type);
      if (listeners === undefined) types.set(type, (listeners = new Map()));
      const key = listenerKey(callback, capture);
      if (listeners.has(key)) return;
      listeners.set(key, { callback, capture, once, passive, number: ++registrations });
      listenersChanged(target, type);
    };
    hasListeners = (target, type) => target.#listeners?.has(type) ?? false;
    dispatch = (target, event, trusted) => {
      const state = eventState(event), list = target.#listeners?.get(state.type);
      state.trusted = trusted;
      state.target = target;
      if (list !== undefined && !state.stop) {
        state.dispatching = true;
        state.phase = 2;
        state.current = target;
        target.#invoke(list, event, state);
        state.phase = 0;
        state.current = null;
        state.dispatching = false;
      }
      state.passive = state.stop = state.stopNow = false;
      return !state.canceled;
    };
  }

  #invoke(list, event, state) {
    const last = registrations;
    for (const listener of list.values()) {
      // A listener that was added during the dispatch does not get this event.
      if (listener.number > last) break;
      const { callback } = listener;
      if (listener.once) this.#remove(state.type, callback, listener.capture);
      state.passive = listener.passive;
      try {
        if (typeof callback === "function") callback.call(this, event);
        else {
          const handle = callback.handleEvent;
          if (typeof handle !== "function") throw new TypeError("handleEvent is not a function");
          handle.call(callback, event);
        }
      } catch (error) {
        load("dgate:console").reportError(error);
      }
      state.passive = false;
      if (state.stopNow) break;
    }
  }
  #remove(type, callback, capture) {
    const listeners = this.#listeners?.get(type);
    if (!listeners?.delete(listenerKey(callback, capture))) return;
    if (listeners.size === 0) this.#listeners.delete(type);
    listenersChanged(this, type);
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
    if (signal !== undefined) onAbort(signal, () => this.#remove(type, callback, Boolean(capture)));
  }
  removeEventListener(type, callback, options = undefined) {
    const _ = this.#listeners;
    requireArguments(arguments, 2, "removeEventListener");
    this.#remove(`${type}`, callback, Boolean(isObject(options) ? options.capture : options));
  }
  dispatchEvent(event) {
    const _ = this.#listeners;
    requireArguments(arguments, 1, "dispatchEvent");
    if (eventState(event).dispatching) throw new DOMException("the event is already being dispatched", "InvalidStateError");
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
