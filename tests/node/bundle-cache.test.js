// Tests that a command reuses the bundles of earlier commands, and never an outdated one.

import assert from "node:assert/strict";
import { chmodSync, chownSync, readdirSync, readFileSync, rmSync, statSync, utimesSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { pack, project, responds } from "./project.js";

const CACHE = "node_modules/.cache/dgate";
const value = (text) => `export default "${text}";`;
const imports = (specifier) => responds(`import value from "${specifier}";`, "value");

/** A project whose esbuild logs its builds, and reads its version from a file. */
function countingProject(t, files) {
  const esbuild = join(import.meta.dirname, "node_modules/.bin/esbuild");
  const script = `#!/bin/sh\n[ "$1" = --version ] && exec cat "$0.version"\necho >> "$0.log"\nexec "${esbuild}" "$@"\n`;
  const app = project(
    t,
    { ...files, "node_modules/.bin/esbuild": script, "node_modules/.bin/esbuild.version": "1" },
    [],
  );
  const path = (name) => join(app.root, name);
  chmodSync(path("node_modules/.bin/esbuild"), 0o755);

  /** Builds a module. Returns the bundle, and how often esbuild ran. */
  async function build(entry = "a.ts") {
    // A bundle is not cached if its files were written as the build started.
    await setTimeout(30);
    app.write({ "node_modules/.bin/esbuild.log": "" });
    const { status, stdout, text } = app.dgate("module", "build", entry);
    assert.equal(status, 0, text);
    return { code: stdout, runs: statSync(path("node_modules/.bin/esbuild.log")).size };
  }

  /** Asserts that the module is bundled once, contains `text`, and is then reused. */
  async function rebuilds(text) {
    const { code, runs } = await build();
    assert.ok(code.includes(`"${text}"`), code);
    assert.equal(runs, 1);
    assert.deepEqual(await build(), { code, runs: 0 });
  }

  const cacheFiles = () => readdirSync(path(CACHE)).map((name) => path(join(CACHE, name)));
  return { ...app, path, build, rebuilds, cacheFiles };
}

test("a module is bundled once for each change of its files, settings and esbuild", async (t) => {
  const app = countingProject(t, { "a.ts": imports("./lib/word"), "lib/word/index.ts": value("one") });
  await app.rebuilds("one");
  const { atime, mtime } = statSync(app.path("lib/word/index.ts"));
  app.write({ "lib/word/index.ts": value("two") });
  utimesSync(app.path("lib/word/index.ts"), atime, mtime);
  await app.rebuilds("two");
  for (const change of [
    { "lib/word.ts": value("file") },
    { "a.ts": `${imports("./lib/word")}// edited` },
    { "tsconfig.json": "{}" },
    { "package.json": '{ "dgate": { "platform": "node" } }' },
    { "node_modules/.bin/esbuild.version": "2" },
  ]) {
    app.write(change);
    await app.rebuilds("file");
  }
  app.write({ "b.ts": "", ...pack("unrelated", { "index.js": "" }) });
  assert.equal((await app.build()).runs, 0);
});

test("a new file in a package takes precedence", async (t) => {
  const files = { "index.js": 'export { default } from "./lib/word";', "lib/word/index.js": value("folder") };
  const app = countingProject(t, { "a.ts": imports("word"), ...pack("word", files, { module: "dist/esm/main.js" }) });
  await app.rebuilds("folder");
  app.write({ "node_modules/word/lib/word.js": value("file") });
  await app.rebuilds("file");
  app.write({ "node_modules/word/dist/esm/main.js": value("built") });
  await app.rebuilds("built");
});

test("a package that another import redirects to is followed through its link", async (t) => {
  const app = countingProject(t, {
    "a.ts": imports("./lib/word"),
    "lib/word.ts": 'export { default } from "#word";',
    "package.json": JSON.stringify({ imports: { "#word": "word" } }),
    ...pack(".store/1/node_modules/word", { "index.js": value("one") }),
    ...pack(".store/2/node_modules/word", { "index.js": value("two") }),
  });
  app.link("node_modules/word", ".store/1/node_modules/word");
  await app.rebuilds("one");
  rmSync(app.path("node_modules/word"));
  app.link("node_modules/word", ".store/2/node_modules/word");
  await app.rebuilds("two");
});

test("the stubs of the previous bundle save a run, but never change the result", async (t) => {
  const app = countingProject(t, {
    "a.ts": imports("reader"),
    ...pack("reader", { "index.js": 'module.exports = require("fs");' }),
    ...pack("writer", { "index.js": 'module.exports = require("fs");' }),
  });
  async function runsAfter(change) {
    app.write(change);
    const { code, runs } = await app.build();
    rmSync(app.path(CACHE), { recursive: true });
    assert.equal((await app.build()).code, code);
    return runs;
  }
  assert.equal((await app.build()).runs, 2);
  assert.equal(await runsAfter({ "a.ts": `${imports("reader")}console.log(1);` }), 1);
  await runsAfter({ "a.ts": `import "writer"; ${imports("reader")}` });
  await runsAfter({ "a.ts": imports("reader") });
  await runsAfter({ "node_modules/reader/index.js": 'try { module.exports = require("fs"); } catch {}' });
});

test("a damaged or foreign cache file is replaced", async (t) => {
  const files = { "a.ts": imports("./lib/word"), "lib/word.ts": value("right") };
  const app = countingProject(t, files);
  const other = countingProject(t, files);
  await app.rebuilds("right");
  await other.rebuilds("right");
  const [file] = app.cacheFiles();
  assert.equal(statSync(file).mode & 0o777, 0o600);
  const text = readFileSync(file, "utf8");
  for (const content of ["", text.slice(0, -9), text.replace("right", "wrong"), readFileSync(other.cacheFiles()[0])]) {
    writeFileSync(file, content);
    await app.rebuilds("right");
  }
  if (process.getuid() === 0) {
    chownSync(file, 1, 1);
    await app.rebuilds("right");
  }
});

test("a cache that cannot be written means bundling each time", async (t) => {
  const app = countingProject(t, {
    "a.ts": imports("./lib/word"),
    "lib/word.ts": value("word"),
    "node_modules/.cache": "a file instead of a folder",
  });
  const first = await app.build();
  assert.equal(first.runs, 1);
  assert.deepEqual(await app.build(), first);
});

test("old cache files are deleted", async (t) => {
  const app = countingProject(t, {
    "a.ts": imports("./lib/word"),
    "b.ts": imports("./lib/word"),
    "lib/word.ts": value("word"),
  });
  await app.build("b.ts");
  const [old] = app.cacheFiles();
  utimesSync(old, 0, 0);
  await app.build("a.ts");
  assert.equal(app.cacheFiles().length, 1);
  assert.notEqual(app.cacheFiles()[0], old);
});
