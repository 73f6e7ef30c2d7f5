// The global timers and `queueMicrotask`.
//
// Concurrent requests share one JavaScript engine, so this module also lets Rust observe promises in order to attribute
// each callback to its request (see `engine/vm/labels.rs`).
import native from "dgate:native";
import { defineLazyGlobals } from "dgate:idl";

// Schedules one run of a timer and returns its ID. An interval passes its `id`, so that all runs share it.
function schedule(callback, delay, args, kind, id) {
  const [timer, elapsed] = native.timer(delay, kind === "immediate", id);
  elapsed.then(() => {
    // Reschedule before running the callback, because the callback may clear the interval.
    if (kind === "interval") schedule(callback, delay, args, kind, timer);
    callback(...args);
  });
  return timer;
}

export function start(kind, callback, delay, args) {
  if (typeof callback !== "function") throw new TypeError("a timer needs a function");
  const minDelay = kind === "interval" ? 1 : 0;
  return schedule(callback, delay > minDelay ? Number(delay) : minDelay, args, kind);
}

// Accepts a numeric ID or a `node:timers` object.
function clear(timer) {
  if (typeof timer?.refresh === "function") timer.close();
  else native.dropTimer(Number(timer));
}

const define = (name, value) =>
  Object.defineProperty(globalThis, name, { value, writable: true, configurable: true, enumerable: true });
if (native.hasSockets) {
  // Database drivers expect Node's timer objects.
  defineLazyGlobals("dgate:node/timers", ["setTimeout", "setInterval"], true);
} else {
  define("setTimeout", function setTimeout(callback, delay, ...args) { return start("timeout", callback, delay, args); });
  define("setInterval", function setInterval(callback, delay, ...args) { return start("interval", callback, delay, args); });
}
define("clearTimeout", function clearTimeout(id) { clear(id); });
define("clearInterval", function clearInterval(id) { clear(id); });

function runJob(callback) {
  try {
    callback();
  } catch (error) {
    // The engine discards exceptions from jobs, so report this as an unhandled rejection, as for timers.
    Promise.reject(error);
  }
}
// Streams use this function, because a module may replace the global one.
native.queueMicrotask = (callback) => native.queueJob(runJob, callback);
globalThis.queueMicrotask = function queueMicrotask(callback) {
  if (typeof callback !== "function") throw new TypeError("queueMicrotask needs a function");
  native.queueJob(runJob, callback);
};
export const queueTick = (callback) => native.queueTick(runJob, callback);

// `await` and `then` read `constructor`, so the native getter can observe promises as they are used.
Object.defineProperty(Promise.prototype, "constructor", {
  get: native.promiseClass,
  set(value) {
    if (value === Promise.prototype.constructor) return;
    // `await` treats a promise with another constructor as a custom thenable. Those can only be attributed to a request
    // if every promise is tracked, so enable that.
    native.labelAll();
    if (this === Promise.prototype) native.setPromiseClass(value);
    else Reflect.defineProperty(this, "constructor", { value, writable: true, enumerable: true, configurable: true });
  },
});

// Save the engine's clock for the lazily loaded `Performance` class.
native.now = performance.now;
