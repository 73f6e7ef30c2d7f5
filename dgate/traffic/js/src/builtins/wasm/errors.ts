// The error classes of `WebAssembly`, which native code throws too.

export class CompileError extends Error {}
export class LinkError extends Error {}
export class RuntimeError extends Error {}

for (const type of [CompileError, LinkError, RuntimeError]) {
  Object.defineProperty(type.prototype, "name", { value: type.name, writable: true, configurable: true });
}
