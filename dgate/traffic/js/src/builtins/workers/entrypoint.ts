// Supports modules whose default export is a class that extends `WorkerEntrypoint`.

/** The base class for entry points, which receive `ctx` and `env` in their constructor. */
export class Entrypoint {
  ctx: unknown;
  env: unknown;

  constructor(ctx: unknown, env: unknown) {
    this.ctx = ctx;
    this.env = env;
  }
}

export class WorkerEntrypoint extends Entrypoint {}

/** Returns a handler that instantiates the class for each event and calls the named method. */
function handler(type: typeof WorkerEntrypoint, name: string) {
  return (event: unknown, env: unknown, ctx: unknown): unknown => {
    const instance = new type(ctx, env);
    const method: unknown = Reflect.get(instance, name);
    if (typeof method !== "function") throw new TypeError(`the class of the default export has no method ${name}`);
    return method.call(instance, event);
  };
}

/** Replaces a default-exported `WorkerEntrypoint` class with `fetch`, `scheduled` and `queue` handlers. */
export function adapt(exports: { default?: unknown }): object {
  const exported = exports.default;
  if (typeof exported !== "function" || !(exported.prototype instanceof WorkerEntrypoint)) return exports;
  const type = exported as typeof WorkerEntrypoint;
  // Always create a `fetch` handler, because `fetch` may be an instance field that is not on the prototype.
  const fetch = handler(type, "fetch");
  const scheduled = "scheduled" in type.prototype ? handler(type, "scheduled") : undefined;
  const queue = "queue" in type.prototype ? handler(type, "queue") : undefined;
  return { ...exports, default: { fetch, scheduled, queue } };
}
