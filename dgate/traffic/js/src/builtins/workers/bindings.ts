// Creates the `env` objects for service bindings, Hyperdrive database bindings and unsupported bindings.
import { natives, tag } from "dgate:idl";

const native = natives<{ fetch(module: string, input: unknown, init: unknown): Promise<Response> }>(
  "dgate:workers/bindings",
);

/**
 * Whether `await`, `JSON.stringify` or the language reads this key implicitly, which does not count as using the
 * binding.
 */
const isProbe = (key: string | symbol) => typeof key === "symbol" || key === "then" || key === "toJSON";

/**
 * Creates a stub for an unsupported feature. Calling the stub or one of its properties throws, as does converting it to
 * a string. Reading a property does not throw, because libraries scan `env` to find their bindings.
 */
export function unsupportedStub<T extends object>(message: string, target: T): T {
  function fail(): never {
    throw new Error(message);
  }
  function get(object: object, key: string | symbol): unknown {
    if (key === Symbol.toPrimitive) return fail;
    if (isProbe(key) || key === "constructor" || key === "prototype") return Reflect.get(object, key);
    return member;
  }
  const traps = { get, apply: fail, construct: fail };
  const member: object = new Proxy(fail, traps);
  return new Proxy<T>(target, traps);
}

class UnsupportedBinding {}

export const unsupported = (name: string, kind: string): object =>
  unsupportedStub(
    `env.${name} cannot be used: DGate does not support bindings of the kind ${kind}`,
    new UnsupportedBinding(),
  );

class Hyperdrive {}
tag(Hyperdrive);

export const hyperdrive = (parts: object): object => Object.assign(new Hyperdrive(), parts);

class Fetcher {
  readonly fetch: (input: unknown, init?: unknown) => Promise<Response>;

  constructor(module: string) {
    // An arrow function, because clients such as Hono's call it without a receiver.
    this.fetch = (input, init) => native.fetch(module, input, init);
  }
}
tag(Fetcher);

export function service(name: string, module: string): object {
  return new Proxy(new Fetcher(module), {
    get(fetcher, key) {
      if (isProbe(key) || key in fetcher) return Reflect.get(fetcher, key);
      return unsupportedStub(
        `env.${name}.${String(key)} cannot be used: a service binding has only fetch, and no RPC`,
        () => {},
      );
    },
  });
}
