// The `node:async_hooks` module. Stores live in async context frames, which `frames.ts` propagates. As on Cloudflare
// Workers, async IDs are always 0 and hooks are never called.
import { validateFunction, validateString } from "dgate:node/errors";
import { currentFrame, enterFrame, type Frame, runIn } from "dgate:node/frames";

type Action<T = unknown> = (...args: never[]) => T;

/** Binds a function to a frame. If `self` is omitted, the wrapper forwards its own `this`. */
function bindToFrame(frame: Frame, action: Action, self?: unknown): Action {
  validateFunction(action, "fn");
  function inFrame(this: unknown, ...args: unknown[]) {
    return runIn(frame, action, self === undefined ? this : self, args);
  }
  // Preserve `length`, because Express recognizes error handlers by their arity.
  return Object.defineProperty(inFrame, "length", { value: action.length });
}

export class AsyncLocalStorage<T> {
  /** The key of this storage in frames. `disable` replaces it, so that all frames lose their store. */
  #key = {};
  #defaultValue: T | undefined;
  #name: string;

  constructor(options?: { defaultValue?: T; name?: string }) {
    this.#defaultValue = options?.defaultValue;
    this.#name = `${options?.name ?? ""}`;
  }

  static bind(action: Action): Action {
    return bindToFrame(currentFrame(), action);
  }

  static snapshot(): Action {
    return bindToFrame(currentFrame(), (action: (...args: unknown[]) => unknown, ...args: unknown[]) =>
      action(...args),
    );
  }

  get name(): string {
    return this.#name;
  }

  #frameWith(store: T | undefined): Frame {
    return new Map(currentFrame()).set(this.#key, store);
  }

  getStore(): T | undefined {
    const stores = currentFrame();
    return stores?.has(this.#key) ? (stores.get(this.#key) as T) : this.#defaultValue;
  }

  run<R>(store: T | undefined, callback: Action<R>, ...args: unknown[]): R {
    validateFunction(callback, "callback");
    return runIn(this.#frameWith(store), callback, undefined, args);
  }

  exit<R>(callback: Action<R>, ...args: unknown[]): R {
    return this.run(undefined, callback, ...args);
  }

  enterWith(store: T): void {
    enterFrame(this.#frameWith(store));
  }

  disable(): void {
    this.#key = {};
  }
}

export class AsyncResource {
  #frame = currentFrame();

  constructor(type: string) {
    if (type !== undefined) validateString(type, "type");
  }

  static bind(action: Action, type?: string, self?: unknown): Action {
    return new AsyncResource(type || "bound-anonymous-fn").bind(action, self);
  }

  bind(action: Action, self?: unknown): Action {
    return Object.assign(bindToFrame(this.#frame, action, self), { asyncResource: this });
  }

  runInAsyncScope<R>(action: Action<R>, self?: unknown, ...args: unknown[]): R {
    return runIn(this.#frame, action, self, args);
  }

  emitDestroy(): this {
    return this;
  }

  asyncId(): number {
    return 0;
  }

  triggerAsyncId(): number {
    return 0;
  }
}

export const executionAsyncId = () => 0;
export const triggerAsyncId = () => 0;
export const executionAsyncResource = (): object => ({});

export function createHook(): object {
  const hook = { enable: (): object => hook, disable: (): object => hook };
  return hook;
}

// biome-ignore format: a list
export default { AsyncLocalStorage, AsyncResource, createHook, executionAsyncId, executionAsyncResource, triggerAsyncId };
