// ---------------------------------------------------------------------------------------------------------------
// WebAssembly 2.0 with tail calls.
// ---------------------------------------------------------------------------------------------------------------

declare namespace WebAssembly {
  type ImportExportKind = "function" | "global" | "memory" | "table";
  type ValueType = "i32" | "i64" | "f32" | "f64" | "externref" | "anyfunc";
  // biome-ignore lint/complexity/noBannedTypes: each function has its own signature, as in TypeScript's declarations
  type ExportValue = Function | Global | Memory | Table;
  type Exports = Record<string, ExportValue>;
  type ModuleImports = Record<string, unknown>;
  type Imports = Record<string, ModuleImports>;

  interface WebAssemblyInstantiatedSource {
    module: Module;
    instance: Instance;
  }

  /** Compiled code. The default import of a `.wasm` file is one. */
  class Module {
    /** Compiles at most 4 MiB, unless the bytes are those of one of the module's files. */
    constructor(bytes: BufferSource);
    static imports(module: Module): { module: string; name: string; kind: ImportExportKind }[];
    static exports(module: Module): { name: string; kind: ImportExportKind }[];
    static customSections(module: Module, name: string): ArrayBuffer[];
  }

  class Instance {
    constructor(module: Module, imports?: Imports);
    readonly exports: Exports;
  }

  /** Linear memory, in pages of 64 KiB. It counts towards `limits.memory`. */
  class Memory {
    constructor(descriptor: { initial: number; maximum?: number });
    /** Growth detaches the buffer, so read this again afterwards. */
    readonly buffer: ArrayBuffer;
    /** Returns the earlier number of pages. */
    grow(pages: number): number;
  }

  class Table {
    constructor(descriptor: { element: "anyfunc" | "externref"; initial: number; maximum?: number }, fill?: unknown);
    readonly length: number;
    get(index: number): unknown;
    set(index: number, value?: unknown): void;
    /** Returns the earlier length. */
    grow(added: number, fill?: unknown): number;
  }

  class Global {
    constructor(descriptor: { value: ValueType; mutable?: boolean }, value?: unknown);
    value: unknown;
    valueOf(): unknown;
  }

  class CompileError extends Error {}
  class LinkError extends Error {}
  /** A trap, such as a division by zero or an access outside the memory. */
  class RuntimeError extends Error {}

  function validate(bytes: BufferSource): boolean;
  function compile(bytes: BufferSource): Promise<Module>;
  function compileStreaming(source: Response | PromiseLike<Response>): Promise<Module>;
  function instantiate(bytes: BufferSource, imports?: Imports): Promise<WebAssemblyInstantiatedSource>;
  function instantiate(module: Module, imports?: Imports): Promise<Instance>;
  function instantiateStreaming(
    source: Response | PromiseLike<Response>,
    imports?: Imports,
  ): Promise<WebAssemblyInstantiatedSource>;
}

declare module "*.wasm" {
  const module: WebAssembly.Module;
  export default module;
}

declare module "*.wasm?module" {
  const module: WebAssembly.Module;
  export default module;
}
