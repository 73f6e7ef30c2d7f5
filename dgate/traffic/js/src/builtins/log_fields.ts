// `ctx.log`, through which a module adds fields to the access log. Each change is written through immediately, because
// a stream may set a field after its hook has returned.

/** Native accessors provided by `bridge/log_fields.rs`. */
type Get = () => Record<string, unknown>;
type Set = (name: string, value: unknown) => void;

export function logFields(get: Get, set: Set): object {
  const change = (name: string | symbol, value: unknown) => {
    if (typeof name !== "string") throw new TypeError("ctx.log: the name of a field must be a string");
    set(name, value);
    return true;
  };
  return new Proxy(
    {},
    {
      get: (_, name) => Reflect.get(get(), name),
      has: (_, name) => name in get(),
      ownKeys: () => Object.keys(get()),
      getOwnPropertyDescriptor: (_, name) => Object.getOwnPropertyDescriptor(get(), name),
      set: (_, name, value) => change(name, value),
      deleteProperty: (_, name) => change(name, undefined),
      defineProperty: () => false,
    },
  );
}

/**
 * A lenient `ctx.log` for modules that may use it for their own data. It stores any value, and logs the values that are
 * valid fields.
 */
export function sharedLogFields(get: Get, set: Set): object {
  const tryToLog = (name: string | symbol, value: unknown) => {
    try {
      if (typeof name === "string") set(name, value);
    } catch {
      // The name or the value is not meant for the log.
    }
    return true;
  };
  return new Proxy(get(), {
    set: (target, name, value) => Reflect.set(target, name, value) && tryToLog(name, value),
    deleteProperty: (target, name) => Reflect.deleteProperty(target, name) && tryToLog(name, undefined),
  });
}
