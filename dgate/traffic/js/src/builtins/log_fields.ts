// `ctx.log`, an object whose properties become fields of the request's access log entry. Each change is passed to Rust
// immediately, because a stream callback may set a field after its hook has returned.

/** Native accessors provided by `bridge/log_fields.rs`. */
type GetFields = () => Record<string, unknown>;
type SetField = (name: string, value: unknown) => void;

/** Creates the standard `ctx.log`, which throws if a field is invalid. */
export function logFields(get: GetFields, set: SetField): object {
  const setField = (name: string | symbol, value: unknown) => {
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
      set: (_, name, value) => setField(name, value),
      deleteProperty: (_, name) => setField(name, undefined),
      defineProperty: () => false,
    },
  );
}

/**
 * Creates a lenient `ctx.log` for modules that may also store their own data under that name. It stores any value, and
 * logs only the values that are valid fields.
 */
export function sharedLogFields(get: GetFields, set: SetField): object {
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
