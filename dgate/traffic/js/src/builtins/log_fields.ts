// `ctx.log`, an object whose properties become fields of the request's access log entry. Each change is passed to Rust
// immediately, because a stream callback may set a field after its hook has returned.

/** Native accessors provided by `bridge/log_fields.rs`. */
type GetFields = () => Record<string, unknown>;
type SetField = (name: string, value: unknown) => void;

/** Creates `ctx.log`, which throws if a field is invalid. */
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
