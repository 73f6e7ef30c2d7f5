import native from "dgate:native";

// A timer is identified by the id of its operation. An interval keeps the id of its first one.
function arm(callback, delay, args, repeat, id) {
  const [timer, elapsed] = native.timer(delay, id);
  elapsed.then(() => {
    // Before the callback, because it may clear the interval.
    if (repeat) arm(callback, delay, args, true, timer);
    callback(...args);
  });
  return timer;
}

function start(callback, delay, args, repeat) {
  if (typeof callback !== "function") throw new TypeError("a timer needs a function");
  return arm(callback, delay > 0 ? Number(delay) : 0, args, repeat);
}

const define = (name, value) =>
  Object.defineProperty(globalThis, name, { value, writable: true, configurable: true, enumerable: true });
define("setTimeout", function setTimeout(callback, delay, ...args) { return start(callback, delay, args, false); });
define("setInterval", function setInterval(callback, delay, ...args) { return start(callback, Math.max(delay || 0, 1), args, true); });
define("clearTimeout", function clearTimeout(id) { native.dropTimer(Number(id)); });
define("clearInterval", function clearInterval(id) { native.dropTimer(Number(id)); });

// `Performance` is loaded later, and needs the clock of the engine.
native.now = performance.now;
