// Provides a module's `env` bindings to code that has no handler arguments: `process.env`, the `cloudflare:workers`
// module, and scripts that expect their bindings as global variables. Routes can override bindings, so the values are
// looked up on every access.
import { natives } from "dgate:idl";

export type Env = Record<string, unknown>;

interface Natives {
  /** Returns the `env` of the running hook, or of the module being loaded. */
  current(): Env;
  /** Returns the current module's index among the modules that share this engine. */
  owner(): number;
  /** Marks a module as loading. Returns whether it needs its `env` exposed as globals. */
  loads(index: number): boolean;
  /** The names of the JSON values in the current `env`. */
  jsonNames(): string[];
  /** Keeps the current hook invocation alive until `work` settles, like `ctx.waitUntil`. */
  waitUntil(work: unknown): void;
}

const native = natives<Natives>("dgate:workers/env");
export const { current, jsonNames, owner, waitUntil } = native;

/** Called just before the top-level code of the module at `index` runs. */
export function begin(index: number): void {
  if (native.loads(index)) expose();
}

/** Exposes each `env` value as a global, unless the name is taken. The getters return the current route's values. */
export function expose(): void {
  for (const name of Object.keys(current())) {
    if (name in globalThis) continue;
    Object.defineProperty(globalThis, name, {
      get: () => current()[name],
      set: (value) => Object.defineProperty(globalThis, name, { value, writable: true, configurable: true }),
      configurable: true,
    });
  }
}
