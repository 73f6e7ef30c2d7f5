// Type declarations for the internal JavaScript modules that the TypeScript built-ins import.

declare module "dgate:native" {
  // biome-ignore lint/suspicious/noExplicitAny: Rust defines these functions
  const native: Record<string, any>;
  export default native;
}

declare module "dgate:timers" {
  export type Kind = "timeout" | "interval" | "immediate";
  /** Returns the id of the timer. */
  export function start(kind: Kind, callback: () => void, delay: number | undefined, args: unknown[]): number;
  /** Queues a `process.nextTick` callback. */
  export function queueTick(callback: () => void): void;
}

declare module "dgate:stack" {
  /** Attaches the caller's stack trace to the error if the promise is rejected. */
  export function withCallerStack<T>(work: Promise<T>): Promise<T>;
}

declare module "dgate:idl" {
  type Class = abstract new (...args: never[]) => unknown;
  /** Returns the native functions of a lazily loaded built-in module. */
  export function natives<T>(module: string): T;
  /** Loads a built-in module if necessary, and returns its exports. */
  export function load<T>(module: string): T;
  export function usv(value: unknown): string;
  export function isObject(value: unknown): value is object;
  export function requireArguments(args: ArrayLike<unknown>, count: number, what: string): void;
  export function dictionary<T extends object>(value: T | null | undefined, what: string): Partial<T>;
  export function enforceRange(value: unknown, what: string): number;
  export function define(...classes: Class[]): void;
  export function tag(type: Class, name?: string): void;
  export function isPlatformPrototype(prototype: unknown): boolean;
  export function isPlatformObject(object: object): boolean;
  export function copyOf(view: ArrayBufferView): Uint8Array<ArrayBuffer>;
  export function bytesOf(source: unknown, what: string): Uint8Array<ArrayBuffer>;
}
