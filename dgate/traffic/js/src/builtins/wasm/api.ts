// The global `WebAssembly`.
//
// A store frees nothing until it is dropped, so each instance gets its own, unless it shares a memory, a table or a
// mutable global. A table or a global that JavaScript has created moves to the store of the first instance that imports it.

import { dictionary, isObject, natives, tag } from "dgate:idl";
import { CompileError, LinkError, RuntimeError } from "dgate:wasm/errors";

type Store = { readonly brand: "store" };
export type Compiled = { readonly brand: "module" };
type Kind = "function" | "table" | "memory" | "global";
type Typed = [type: string, value: unknown];
type Import = { module: string; name: string; kind: Kind; type?: string };
type Export = { name: string; kind: Kind; index: number };
type Imports = Record<string, Record<string, unknown>>;
type Limits = { initial?: unknown; maximum?: unknown };

const native = natives<{
  compile(bytes: unknown): Compiled;
  validate(bytes: unknown): boolean;
  imports(module: Compiled): Import[];
  exports(module: Compiled): Export[];
  customSections(module: Compiled, name: string): ArrayBuffer[];
  newStore(): Store;
  instantiate(store: Store, module: Compiled, imports: unknown[]): unknown[];
  contentType(store: Store, id: number): [type: string, isMutable: boolean];
  newMemory(store: Store, initial: number, maximum: number | undefined): number;
  buffer(store: Store, id: number): ArrayBuffer;
  growMemory(store: Store, id: number, pages: number): number;
  newTable(store: Store, initial: number, maximum: number | undefined, fill: Typed): number;
  tableLength(store: Store, id: number): number;
  tableGet(store: Store, id: number, index: number): unknown;
  tableSet(store: Store, id: number, index: number, value: Typed): void;
  growTable(store: Store, id: number, added: number, fill: Typed): number;
  newGlobal(store: Store, isMutable: boolean, value: Typed): number;
  globalGet(store: Store, id: number): unknown;
  globalSet(store: Store, id: number, value: Typed): void;
}>("dgate:wasm/api");

/** Where a memory, a table or a global is. */
class Place {
  store: Store;
  id: number;
  /** Whether an instance uses the object, so that it cannot move. */
  isFixed: boolean;
  /** The type of a table's elements or of a global. */
  type = "";
  isMutable = true;
  /** The maximum of a table that can move. */
  maximum: number | undefined;

  constructor(store: Store, id: number, kind: Kind, isFixed: boolean) {
    this.store = store;
    this.id = id;
    this.isFixed = isFixed;
    if (kind !== "memory") [this.type, this.isMutable] = native.contentType(store, id);
  }
}

/** What a `Module` contains. */
class Code {
  compiled: Compiled;
  #imports?: Import[];
  #exports?: Export[];

  constructor(compiled: Compiled) {
    this.compiled = compiled;
  }
  get imports(): Import[] {
    this.#imports ??= native.imports(this.compiled);
    return this.#imports;
  }
  get exports(): Export[] {
    this.#exports ??= native.exports(this.compiled);
    return this.#exports;
  }
}

// Each returns `undefined` for a value of another class.
let codeOf: (value: object) => Code | undefined;
const placeOf = {} as Record<Kind, (value: object) => Place | undefined>;

function toIndex(value: unknown, what: string): number {
  const number = Math.trunc(+(value as number));
  if (!(number >= 0 && number <= 0xffffffff)) throw new TypeError(`${what} must be a number from 0 to 4294967295`);
  return number + 0;
}

function toLimits({ initial, maximum }: Limits): [initial: number, maximum: number | undefined] {
  return [toIndex(initial, "initial"), maximum === undefined ? undefined : toIndex(maximum, "maximum")];
}

function defaultValue(type: string): unknown {
  if (type === "externref") return undefined;
  if (type === "anyfunc") return null;
  return type === "i64" ? 0n : 0;
}

const orDefault = (type: string, value: unknown): Typed => [type, value === undefined ? defaultValue(type) : value];

function requireCode(module: unknown): Code {
  const code = isObject(module) ? codeOf(module) : undefined;
  if (!code) throw new TypeError("the argument must be a WebAssembly.Module");
  return code;
}

export class Module {
  #code: Code;

  constructor(bytes: unknown) {
    this.#code = bytes instanceof Code ? bytes : new Code(native.compile(bytes));
  }
  static imports(module: unknown) {
    return requireCode(module).imports.map(({ module, name, kind }) => ({ module, name, kind }));
  }
  static exports(module: unknown) {
    return requireCode(module).exports.map(({ name, kind }) => ({ name, kind }));
  }
  static customSections(module: unknown, name: unknown): ArrayBuffer[] {
    if (name === undefined) throw new TypeError("customSections needs the name of a section");
    return native.customSections(requireCode(module).compiled, `${name}`);
  }
  static {
    codeOf = (value) => (#code in value ? value.#code : undefined);
  }
}

export const moduleFrom = (compiled: Compiled) => new Module(new Code(compiled));

class Memory {
  #place: Place;

  constructor(descriptor: Place | (Limits & { shared?: unknown })) {
    if (descriptor instanceof Place) {
      this.#place = descriptor;
      return;
    }
    const limits = toLimits(dictionary(descriptor, "the descriptor"));
    if (descriptor.shared)
      throw new TypeError("a memory cannot be shared, because DGate does not support WebAssembly threads");
    const store = native.newStore();
    this.#place = new Place(store, native.newMemory(store, ...limits), "memory", true);
  }
  get buffer(): ArrayBuffer {
    return native.buffer(this.#place.store, this.#place.id);
  }
  grow(pages: unknown): number {
    return native.growMemory(this.#place.store, this.#place.id, toIndex(pages, "the number of pages"));
  }
  static {
    placeOf.memory = (value) => (#place in value ? value.#place : undefined);
  }
}

class Table {
  #place: Place;

  constructor(descriptor: Place | (Limits & { element?: unknown }), fill?: unknown) {
    if (descriptor instanceof Place) {
      this.#place = descriptor;
      return;
    }
    const type = `${dictionary(descriptor, "the descriptor").element}`;
    if (type !== "anyfunc" && type !== "externref") throw new TypeError('element must be "anyfunc" or "externref"');
    const [initial, maximum] = toLimits(descriptor);
    const store = native.newStore();
    this.#place = new Place(store, native.newTable(store, initial, maximum, orDefault(type, fill)), "table", false);
    this.#place.maximum = maximum;
  }
  get length(): number {
    return native.tableLength(this.#place.store, this.#place.id);
  }
  get(index: unknown): unknown {
    const at = toIndex(index, "the index");
    return native.tableGet(this.#place.store, this.#place.id, at);
  }
  set(index: unknown, value?: unknown): void {
    const at = toIndex(index, "the index");
    const { store, id, type } = this.#place;
    native.tableSet(store, id, at, orDefault(type, value));
  }
  grow(added: unknown, fill?: unknown): number {
    const count = toIndex(added, "the number of elements");
    const { store, id, type } = this.#place;
    return native.growTable(store, id, count, orDefault(type, fill));
  }
  static {
    placeOf.table = (value) => (#place in value ? value.#place : undefined);
  }
}

class Global {
  #place: Place;

  constructor(descriptor: Place | { value?: unknown; mutable?: unknown }, value?: unknown) {
    if (descriptor instanceof Place) {
      this.#place = descriptor;
      return;
    }
    const { mutable, value: type } = dictionary(descriptor, "the descriptor");
    const store = native.newStore();
    this.#place = new Place(
      store,
      native.newGlobal(store, Boolean(mutable), orDefault(`${type}`, value)),
      "global",
      false,
    );
  }
  get value(): unknown {
    return native.globalGet(this.#place.store, this.#place.id);
  }
  set value(value: unknown) {
    const { store, id, type, isMutable } = this.#place;
    if (!isMutable) throw new TypeError("the global is not mutable");
    native.globalSet(store, id, [type, value]);
  }
  valueOf(): unknown {
    return native.globalGet(this.#place.store, this.#place.id);
  }
  static {
    placeOf.global = (value) => (#place in value ? value.#place : undefined);
  }
}

const CLASSES = { memory: Memory, table: Table, global: Global };

/** An import with its value. `place` is missing for a function, and for a global that is given as a plain value. */
type Resolved = { entry: Import; value: unknown; place?: Place };

const linkError = ({ module, name }: Import, problem: string) =>
  new LinkError(`the import "${module}" "${name}" ${problem}`);

function resolveImport(entry: Import, imports: Imports | undefined): Resolved {
  const group = imports?.[entry.module];
  if (!isObject(group)) throw new TypeError(`the imports must contain an object named "${entry.module}"`);
  const value = group[entry.name];
  if (entry.kind === "function") {
    if (typeof value !== "function") throw linkError(entry, "must be a function");
    return { entry, value };
  }
  const place = isObject(value) ? placeOf[entry.kind](value) : undefined;
  if (place) return { entry, value, place };
  const isReference = entry.type === "externref" || entry.type === "anyfunc";
  if (entry.kind !== "global" || !(isReference || typeof value === typeof defaultValue(entry.type as string))) {
    throw linkError(entry, `must be a WebAssembly.${CLASSES[entry.kind].name}`);
  }
  return { entry, value };
}

/** Copies a table or a global to another store, and returns its ID there. */
function copyTo(store: Store, kind: Kind, from: Place): number {
  if (kind === "global")
    return native.newGlobal(store, from.isMutable, [from.type, native.globalGet(from.store, from.id)]);
  const length = native.tableLength(from.store, from.id);
  const id = native.newTable(store, length, from.maximum, [from.type, null]);
  for (let index = 0; index < length; index++) {
    const element = native.tableGet(from.store, from.id, index);
    if (element !== null) native.tableSet(store, id, index, [from.type, element]);
  }
  return id;
}

/** Returns what `native.instantiate` needs for an import. */
function link(store: Store, { entry, value, place }: Resolved): unknown {
  if (entry.kind === "function") return value;
  if (!place) return native.newGlobal(store, false, [entry.type as string, value]);
  if (place.store === store) return place.id;
  if (!place.isMutable) return copyTo(store, entry.kind, place);
  if (place.isFixed) throw linkError(entry, "belongs to an instance that shares nothing with the other imports");
  place.id = copyTo(store, entry.kind, place);
  place.store = store;
  place.isFixed = true;
  return place.id;
}

function createExports(code: Code, imports: Imports | undefined): Record<string, unknown> {
  if (imports !== undefined && !isObject(imports)) throw new TypeError("the imports must be an object");
  const resolved = code.imports.map((entry) => resolveImport(entry, imports));
  const store = resolved.find(({ place }) => place?.isFixed && place.isMutable)?.place?.store ?? native.newStore();
  const linked = resolved.map((one) => link(store, one));
  const values = native.instantiate(store, code.compiled, linked);
  // An object that is imported, or exported twice, is the same object each time.
  const objects = { memory: [] as unknown[], table: [] as unknown[], global: [] as unknown[] };
  for (const { entry, value, place } of resolved) {
    if (entry.kind !== "function") objects[entry.kind].push(place && value);
  }
  const exports = Object.create(null);
  code.exports.forEach(({ name, kind, index }, at) => {
    if (kind === "function") exports[name] = values[at];
    else exports[name] = objects[kind][index] ??= new CLASSES[kind](new Place(store, values[at] as number, kind, true));
  });
  return Object.freeze(exports);
}

export class Instance {
  #exports: Record<string, unknown>;

  constructor(module: unknown, imports?: Imports) {
    this.#exports = createExports(requireCode(module), imports);
  }
  get exports(): Record<string, unknown> {
    return this.#exports;
  }
}

async function compile(bytes: unknown): Promise<Module> {
  return new Module(bytes);
}

async function instantiate(
  source: unknown,
  imports?: Imports,
): Promise<Instance | { module: Module; instance: Instance }> {
  if (isObject(source) && codeOf(source)) return new Instance(source, imports);
  // Emscripten completes its imports after this function has returned.
  const module = await compile(source);
  return { module, instance: new Instance(module, imports) };
}

async function readResponse(source: unknown): Promise<ArrayBuffer> {
  const response = await source;
  if (!(response instanceof Response)) throw new TypeError("the source must be a Response");
  if (response.headers.get("content-type")?.toLowerCase() !== "application/wasm") {
    throw new TypeError("the response must have the content type application/wasm");
  }
  if (!response.ok) throw new TypeError(`the response has the status ${response.status}`);
  return response.arrayBuffer();
}

// `store.rs` calls these two.
export const toBigInt = (value: bigint) => BigInt.asIntN(64, value);

export function toResults(returned: Iterable<unknown>, count: number): unknown[] {
  const results = [...returned];
  if (results.length !== count) throw new TypeError(`the import must return ${count} values, not ${results.length}`);
  return results;
}

export const WebAssembly = {
  compile,
  instantiate,
  validate: (bytes: unknown) => native.validate(bytes),
  compileStreaming: async (source: unknown) => compile(await readResponse(source)),
  instantiateStreaming: async (source: unknown, imports?: Imports) => instantiate(await readResponse(source), imports),
};

for (const type of [Module, Instance, Memory, Table, Global]) tag(type, `WebAssembly.${type.name}`);
for (const type of [Module, Instance, Memory, Table, Global, CompileError, LinkError, RuntimeError]) {
  Object.defineProperty(WebAssembly, type.name, { value: type, writable: true, configurable: true });
}
Object.defineProperty(WebAssembly, Symbol.toStringTag, { value: "WebAssembly", configurable: true });
