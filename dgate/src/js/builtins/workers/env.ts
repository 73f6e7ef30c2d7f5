// `env` outside the arguments of a handler: for `process.env`, and as globals.
import { natives } from "dgate:idl";

export type Env = Record<string, unknown>;

/** The `env` of the running hook, or that of the modules that are being loaded. */
export const { current } = natives<{ current(): Env }>("dgate:workers/env");

/** Makes each value a global, unless there is one of its name. The globals follow the route of the request. */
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
