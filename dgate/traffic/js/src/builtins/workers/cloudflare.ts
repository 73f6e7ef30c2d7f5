// The `cloudflare:workers` module. Exports that need RPC, Durable Objects or Workflows are stubs, which can be imported
// and extended but never run.
import { displayOverrides } from "dgate:web/inspector";
import { unsupportedStub } from "dgate:workers/bindings";
import { Entrypoint, WorkerEntrypoint } from "dgate:workers/entrypoint";
import { current, type Env, waitUntil as nativeWaitUntil } from "dgate:workers/env";

export { WorkerEntrypoint };

// A proxy, because a module may store this object in a variable while the values differ per route.
export const env: Env = new Proxy(
  {},
  {
    get: (_, name) => Reflect.get(current(), name),
    set: (_, name, value) => Reflect.set(current(), name, value),
    has: (_, name) => name in current(),
    deleteProperty: (_, name) => Reflect.deleteProperty(current(), name),
    defineProperty: (_, name, property) => Reflect.defineProperty(current(), name, property),
    ownKeys: () => Reflect.ownKeys(current()),
    getOwnPropertyDescriptor: (_, name) => Reflect.getOwnPropertyDescriptor(current(), name),
  },
);
displayOverrides.set(env, current);

export function waitUntil(work: unknown): void {
  nativeWaitUntil(work);
}

export class DurableObject extends Entrypoint {}
export class WorkflowEntrypoint extends Entrypoint {}
export class RpcTarget {}

const stub = <T extends object>(name: string, target: T): T =>
  unsupportedStub(`${name} of cloudflare:workers cannot be used: DGate does not support it`, target);

export const RpcStub = stub("RpcStub", class {});
export const RpcPromise = stub("RpcPromise", class {});
export const RpcProperty = stub("RpcProperty", class {});
export const ServiceStub = stub("ServiceStub", class {});
export const withEnv = stub("withEnv", () => {});
export const withExports = stub("withExports", () => {});
export const withEnvAndExports = stub("withEnvAndExports", () => {});
export const cache = stub("cache", {});
export const tracing = stub("tracing", {});
export const exports = stub("exports", {});
