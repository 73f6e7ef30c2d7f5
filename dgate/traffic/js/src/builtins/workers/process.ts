// A minimal `process` object: `process.env`, and the properties that packages read at load time. It deliberately does
// not identify the runtime as Node.js.
import { load } from "dgate:idl";
import { queueTick } from "dgate:timers";
import { current, type Env, jsonNames } from "dgate:workers/env";
import * as information from "dgate:workers/process_info";

export * from "dgate:workers/process_info";

type ProcessEnv = Record<string, string | undefined>;

const variablesByEnv = new WeakMap<Env, ProcessEnv>();

function currentVariables(): ProcessEnv {
  const values = current();
  let variables = variablesByEnv.get(values);
  if (variables === undefined) {
    variables = Object.fromEntries(
      Object.entries(values).filter(([, value]) => typeof value === "string"),
    ) as ProcessEnv;
    for (const name of jsonNames()) variables[name] ??= JSON.stringify(values[name]);
    // Packages disable their protections in any other mode.
    variables.NODE_ENV ??= "production";
    variablesByEnv.set(values, variables);
  }
  return variables;
}

// A proxy, because a module may store this object in a variable while the values differ per route.
export const env: ProcessEnv = new Proxy({} as ProcessEnv, {
  get: (_, name) => Reflect.get(currentVariables(), name),
  set: (_, name, value) => Reflect.set(currentVariables(), name, String(value)),
  has: (_, name) => name in currentVariables(),
  deleteProperty: (_, name) => Reflect.deleteProperty(currentVariables(), name),
  defineProperty: (_, name, property) => Reflect.defineProperty(currentVariables(), name, property),
  ownKeys: () => Reflect.ownKeys(currentVariables()),
  getOwnPropertyDescriptor: (_, name) => Reflect.getOwnPropertyDescriptor(currentVariables(), name),
});

export const versions: Record<string, string> = {};
export const version = "";
export const argv: string[] = [];
export const platform = "linux";
export const arch = "x64";
export const execArgv: string[] = [];
export const pid = 1;
export const title = "dgate";
export const cwd = () => "/";
export const uptime = () => performance.now() / 1000;

/** Returns `performance.now()` as seconds and nanoseconds, optionally relative to an earlier result. */
export function hrtime([seconds, nanoseconds]: [number, number] = [0, 0]): [number, number] {
  const elapsed = Math.round(performance.now() * 1e6) - seconds * 1e9 - nanoseconds;
  return [Math.floor(elapsed / 1e9), elapsed % 1e9];
}
hrtime.bigint = () => BigInt(Math.round(performance.now() * 1e6));

/** Creates a stand-in for stdout or stderr. Each write becomes one log record. */
function output(fd: number, level: "log" | "error") {
  function write(chunk: string | Uint8Array, ...rest: unknown[]): boolean {
    const text = typeof chunk === "string" ? chunk : new TextDecoder().decode(chunk);
    console[level](text.replace(/\n$/, ""));
    const done = rest.at(-1);
    if (typeof done === "function") nextTick(done as () => void);
    return true;
  }
  return { fd, isTTY: false, write };
}

export const stdout = output(1, "log");
export const stderr = output(2, "error");

export function exit(code = 0): never {
  throw new Error(`process.exit(${code}) cannot be used: a module has no process of its own`);
}

export function nextTick<A extends unknown[]>(callback: (...args: A) => void, ...args: A): void {
  if (typeof callback !== "function") throw new TypeError("process.nextTick needs a function");
  queueTick(() => callback(...args));
}

export function emitWarning(warning: string | Error): void {
  console.warn(String(warning));
}

interface NodeModules {
  isBuiltin(name: string): boolean;
  createRequire(): (name: string) => unknown;
}

/** Returns a built-in Node.js module, or `undefined` if it is not supported. */
export function getBuiltinModule(name: string): unknown {
  const modules = load<NodeModules>("dgate:node/module");
  return modules.isBuiltin(name) ? modules.createRequire()(name) : undefined;
}

type Method = (...args: unknown[]) => unknown;

/**
 * Wraps an `EventEmitter` method, loading `node:events` on first use. The runtime itself never emits process events.
 */
function emitterMethod(name: string): Method {
  return (...args) => {
    const { EventEmitter } = load<typeof import("dgate:node/events")>("dgate:node/events");
    return (Reflect.get(EventEmitter.prototype, name) as Method).apply(process, args);
  };
}

export const addListener = emitterMethod("addListener");
export const emit = emitterMethod("emit");
export const eventNames = emitterMethod("eventNames");
export const getMaxListeners = emitterMethod("getMaxListeners");
export const listenerCount = emitterMethod("listenerCount");
export const listeners = emitterMethod("listeners");
export const off = emitterMethod("off");
export const on = emitterMethod("on");
export const once = emitterMethod("once");
export const prependListener = emitterMethod("prependListener");
export const prependOnceListener = emitterMethod("prependOnceListener");
export const rawListeners = emitterMethod("rawListeners");
export const removeAllListeners = emitterMethod("removeAllListeners");
export const removeListener = emitterMethod("removeListener");
export const setMaxListeners = emitterMethod("setMaxListeners");

// biome-ignore format: a list
export const process: object = {
  ...information, arch, argv, cwd, emitWarning, env, execArgv, exit, getBuiltinModule, hrtime, nextTick, pid, platform, stderr, stdout,
  title, uptime, version, versions,
  _eventsCount: 0, addListener, emit, eventNames, getMaxListeners, listenerCount, listeners, off, on, once,
  prependListener, prependOnceListener, rawListeners, removeAllListeners, removeListener, setMaxListeners,
};
export default process;
