// The `node:timers` module. As in Node, timers are objects, and the global `clearTimeout` accepts them. In modules that
// use sockets, these functions replace the global timers. `setImmediate` is a global in all modules.
import { validateFunction } from "dgate:node/errors";
import promises from "dgate:node/timers_promises";
import { type Kind, start } from "dgate:timers";

type Action = (...args: unknown[]) => void;

export { promises };
export const { clearInterval, clearTimeout } = globalThis;
export const clearImmediate = clearTimeout;

class Timeout {
  #id: number;
  /** Starts the timer. Undefined after `close`. */
  #start: (() => number) | undefined;
  #hasRef = true;

  constructor(kind: Kind, callback: Action, delay: number | undefined, args: unknown[]) {
    validateFunction(callback, "callback");
    const fire = () => callback.apply(this, args);
    this.#start = () => start(kind, fire, delay, []);
    this.#id = this.#start();
  }
  refresh(): this {
    if (this.#start === undefined) return this;
    clearTimeout(this.#id);
    this.#id = this.#start();
    return this;
  }
  close(): this {
    clearTimeout(this.#id);
    this.#start = undefined;
    return this;
  }
  // `ref` and `unref` only set a flag, because a timer never keeps its request or engine alive.
  ref(): this {
    this.#hasRef = true;
    return this;
  }
  unref(): this {
    this.#hasRef = false;
    return this;
  }
  hasRef(): boolean {
    return this.#hasRef;
  }
  [Symbol.toPrimitive](): number {
    return this.#id;
  }
  [Symbol.dispose](): void {
    this.close();
  }
}

export const setTimeout = (callback: Action, delay?: number, ...args: unknown[]) =>
  new Timeout("timeout", callback, delay, args);
export const setInterval = (callback: Action, delay?: number, ...args: unknown[]) =>
  new Timeout("interval", callback, delay, args);
export const setImmediate = (callback: Action, ...args: unknown[]) => new Timeout("immediate", callback, 0, args);

const PROMISIFIED = Symbol.for("nodejs.util.promisify.custom");
Object.defineProperty(setTimeout, PROMISIFIED, { value: promises.setTimeout });
Object.defineProperty(setImmediate, PROMISIFIED, { value: promises.setImmediate });

export default { clearImmediate, clearInterval, clearTimeout, promises, setImmediate, setInterval, setTimeout };
