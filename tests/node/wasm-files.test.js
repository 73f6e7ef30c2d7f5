// Tests how `.wasm` files get from a project into a module, and follow it.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { existsSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { converge, leaderOf, startCluster } from "./cluster.js";
import { configured } from "./gateway.js";
import { pack, project, responds } from "./project.js";
import { LINKED, numbered } from "./wasm-modules.js";
import { binary } from "./world.js";

const NUMBER = "const number = (module) => new WebAssembly.Instance(module).exports.number();";
const SHOWS_NUMBER = responds(`import wasm from "./number.wasm"; ${NUMBER}`, "number(wasm)");
const bundle = (file) =>
  `modules: [{name: hello, source_file: ${file}}]\nroutes: [{name: all, paths: ['/**'], modules: [hello]}]`;

test("a default import is a module, even if two files have one name", (t) => {
  const imports = `import one from "./number.wasm"; import two from "a/number.wasm?module"; ${NUMBER}`;
  const app = project(t, {
    "hello.ts": responds(imports, '[one, two, (await import("./lib/three.wasm")).default].map(number)'),
    "number.wasm": numbered(1),
    "lib/three.wasm": numbered(3),
    ...pack("a", { "number.wasm": numbered(2) }),
  });
  assert.equal(app.run("hello.ts"), "1,2,3");
  app.write({ "lib/three.wasm": numbered(3).subarray(0, 20) });
  assert.throws(() => app.run("hello.ts"), /three\.wasm: invalid WebAssembly/);
});

test("other imports are the exports of one instance, which may import its importer", (t) => {
  const app = project(t, {
    "hello.ts": responds('import { twice } from "a"; import {\n  number as n,\n} from "a/a.wasm";', "[twice(), n()]"),
    ...pack("a", {
      "index.js": 'export * from "./glue.js";',
      "glue.js": `import * as wasm from "./a.wasm"; let calls = 0;
        export const base = () => (calls += 10); export const twice = () => wasm.number() * 2;`,
      "a.wasm": Buffer.from(LINKED, "base64"),
    }),
  });
  assert.equal(app.run("hello.ts"), "22,21");
});

test("equal files never share an instance", async (t) => {
  const linked = (name, base) => ({
    [`${name}/a.wasm`]: Buffer.from(LINKED, "base64"),
    [`${name}/glue.js`]: `export const base = () => ${base};`,
  });
  const imports = 'import { number } from "./one/a.wasm";';
  const app = project(t, {
    ...linked("one", 10),
    ...linked("two", 20),
    "hello.ts": responds(`${imports} import { number as other } from "./two/a.wasm";`, "[number(), other()]"),
  });
  assert.throws(() => app.run("hello.ts"), /cannot have separate instances/);
  app.write({
    "other.ts": 'import { number } from "./two/a.wasm"; export const other = () => number();',
    "hello.ts": responds(`${imports} import { other } from "./other";`, "[number(), other()]"),
    "app.yaml": `modules: [{name: hello, source_file: hello.ts}, {name: other, source_file: other.ts}]
routes: [{name: all, paths: ['/**'], modules: [hello]}]`,
  });
  await (await app.dev()).says("/", "11,21");
});

test("code that would exhaust the compiler is refused", (t) => {
  const size = (number) => [(number & 127) | 128, ((number >> 7) & 127) | 128, number >> 14];
  const blocks = Array(40_000).fill([0x02, 0x40, 0x0b]).flat();
  const body = [1, ...size(20_000), 0x7f, ...blocks, 0x0b];
  const code = [1, ...size(body.length), ...body];
  const start = Buffer.from("\0asm\x01\0\0\0\x01\x04\x01\x60\0\0\x03\x02\x01\0\x0a");
  const file = Buffer.concat([start, Buffer.from(size(code.length).concat(code))]);
  const app = project(t, { "hello.ts": SHOWS_NUMBER, "number.wasm": file });
  assert.throws(() => app.run("hello.ts"), /number\.wasm: the WebAssembly is too complex/);
});

test("fs and fetch find a file that a script names", (t) => {
  const reads = `const fs = require("fs"), file = require("path").join("/", "one.wasm");
    module.exports = async () => [fs.readFileSync(file), await fs.promises.readFile(file),
      await new Promise((resolve) => fs.readFile(file, (_, bytes) => resolve(bytes)))];`;
  const imports = `import read from "a"; ${NUMBER}
    const fetched = await WebAssembly.compileStreaming(fetch(new URL("two.wasm", import.meta.url)));`;
  const files = {
    "hello.ts": responds(
      imports,
      "[...(await read()).map((bytes) => new WebAssembly.Module(bytes)), fetched].map(number)",
    ),
    "two.wasm": numbered(2),
    ...pack("a", {
      "index.js": `${reads} globalThis.unused = "invalid.wasm";`,
      "one.wasm": numbered(1),
      "invalid.wasm": "no",
    }),
  };
  for (const platform of ["node", "workers"]) {
    const app = project(t, { ...files, "package.json": JSON.stringify({ dgate: { platform } }) });
    assert.equal(app.run("hello.ts"), "1,1,1,2");
  }
});

test("scripts that read different files of one name are told to import them", (t) => {
  const script = 'export default () => fetch("same.wasm");';
  const app = project(t, {
    "hello.ts": responds('import a from "a"; import b from "b";', "[a(), b()]"),
    ...pack("a", { "index.js": script, "same.wasm": numbered(1) }),
    ...pack("b", { "index.js": script, "same.wasm": numbered(2) }),
  });
  assert.throws(() => app.run("hello.ts"), /import wasm from "b\/same\.wasm"/);
});

test("module build writes the files beside its output, where serve reads them", async (t) => {
  const app = project(t, { "hello.ts": SHOWS_NUMBER, "number.wasm": numbered(4) });
  assert.match(app.dgate("module", "build", "hello.ts").stderr, /add --out FILE/);
  assert.equal(app.dgate("module", "build", "hello.ts", "--out", "dist/hello.js").status, 0);
  assert.deepEqual(readdirSync(join(app.root, "dist")), ["hello.js", "number.wasm"]);
  const modules = [{ name: "hello", source_file: join(app.root, "dist/hello.js") }];
  const gateway = await configured({
    resources: { modules, routes: [{ name: "all", paths: ["/**"], modules: ["hello"] }] },
  });
  t.after(gateway.close);
  assert.equal(await (await fetch(gateway.proxy)).text(), "4");
  app.write({ "dist/number.wasm": numbered(5) });
  assert.throws(() => app.run("dist/hello.js"), /number\.wasm is from another build/);
});

test("dev reloads a changed file", async (t) => {
  const app = project(t, { "hello.ts": SHOWS_NUMBER, "number.wasm": numbered(1) });
  const { says } = await app.dev();
  await says("/hello", "1");
  app.write({ "number.wasm": numbered(2) });
  await says("/hello", "2");
});

test("a stored file survives a patch, a restart and an export, and is not shown", async (t) => {
  const app = project(t, { "hello.ts": SHOWS_NUMBER, "number.wasm": numbered(6), "gateway.yaml": bundle("hello.ts") });
  const gateway = await configured();
  t.after(gateway.close);
  const run = (...words) => {
    const { status, stdout, text } = app.dgate(...words, "--admin", gateway.admin);
    assert.equal(status, 0, text);
    return stdout;
  };
  const body = async () => (await fetch(gateway.proxy, { headers: { connection: "close" } })).text();
  run("apply", "-f", "gateway.yaml");
  await gateway.api("PATCH", "module/default/hello", { tags: ["patched"] });
  assert.deepEqual(Object.keys((await gateway.api("GET", "module/default/hello")).wasm), ["files"]);
  await gateway.restart();
  assert.equal(await body(), "6");

  app.write({ "export.yaml": run("export"), "number.wasm": numbered(7) });
  run("patch", "module", "hello", "source=@hello.ts");
  assert.equal(await body(), "7");
  app.dgate("module", "build", "hello.ts", "--out", "dist/hello.js");
  rmSync(join(app.root, "number.wasm"));
  run("apply", "-f", "export.yaml");
  assert.equal(await body(), "6");
  run("put", "module", "hello", "source=@dist/hello.js");
  assert.equal(await body(), "7");

  const source = readFileSync(join(app.root, "dist/hello.js"), "utf8");
  const wasm = { files: { "number.wasm": "0".repeat(64) } };
  await assert.rejects(gateway.api("PUT", "module/default/other", { source }), /lacks the file number\.wasm/);
  await assert.rejects(gateway.api("PUT", "module/default/other", { source, wasm }), /neither in `contents`/);
});

test("every node compiles a file before the change is committed, and then runs it", async (t) => {
  const nodes = await startCluster(t);
  const leader = await leaderOf(nodes);
  const follower = nodes.find((node) => node !== leader);
  const cached = (node) =>
    existsSync(join(node.cwd, "data/compiled")) ? readdirSync(join(node.cwd, "data/compiled")) : [];
  const files = { "number.wasm": numbered(8), "gateway.yaml": bundle("hello.ts") };
  const app = project(t, { ...files, "hello.ts": `${SHOWS_NUMBER} throw new Error("never committed");` });
  // The command must not block this process, which relays the cluster's connections.
  const apply = () =>
    promisify(execFile)(binary, ["apply", "-f", "gateway.yaml", "--admin", follower.admin], {
      cwd: app.root,
      env: app.env,
    });
  await assert.rejects(apply(), /never committed/);
  for (const node of nodes) assert.notDeepEqual(cached(node), []);
  app.write({ "hello.ts": SHOWS_NUMBER });
  await apply();
  await converge(nodes);
  for (const node of nodes) assert.equal(await (await fetch(node.proxy)).text(), "8");
});
