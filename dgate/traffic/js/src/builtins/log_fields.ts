// `ctx.log`, an object whose properties become fields of the request's access log entry. Each change is passed to Rust
// immediately, because a stream callback may set a field after its hook has returned.

/** The native class of `bridge/log_fields.rs`. */
interface LogFields {
  all(): Record<string, unknown>;
  set(name: string, value: unknown): void;
}

interface Target {
  fields: LogFields;
}

function setField({ fields }: Target, name: string | symbol, value: unknown): boolean {
  if (typeof name !== "string") throw new TypeError("ctx.log: the name of a field must be a string");
  fields.set(name, value);
  return true;
}

const HANDLER: ProxyHandler<Target> = {
  get: ({ fields }, name) => Reflect.get(fields.all(), name),
  has: ({ fields }, name) => name in fields.all(),
  ownKeys: ({ fields }) => Object.keys(fields.all()),
  getOwnPropertyDescriptor: ({ fields }, name) => Object.getOwnPropertyDescriptor(fields.all(), name),
  set: setField,
  deleteProperty: (target, name) => setField(target, name, undefined),
  defineProperty: () => false,
  preventExtensions: () => false,
};

/** Creates `ctx.log`, which throws if a field is invalid. */
export function logFields(fields: LogFields): object {
  // `console.log` shows the enumerable properties of a proxy's target.
  const target = Object.defineProperty({}, "fields", { value: fields, configurable: true }) as Target;
  return new Proxy(target, HANDLER);
}
