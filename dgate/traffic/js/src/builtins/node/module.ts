// The `node:module` module. There is no file system, so `require` only resolves the built-in Node.js modules.
import { load, natives } from "dgate:idl";
import { nodeError, validateString } from "dgate:node/errors";

const native = natives<{
  names(): string[];
  internalName(name: string): string | undefined;
}>("dgate:node/module");

export const builtinModules = native.names();
export const isBuiltin = (name: unknown): boolean => typeof name === "string" && Boolean(native.internalName(name));

function find(name: string): string {
  validateString(name, "id");
  const found = native.internalName(name);
  if (found) return found;
  const message = `Cannot find module '${name}'. require() loads only built-in modules of Node: use import`;
  throw nodeError(Error, "MODULE_NOT_FOUND", message);
}

export function createRequire(): (name: string) => unknown {
  const require = (name: string) => load<{ default: unknown }>(find(name)).default;
  const resolve = (name: string) => find(name) && name;
  return Object.assign(require, { resolve, cache: {} });
}

/**
 * Exists because frameworks patch `Module.prototype.require` at load time. The patch has no effect, since the bundler
 * has already resolved their imports.
 */
export class Module {
  require(name: string): unknown {
    return createRequire()(name);
  }
}

export default Object.assign(Module, { builtinModules, createRequire, isBuiltin, Module });
