// Tests how the commands bundle modules with the real esbuild.

import assert from "node:assert/strict";
import { chmodSync, cpSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { pack, project, responds } from "./project.js";
import { gateway } from "./world.js";

const GREETS = {
  "hello.ts": responds('import { greet } from "./lib/greet";', 'greet("ann")'),
  "lib/greet.ts": 'export const greet = (name: string) => "hi " + name;\n',
};
const THROWS = 'interface A {}\n\nexport function greet(name: string) {\n  throw new TypeError("no " + name);\n}\n';
const ROUTE = "routes: [{name: all, paths: ['/**'], modules: [hello]}]";
const MODULE = "modules: [{name: hello, source_file: hello.ts}]";

function assertInvalid({ status, text }, pattern) {
  assert.match(text, pattern);
  assert.equal(status, 78, text);
}

test("a module beside the entry stays a module, also for the files of the bundle", (t) => {
  const app = project(t, {
    "hello.ts": responds('import { count } from "./state"; import { more } from "./lib/more";', "[count(), more()]"),
    "state.ts": "let n = 0;\nexport const count = () => ++n;",
    "lib/more.ts":
      'import { count } from "../state.js"; import own from "./state"; export const more = () => own + count();',
    "lib/state.ts": 'export default "own";',
  });
  assert.equal(app.run("hello.ts"), "1,own2");
  assert.doesNotMatch(app.dgate("module", "build", "hello.ts").stdout, /from "\.\/state/);
  assert.match(app.dgate("module", "build", "hello.ts", "--external", "state").stdout, /from "\.\/state/);
});

test("only imports of files and packages need esbuild", (t) => {
  const imports =
    'import { a } from "./other"; import "dgate/state"; import "node:buffer"; import type { B } from "b";';
  const optional = 'a + await import("nowhere").catch(() => "-")';
  const app = project(t, { ...GREETS, "plain.ts": responds(imports, optional), "other.ts": "export const a = 1;" }, []);
  app.env.PATH = app.root;
  assert.equal(app.run("plain.ts"), "1-");
  for (const command of [["check"], ["module", "run"], ["module", "build"]]) {
    const pattern = /^hello\.ts:1:23: the import `\.\/lib\/greet` .*npm install --save-dev esbuild/;
    assertInvalid(app.dgate(...command, "hello.ts"), pattern);
  }
});

test("an esbuild that does not work is named", (t) => {
  const app = project(t, { ...GREETS, "node_modules/.bin/esbuild": "#!/bin/sh\necho wrong platform >&2; exit 3" }, []);
  chmodSync(join(app.root, "node_modules/.bin/esbuild"), 0o755);
  assertInvalid(app.dgate("check", "hello.ts"), /\.bin\/esbuild failed: .*3: wrong platform/);
});

test("packages give their code for Workers and browsers, in production mode", (t) => {
  const app = project(t, {
    "hello.ts": responds('import a from "a"; import b from "b";', "[a, b]"),
    ...pack("a", { "w.js": 'export default "worker";' }, { exports: { node: "./n.js", workerd: "./w.js" } }),
    ...pack(
      "b",
      { "index.js": 'require("fs"); module.exports = [process.env.NODE_ENV, global === globalThis];' },
      { browser: { fs: false } },
    ),
  });
  assert.equal(app.run("hello.ts"), "worker,production,true");
});

test("CommonJS code can require the built-in Node modules", (t) => {
  const code = `const Emitter = require("node:events"), { Buffer } = require("buffer/");
    module.exports = [typeof new Emitter().on, Buffer.from("hi").toString("hex"), require("path").join("a", "b")];`;
  const app = project(t, {
    "hello.ts": responds('import old from "old";', "old"),
    ...pack("old", { "index.js": code }),
  });
  assert.equal(app.run("hello.ts"), "function,6869,a/b");
});

test("a require of a computed path fails with the code of Node", (t) => {
  const code =
    'try { require(require("path").join("/", "config.json")); } catch (error) { module.exports = error.code; }';
  const app = project(t, { "hello.ts": responds('import a from "a";', "a"), ...pack("a", { "index.js": code }) });
  assert.equal(app.run("hello.ts"), "MODULE_NOT_FOUND");
});

test("an optional import of a missing Node module fails, so that the package takes its other path", (t) => {
  const app = project(t, {
    "hello.ts": responds('import a from "a";', "a.tried"),
    ...pack("a", { "index.js": 'try { require("vm"); } catch { exports.tried = 1; }' }),
  });
  assert.equal(app.run("hello.ts"), "1");
});

test("a package loads with what DGate lacks, which dev lists and which throws when it is used", async (t) => {
  const modern = `import { spawn } from "node:child_process";
    import { readFile } from "node:fs/promises";
    import {
      parseArgs as parse,
      format,
    } from "node:util";
    export const sample = \`\nimport { none } from "node:path";\`;
    export const uses = [spawn, () => readFile("a").catch((error) => error.code), parse, () => format("%d", 1)];`;
  const old = `const fs = require("fs"), http = require("http");
    class Agent extends http.Agent {}
    class Server extends http.Server {}
    class Message extends http.IncomingMessage { _read() { this.push("body"); this.push(null); } }
    module.exports = [() => fs.existsSync("a"), () => fs.writeFileSync("a"), () => new Server().listening,
      () => new Agent({ keepAlive: true }).options.keepAlive, () => new Message().toArray(), () => http.STATUS_CODES[404]];`;
  const imports = `import { sample, uses } from "@x/new"; import old from "old";
    const outcome = async (use) => { try { return await use(); } catch (error) { return error.message.split(",")[0]; } };`;
  const results = '[...(await Promise.all([...uses, ...old].map(outcome))), sample].join("|")';
  const app = project(t, {
    "hello.ts": responds(imports, results),
    ...pack("@x/new", { "index.js": modern }),
    ...pack("old", { "index.js": old }),
  });
  assert.deepEqual(app.run("hello.ts").split("|"), [
    "child_process.spawn cannot be used: the package `@x/new` needs the Node module `node:child_process`",
    "ENOENT",
    "util.parseArgs cannot be used: DGate lacks this part of the Node module `node:util`",
    "1",
    "false",
    "fs.writeFileSync cannot be used: the package `old` needs the Node module `fs`",
    "false",
    "true",
    "body",
    "Not Found",
    '\nimport { none } from "node:path";',
  ]);
  assert.match(app.dgate("check", "hello.ts").stderr, /these packages import such a module: @x\/new, old$/m);
  const { logs } = await app.dev();
  await logs(/hello\.ts: DGate lacks .*: child_process, fs, fs\/promises, util\.parseArgs$/);
});

test("in the files of the module itself, an import of what DGate lacks is an error", (t) => {
  const app = project(t, {
    "hello.ts": responds('import a from "a"; import { b } from "./lib/b";', "[a, b]"),
    ...pack("a", { "index.js": 'module.exports = require("node:fs");' }),
  });
  for (const [source, pattern] of [
    ['\nexport { open as b } from "node:fs";', /^lib\/b\.ts:2:27: `lib\/b\.ts` needs .*`node:fs`/],
    ['\nexport { parseArgs as b } from "node:util";', /^lib\/b\.ts:2:\d+: .*export `parseArgs`/],
  ]) {
    app.write({ "lib/b.ts": source });
    assertInvalid(app.dgate("check", "hello.ts"), pattern);
  }
});

test("a large file behind import() runs in order, once, and keeps its texts and positions", (t) => {
  const steps = (count) => `if (seen.length < 0) seen.pop(); else seen.push("${"x".repeat(500)}");\n`.repeat(count);
  const text = `${"a;\n    b;".repeat(40_000)}\n  }\n});\n`;
  const large = `const seen = [];\n${steps(300)}const text = \`${text}\`;\nawait 0;\n${steps(1200)}
    export const result = [seen.length, text.length, new Error().stack.match(/large.js:\\d+/)];`;
  const imports = 'const load = async () => (await import("./lib/large.js")).result;';
  const app = project(t, { "hello.ts": responds(imports, "await load() && await load()"), "lib/large.js": large });
  assert.equal(app.run("hello.ts"), `1500,${text.length},large.js:${large.split("\n").length}`);
});

test("the tsconfig.json beside the entry sets paths and JSX", (t) => {
  const compilerOptions = { jsx: "react-jsx", jsxImportSource: "hono/jsx", paths: { "~/*": ["./parts/*"] } };
  const files = {
    "src/tsconfig.json": JSON.stringify({ compilerOptions }),
    "src/page.tsx": responds('import { Box } from "~/box";', "<Box text={'<'} />"),
    "src/parts/box.tsx": "export const Box = ({ text }: { text: string }) => <p>{text}</p>;",
  };
  assert.equal(project(t, files, [".bin", "hono"]).run("src/page.tsx"), "<p>&lt;</p>");
});

test("decorators and the names of classes are the same as without a bundle", (t) => {
  const source = `const seen: string[] = [];
    const mark = (_: object, key: string) => { seen.push(key); };
    class Own { static self = Own; @mark run() {} }
    export const result = [seen, Own.name];`;
  const app = project(t, { "hello.ts": responds('import { result } from "./lib/a";', "result"), "lib/a.ts": source });
  assert.equal(app.run("hello.ts"), "run,Own");
});

test("files can be JSON and text, and can have names that modules cannot", (t) => {
  const imports = 'import a from "./a.json" with { type: "json" }; import b from "./b.html"; import c from "./myFile";';
  const files = { "a.json": '\uFEFF{"n": 1}', "b.html": "<ü>", "myFile.ts": "export default 3;" };
  assert.equal(project(t, { "hello.js": responds(imports, "[a.n, b, c]"), ...files }).run("hello.js"), "1,<ü>,3");
});

test("errors have the original positions, however the files were saved", (t) => {
  const windows = (text) => `\uFEFF${text.replaceAll("\n", "\r\n")}`;
  const entry = windows(responds('import { greet } from "./my lib/greet";', 'greet("ann")'));
  for (const encoding of ["utf8", "utf16le"]) {
    const app = project(t, { "hello.ts": Buffer.from(entry, encoding), "my lib/greet.ts": windows(THROWS) });
    const { status, text } = app.dgate("module", "run", "hello.ts");
    assert.match(text, /at greet \(my lib\/greet\.ts:4:\d+\)\n.*\(hello\.ts:3:\d+\)/);
    assert.equal(status, 1);
  }
});

test("errors of all stages name the original file", (t) => {
  const app = project(t, { ...GREETS, "all.yaml": `namespaces: [{name: default}]\n${MODULE}` });
  for (const [source, pattern] of [
    ['\n"äö"; const = 1;', /^lib\/greet\.ts:2:13: /m],
    ['\nexport { greet } from "./gone";', /^lib\/greet\.ts:2:23: cannot find the file `\.\/gone`/m],
    ['\nexport { greet } from "gone";', /^lib\/greet\.ts:2:23: .*`gone`.*npm install/m],
    ['\nimport { nope } from "dgate/state";\nexport const greet = nope;', /^lib\/greet\.ts:2:\d+: .*export `nope`/m],
    [`${THROWS}greet("load");`, /lib\/greet\.ts:4:\d+: TypeError: no load/],
  ]) {
    app.write({ "lib/greet.ts": source });
    assertInvalid(app.dgate("check", "hello.ts"), pattern);
    assertInvalid(app.dgate("check", "all.yaml"), pattern);
    assertInvalid(app.dgate("module", "run", "hello.ts"), pattern);
  }
});

test("a bundle is the same in each folder, and contains no paths and no sources", (t) => {
  const files = {
    ...GREETS,
    "lib/greet.ts": 'export { greet } from "a";',
    ...pack("a", { "index.js": "exports.greet = 1" }),
  };
  const [one, other] = [project(t, files), project(t, files)];
  const { stdout } = one.dgate("module", "build", "hello.ts");
  assert.equal(one.dgate("module", "build", join(other.root, "hello.ts")).stdout, stdout);
  const map = JSON.parse(atob(stdout.trimEnd().split(",").pop()));
  assert.deepEqual(map.sources, ["node_modules/a/index.js", "lib/greet.ts", "hello.ts"]);
  assert.equal(map.sourcesContent, undefined);
  assert.match(one.dgate("module", "build", "hello.ts", "--out", "lib/../hello.ts").text, /is an input/);
});

test("a bundle can have several MiB, shrinks if it must, and one above the limit names its largest inputs", (t) => {
  const text = (mib) => `export default "${"x".repeat(mib << 20)}";`;
  const app = project(t, {
    "hello.ts": responds('import a from "big";', "a.length"),
    ...pack("big", { "index.js": text(3) }),
  });
  assert.equal(app.run("hello.ts"), String(3 << 20));
  // esbuild indents these lines, and their source map is large too.
  const lines = `export function deep() { ${"if (globalThis.a) {".repeat(40)} ${"a();".repeat(20_000)} ${"}".repeat(40)} }`;
  app.write(pack("big", { "index.js": `${text(7)} ${lines} globalThis.deep = deep;` }));
  assert.equal(app.run("hello.ts"), String(7 << 20));
  app.write(pack("big", { "index.js": text(9) }));
  assertInvalid(app.dgate("check", "hello.ts"), /more than 8MiB.*largest inputs are big \(92\d\d KiB\), hello\.ts/);
});

test("serve needs the result of module build", (t) => {
  const config = (file) => `version: 1\nresources:\n  ${MODULE.replace("hello.ts", file)}\n  ${ROUTE}`;
  const app = project(t, { ...GREETS, "dgate.yaml": config("hello.ts") });
  Object.assign(app.env, { DGATE_PROXY__LISTEN: "127.0.0.1:0", DGATE_ADMIN__LISTEN: "127.0.0.1:0" });
  assert.equal(app.dgate("check", ".").status, 0);
  assertInvalid(app.dgate("check", "dgate.yaml"), /dgate module build.*dgate check DIR/);
  assertInvalid(app.dgate("check", "--config", "dgate.yaml"), /dgate module build/);
  assertInvalid(app.dgate("serve"), /dgate module build/);
  app.dgate("module", "build", "hello.ts", "--out", "dist/hello.js");
  app.write({ "dgate.yaml": config("dist/hello.js") });
  assert.equal(app.dgate("check", "dgate.yaml").text, "dgate.yaml: ok\n");
  assert.equal(app.dgate("check", "--config", "dgate.yaml").status, 0);
});

test("check --config rejects a Worker and a folder of modules", (t) => {
  const handler = 'export default { fetch: () => new Response("hello") };';
  const app = project(t, {
    "modules/hello.ts": handler,
    "worker/hello.ts": handler,
    "worker/wrangler.toml": 'name = "hello"\nmain = "hello.ts"\n',
  });
  for (const path of ["modules", "worker", "worker/wrangler.toml"]) {
    assert.equal(app.dgate("check", path).status, 0, path);
    assert.equal(app.dgate("check", "--config", path).status, 78, path);
  }
});

test("a diff shows a package as one line with its version, and all of the module's own code", async (t) => {
  const running = await gateway();
  t.after(running.close);
  const words = (version, last) =>
    pack(
      "@acme/words",
      { "index.js": `export const words = [];\n${'words.push("a");\n'.repeat(300)}words.push(${last});` },
      { version },
    );
  const app = project(t, { ...GREETS, ...words("1.2.3", 1), "all.yaml": `${MODULE}\n${ROUTE}` });
  const run = (command) => String(running.run(command, "-f", join(app.root, "all.yaml")));
  run("apply");
  app.write({ "hello.ts": responds('import { words } from "@acme/words";', "words.length") });
  const added = run("diff");
  assert.match(added, /\+ +\/\/ package @acme\/words 1\.2\.3 /);
  assert.match(added, /\+ .*words\.length/);
  assert.doesNotMatch(added, /words\.push/);
  run("apply");
  app.write(words("1.2.3", 2));
  assert.match(run("diff"), /- +\/\/ package @acme\/words 1\.2\.3 .*\n +\+ +\/\/ package @acme\/words 1\.2\.3 /);
  app.write(words("2.0.0", 1));
  assert.match(run("diff"), /\+ +\/\/ package @acme\/words 2\.0\.0 /);
});

test("apply, put and patch bundle all files except the modules of the gateway", async (t) => {
  const running = await gateway();
  t.after(running.close);
  const app = project(t, {
    "hello.ts": responds('import word from "./word";', "word"),
    "word.ts": 'export default "file";',
    "all.yaml": `${MODULE}\n${ROUTE}`,
  });
  const body = async () => (await fetch(`http://127.0.0.1:${running.port}`)).text();
  const path = (name) => join(app.root, name);
  running.run("apply", "-f", path("all.yaml"));
  assert.equal(await body(), "file");
  running.run("diff", "--exit-code", "-f", path("all.yaml"));
  app.write({ "word.ts": 'export default "again";' });
  running.run("put", "module", "hello", `source=@${path("hello.ts")}`);
  assert.equal(await body(), "again");
  running.run("put", "module", "word", 'source=export default "stored";');
  running.run("patch", "module", "hello", `source=@${path("hello.ts")}`);
  assert.equal(await body(), "stored");
  assert.equal(
    JSON.parse(running.run("get", "module", "hello", "-o", "json")).source,
    readFileSync(path("hello.ts"), "utf8"),
  );
  app.write({ ...GREETS, "lib/greet.ts": '\nexport { greet } from "dgate/state";' });
  for (const words of [
    ["apply", "-f", path("all.yaml")],
    ["put", "module", "hello", `source=@${path("hello.ts")}`],
  ]) {
    assert.throws(() => running.run(...words), { message: /lib\/greet\.ts:2:\d+: .*export `greet`/ });
  }
});

test("tests and their modules are bundled, and get --env", (t) => {
  const app = project(t, {
    ...GREETS,
    "hello.test.ts": `import { expect, gateway, test } from "dgate/test";
      import { greet } from "./lib/greet";
      const source = 'import { greet } from "./lib/greet"; export const requestHandler = (ctx) => new Response(greet(ctx.env.A + ctx.env.B + ctx.env.C));';
      const body = async (options) => (await gateway(options).fetch("/")).text();
      test("file", async () => expect(await body({ modules: ["./hello"] })).toBe(greet("ann")));
      test("env", async () => {
        expect(await body({ modules: [{ source, env: { C: "module" } }], env: { B: "gateway,", C: "-" } })).toBe("hi a=1,gateway,module");
      });`,
  });
  assert.match(app.dgate("module", "test", "--env", "A=a=1,", "--env", "B=-").text, /\n2 passed\n/);
  app.write({ "lib/greet.ts": "const = 1;" });
  assertInvalid(app.dgate("module", "test"), /lib\/greet\.ts:1:7: /);
});

test("the env of a test can name its secrets and collections", (t) => {
  const app = project(t, {
    "hello.test.ts": `import { expect, gateway, test } from "dgate/test";
      const source = "export default { async fetch(_, env) { await env.KV.put('k', env.KEY); return new Response(await env.KV.get('k')); } };";
      test("env", async () => {
        const env = { KEY: { secret: "key" }, KV: { collection: "kv" } };
        const gw = gateway({ modules: [{ source }], env, secrets: { key: "value" }, collections: ["kv"], namespace: "n" });
        expect(await (await gw.fetch("/")).text()).toBe("value");
      });`,
  });
  assert.match(app.dgate("module", "test").text, /\n1 passed\n/);
});

test("dev follows each input, also a linked package and a file that is created later", async (t) => {
  const app = project(t, {
    "hello.ts": responds('import { greet } from "./myGreeting";', "greet"),
    "myGreeting.ts": 'export { greet } from "shared";',
    "packages/shared/index.js": 'export const greet = "one";',
    "vitest.config.ts": 'export { default } from "vitest/config";',
  });
  app.link("node_modules/shared", "../packages/shared");
  const dev = await app.dev();
  await dev.says("/hello", "one");
  app.write({ "packages/shared/index.js": 'export { greet } from "./new/later.js";' });
  await dev.logs(/packages\/shared\/index\.js:1:\d+: cannot find the file/);
  await dev.says("/hello", "one");
  app.write({ "packages/shared/new/later.js": 'export const greet = "two";' });
  await dev.says("/hello", "two");
  assert.doesNotMatch(dev.log.join("\n"), /myGreeting\.ts: left out/);
});

test("dev bundles the modules of a configuration", async (t) => {
  const app = project(t, { ...GREETS, "dgate.yaml": `version: 1\nresources:\n  ${MODULE}\n  ${ROUTE}` });
  const dev = await app.dev();
  await dev.says("/", "hi ann");
  app.write({ "lib/greet.ts": 'export const greet = () => "new";' });
  await dev.says("/", "new");
});

test("a missing Node module of one package does not change the field browser of another", (t) => {
  const files = {
    "hello.ts": responds('import a from "a"; import b from "b";', "[a, typeof b]"),
    ...pack("a", { "index.js": 'module.exports = require("fs").open ? "node" : "web";' }, { browser: { fs: false } }),
    ...pack("b", { "index.js": 'module.exports = () => require("fs");' }),
  };
  const [one, other] = [project(t, files), project(t, files)];
  assert.equal(one.run("hello.ts"), "web,function");
  assert.equal(one.dgate("module", "build", "hello.ts").stdout, other.dgate("module", "build", "hello.ts").stdout);
});

test("the files of a front end stop neither dev nor the tests", async (t) => {
  const app = project(t, {
    "hello.ts": responds('import { word } from "./shared";', "word"),
    "shared.mjs": 'export const word = "hi";',
    "good.tsx": responds("", '"good"'),
    "hello.jsx": "export default 1;",
    "widget.jsx": 'import React from "react"; export default () => <a />;',
    "main.tsx": 'document.getElementById("root");',
    "box.tsx": "export const Box = () => <p />;",
    "server.mjs": 'import "node:fs";',
    "widget.test.tsx": 'import { test } from "vitest";',
    "own.test.tsx": 'import { test } from "dgate/test"; test("own", () => {});',
    "hello.spec.ts": 'import "dgate/test";',
  });
  const dev = await app.dev();
  await dev.says("/hello", "hi");
  await dev.says("/good", "good");
  await dev.logs(/^hello\.jsx: left out: .*same name/);
  await dev.logs(/^widget\.jsx: left out: .*`react`/);
  await dev.logs(/^main\.tsx: left out: .*document/);
  await dev.logs(/^box\.tsx: left out: it exports no hook/);
  await dev.logs(/^server\.mjs: left out: .*node:fs/);
  const { status, text } = app.dgate("module", "test");
  assert.match(text, /\n1 passed\n/);
  assert.equal(status, 0);
});

test("dev names the files that it does not serve", async (t) => {
  const app = project(t, {
    ...GREETS,
    "user.config.ts": GREETS["hello.ts"],
    "app.ts": responds('import { x } from "./page";', "x"),
    "page.tsx": responds("export const x = 1;", '"page"'),
  });
  const dev = await app.dev();
  await dev.says("/app", "1");
  await dev.logs(/^user\.config\.ts: left out: /);
  await dev.logs(/^page\.tsx: left out: .*bundle of `app`/);
});

test("module build refuses unavailable imports", (t) => {
  const app = project(t, GREETS);
  for (const [imports, pattern] of [
    ['import x from "node:fs";', /^a\.ts:1:15: `node:fs` does not exist/],
    ['import { x } from "dgate/state";', /^a\.ts:1:10: .*export `x`/],
    ['import "./lib/greet";\nimport { x } from "dgate/state";', /^a\.ts:2:\d+: .*export `x`/],
  ]) {
    app.write({ "a.ts": responds(imports, "x") });
    assertInvalid(app.dgate("module", "build", "a.ts"), pattern);
  }
  app.write({ "a.ts": responds('import { x } from "./stored";', "x") });
  assert.equal(app.dgate("module", "build", "a.ts").status, 0);
});

test("module build keeps the positions of a module without imports", (t) => {
  const app = project(t, { "hello.ts": `#!/usr/bin/env node\n${responds(THROWS, 'greet("ann")')}` }, []);
  const stack = (file) => app.dgate("module", "run", file).text.match(/hello\.ts:\d+:\d+\)/g);
  app.dgate("module", "build", "hello.ts", "--out", "dist/out.js");
  assert.match(stack("hello.ts")[0], /^hello\.ts:5:/);
  assert.deepEqual(stack("dist/out.js"), stack("hello.ts"));
});

test("a large source map does not use the time of a request", (t) => {
  const map = btoa(JSON.stringify({ version: 3, sources: ["a.ts"], mappings: `;;AAAA${",CAAA".repeat(1_000_000)}` }));
  const source = `${responds("", 'new Error("x").stack')}//# sourceMappingURL=data:application/json;base64,${map}`;
  assert.match(project(t, { "hello.js": source }).run("hello.js"), /\(a\.ts:1:1\)/);
});

test("one CommonJS file can have several MiB of dense code", (t) => {
  const functions = "exports.f=function(t,w){return t[w&255]<<8|t[w>>>16&255]};".repeat(40_000);
  const app = project(t, {
    "hello.ts": responds('import { f } from "big";', "f([0, 1], 65536)"),
    ...pack("big", { "index.js": functions }),
  });
  assert.equal(app.run("hello.ts"), "1");
});

test("a CSS module is rejected, because the bundle would lack its styles", (t) => {
  const app = project(t, {
    "hello.ts": responds('import names from "./lib/a.module.css";', "names.a"),
    "lib/a.module.css": ".a { color: red }",
  });
  assertInvalid(app.dgate("check", "hello.ts"), /cannot import the CSS module `lib\/a\.module\.css`/);
});

test("a syntax error in a large source has its position", (t) => {
  const half = "if (a) a([1]);\n".repeat(75_000);
  const app = project(t, { "hello.js": `${half}let b = ;\n${half}` });
  assertInvalid(app.dgate("check", "hello.js"), /^hello\.js:75001:9: expression expected/);
});

test("a load error names its module, also if another one bundles the same file", (t) => {
  const app = project(t, {
    "aa.ts": 'export { x, fail } from "./lib/x";',
    "zz.ts": 'import "./aa"; import { fail } from "./lib/x";\nfail();',
    "lib/x.ts": 'export const x = 1;\nexport function fail() { throw new Error("no"); }',
  });
  assertInvalid(app.dgate("check", "zz.ts"), /^zz\.ts: lib\/x\.ts:2:\d+: Error: no/);
});

test("an entry can start with #!", (t) => {
  const imports = '#!/usr/bin/env node\nimport "./lib/greet";\nimport { x } from "dgate/state";';
  const app = project(t, { ...GREETS, "hello.ts": responds(imports, "x") });
  assertInvalid(app.dgate("check", "hello.ts"), /^hello\.ts:3:\d+: .*export `x`/);
});

test("CommonJS code can require other modules", (t) => {
  const app = project(t, {
    "hello.ts": responds(
      'import { count } from "./state"; import { more } from "./lib/more.cjs";',
      "[count(), more()]",
    ),
    "state.ts": "let n = 0;\nexport const count = () => ++n;",
    "lib/more.cjs": `try { require("./gone"); } catch {} try { require("dgate-gone"); } catch {}
      require("dgate/state"); exports.more = require("../state").count;`,
  });
  assert.equal(app.run("hello.ts"), "1,2");
});

test("env of hono/adapter is the env of the module", (t) => {
  const source = `import { Hono } from "hono";
    import { env } from "hono/adapter";
    export default new Hono().get("/", (c) => c.text(env(c).NAME));`;
  const app = project(t, { "hello.ts": source }, [".bin", "hono"]);
  assert.match(app.dgate("module", "run", "hello.ts", "--env", "NAME=ann").stdout, /\n\nann$/);
});

test("dev serves the example hono-app", async (t) => {
  const app = project(t, {}, [".bin", "hono"]);
  const filter = (path) => !path.endsWith("node_modules");
  cpSync(join(import.meta.dirname, "../../plugins/js/hono-app"), app.root, { recursive: true, filter });
  app.env.API_TOKEN = "token";
  await (await app.dev()).says("/notes", "[]");
});

test("package.json selects the Node builds of packages, whose optional dependencies may be missing", (t) => {
  const exports = { workerd: "./edge.js", node: "./node.js" };
  const app = project(t, {
    "hello.ts": responds(
      'import build from "both"; import load from "dialects";',
      "[build, await load().catch((e) => e.code)]",
    ),
    ...pack("both", { "edge.js": 'module.exports = "edge";', "node.js": 'module.exports = "node";' }, { exports }),
    ...pack("dialects", { "index.js": 'require("fs"); module.exports = async () => require("no-such-driver");' }),
  });
  assertInvalid(app.dgate("check", "hello.ts"), /no-such-driver.*"platform": "node"/);
  app.write({ "package.json": '{"dgate": {"platform": "deno"}}' });
  assertInvalid(app.dgate("check", "hello.ts"), /package\.json: `dgate\.platform` must be/);
  app.write({ "package.json": '{"dgate": {"platform": "node"}}' });
  assert.equal(app.run("hello.ts"), "node,MODULE_NOT_FOUND");
  app.write({ "bundle.yaml": MODULE });
  assert.doesNotMatch(app.dgate("check", "bundle.yaml").text, /lacks/);
  app.write(pack("dialects", { "index.js": 'export { default } from "no-such-driver";' }));
  assertInvalid(app.dgate("check", "hello.ts"), /cannot find the import `no-such-driver`/);
});
