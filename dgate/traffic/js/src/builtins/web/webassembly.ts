// A stub for the global `WebAssembly`, which DGate does not support. Some frameworks start compiling WebAssembly at
// load time even if no request uses it, so these functions fail with the error type that callers expect and a message
// that explains why.

class CompileError extends Error {}
class LinkError extends Error {}
class RuntimeError extends Error {}
for (const type of [CompileError, LinkError, RuntimeError]) type.prototype.name = type.name;

const failure = (name: string) =>
  new CompileError(`WebAssembly.${name} cannot be used: DGate has no WebAssembly; use code in JavaScript`);

function rejecting(name: string): () => Promise<never> {
  return () => {
    const result = Promise.reject(failure(name));
    // Mark the rejection as handled, so that nothing is logged unless the result is awaited.
    result.catch(() => {});
    return result;
  };
}

function unconstructible(name: string) {
  return class {
    constructor() {
      throw failure(name);
    }
  };
}

export const WebAssembly = {
  [Symbol.toStringTag]: "WebAssembly",
  compile: rejecting("compile"),
  compileStreaming: rejecting("compileStreaming"),
  instantiate: rejecting("instantiate"),
  instantiateStreaming: rejecting("instantiateStreaming"),
  validate: () => false,
  Global: unconstructible("Global"),
  Instance: unconstructible("Instance"),
  Memory: unconstructible("Memory"),
  Module: unconstructible("Module"),
  Table: unconstructible("Table"),
  CompileError,
  LinkError,
  RuntimeError,
};
