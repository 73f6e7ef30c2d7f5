// Gives a bundle its `wasm.files`. The bundler replaces each import of a `.wasm` file with a call of this module.

import { natives } from "dgate:idl";
import { type Compiled, Instance, Module, moduleFrom } from "dgate:wasm/api";

type Namespace = Record<string, unknown>;

const native = natives<{
  compiled(name: string, hash: string): Compiled;
  read(name: string): ArrayBuffer | undefined;
}>("wasm:files");

const modules = new Map<string, Module>();
const instances = new WeakMap<object, Namespace>();

/** The default import of a file. */
export function module(name: string, hash: string): Module {
  if (!modules.has(hash)) modules.set(hash, moduleFrom(native.compiled(name, hash)));
  return modules.get(hash) as Module;
}

/**
 * The exports of a bundle's one instance of a file. `scripts` has the exports of each script that the file imports, and
 * identifies the instance.
 */
export function instance(name: string, hash: string, scripts: Record<string, Namespace>): Namespace {
  const known = instances.get(scripts);
  if (known) return known;
  const compiled = module(name, hash);
  const imports: Record<string, Namespace> = Object.create(null);
  for (const entry of Module.imports(compiled)) {
    const script = scripts[entry.module];
    // A script that imports the file in turn has not run yet, so its constants are read at each call.
    const late = (...values: unknown[]) => (script[entry.name] as (...values: unknown[]) => unknown)(...values);
    imports[entry.module] ??= Object.create(null);
    imports[entry.module][entry.name] = script[entry.name] ?? (entry.name in script ? late : undefined);
  }
  const { exports } = new Instance(compiled, imports);
  instances.set(scripts, exports);
  return exports;
}

/** Returns the file that has the base name of a path or a URL, if there is one. */
export function read(path: unknown): ArrayBuffer | undefined {
  const name = /([^/\\]+\.wasm)(?:[?#].*)?$/.exec(String(path))?.[1];
  return name === undefined ? undefined : native.read(name.replaceAll("%20", " "));
}

const fetchRemote = globalThis.fetch;

globalThis.fetch = function fetch(input, init) {
  const isLocal =
    input instanceof URL ? input.protocol === "file:" : typeof input === "string" && !/^(?!file:)[a-z]+:/i.test(input);
  const bytes = isLocal ? read(input) : undefined;
  if (!bytes) return fetchRemote(input, init);
  return Promise.resolve(new Response(bytes, { headers: { "content-type": "application/wasm" } }));
};
