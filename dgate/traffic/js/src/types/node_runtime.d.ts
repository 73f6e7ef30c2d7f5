// Types for the Node.js async context, timer and diagnostics modules. The `node:` prefix is optional.

declare module "node:async_hooks" {
  /** Keeps a value for a callback, and for all asynchronous work that it starts. */
  export class AsyncLocalStorage<T> {
    constructor(options?: { defaultValue?: T; name?: string });
    /** Binds a function to the current stores. */
    static bind<F extends (...args: never[]) => unknown>(action: F): F;
    /** Returns a function that runs others with the current stores. */
    static snapshot(): <R, A extends unknown[]>(action: (...args: A) => R, ...args: A) => R;
    readonly name: string;
    getStore(): T | undefined;
    run<R, A extends unknown[]>(store: T, callback: (...args: A) => R, ...args: A): R;
    exit<R, A extends unknown[]>(callback: (...args: A) => R, ...args: A): R;
    enterWith(store: T): void;
    disable(): void;
  }
  /** Captures the async context in which it is created. */
  export class AsyncResource {
    constructor(type: string);
    static bind<F extends (...args: never[]) => unknown>(action: F, type?: string, self?: unknown): F;
    bind<F extends (...args: never[]) => unknown>(action: F, self?: unknown): F;
    runInAsyncScope<R, A extends unknown[]>(action: (...args: A) => R, self?: unknown, ...args: A): R;
    emitDestroy(): this;
  }
}

declare module "node:timers" {
  export interface Timeout {
    ref(): this;
    unref(): this;
    hasRef(): boolean;
    refresh(): this;
    close(): this;
  }
  export function setTimeout<A extends unknown[]>(callback: (...args: A) => void, delay?: number, ...args: A): Timeout;
  export function setTimeout(callback: (value: undefined) => void, delay?: number): Timeout;
  export const setInterval: typeof setTimeout;
  export function setImmediate<A extends unknown[]>(callback: (...args: A) => void, ...args: A): Timeout;
  export function clearTimeout(timer?: Timeout | number): void;
  export const clearInterval: typeof clearTimeout;
  export const clearImmediate: typeof clearTimeout;
  export const promises: typeof import("node:timers/promises");
}

declare module "node:timers/promises" {
  type Options = { signal?: AbortSignal };

  export function setTimeout<T = void>(delay?: number, value?: T, options?: Options): Promise<T>;
  export function setImmediate<T = void>(value?: T, options?: Options): Promise<T>;
  export function setInterval<T = void>(delay?: number, value?: T, options?: Options): AsyncIterable<T>;
  export const scheduler: { wait(delay: number, options?: Options): Promise<void>; yield(): Promise<void> };
}

declare module "node:diagnostics_channel" {
  type Name = string | symbol;
  type Subscriber = (message: unknown, name: Name) => void;
  type Storage = import("node:async_hooks").AsyncLocalStorage<unknown>;
  type Step = "start" | "end" | "asyncStart" | "asyncEnd" | "error";
  type Action<R> = (...args: never[]) => R;

  export class Channel {
    readonly name: Name;
    readonly hasSubscribers: boolean;
    publish(message: unknown): void;
    subscribe(subscriber: Subscriber): void;
    unsubscribe(subscriber: Subscriber): boolean;
    bindStore(storage: Storage, transform?: (message: unknown) => unknown): void;
    unbindStore(storage: Storage): boolean;
    runStores<R>(message: unknown, action: Action<R>, self?: unknown, ...args: unknown[]): R;
  }
  export interface TracingChannel extends Record<Step, Channel> {
    readonly hasSubscribers: boolean;
    subscribe(subscribers: Partial<Record<Step, Subscriber>>): void;
    unsubscribe(subscribers: Partial<Record<Step, Subscriber>>): boolean;
    traceSync<R>(action: Action<R>, trace?: object, self?: unknown, ...args: unknown[]): R;
    tracePromise<R>(action: Action<Promise<R>>, trace?: object, self?: unknown, ...args: unknown[]): Promise<R>;
    traceCallback<R>(action: Action<R>, position?: number, trace?: object, self?: unknown, ...args: unknown[]): R;
  }
  export function channel(name: Name): Channel;
  export function hasSubscribers(name: Name): boolean;
  export function subscribe(name: Name, subscriber: Subscriber): void;
  export function unsubscribe(name: Name, subscriber: Subscriber): boolean;
  export function tracingChannel(source: string | Record<Step, Channel>): TracingChannel;
}

declare module "node:module" {
  export const builtinModules: string[];
  export function isBuiltin(name: string): boolean;
  /** Returns a `require` function that loads only built-in Node.js modules. */
  export function createRequire(path?: string | URL): (name: string) => unknown;
}

declare module "node:perf_hooks" {
  export const performance: typeof globalThis.performance;
}

declare module "node:tty" {
  export function isatty(descriptor: number): boolean;
}

declare module "node:console" {
  const same: typeof console;
  export = same;
}

declare module "async_hooks" {
  import same = require("node:async_hooks");
  export = same;
}
declare module "console" {
  import same = require("node:console");
  export = same;
}
declare module "diagnostics_channel" {
  import same = require("node:diagnostics_channel");
  export = same;
}
declare module "module" {
  import same = require("node:module");
  export = same;
}
declare module "perf_hooks" {
  import same = require("node:perf_hooks");
  export = same;
}
declare module "timers" {
  import same = require("node:timers");
  export = same;
}
declare module "timers/promises" {
  import same = require("node:timers/promises");
  export = same;
}
declare module "tty" {
  import same = require("node:tty");
  export = same;
}
