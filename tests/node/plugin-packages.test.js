// Writes, tests, packs, installs, upgrades and rolls back the plugin of "Plugins from npm", with local tarballs.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { addReleasePackages, pack, project, responds } from "./project.js";
import { reader } from "./reader.js";

const NPM = "npm --offline --no-audit --no-update-notifier --cache cache";
const ROUTE = "routes: [{ name: site, paths: [/**], plugins: [module/audit, mock] }]\n";

test("a plugin is installed, upgraded and rolled back from npm tarballs", async (t) => {
  const { block, folder, run, serve } = reader(t, "docs/functions/plugin-packages.md");
  async function publishAndInstall(version) {
    folder.write({
      "audit/package.json": block('"exports"').replace("1.0.0", version),
      "audit/audit.ts": block("responseModifier").replace("passed", `passed ${version}`),
    });
    await run(`${NPM} pack ./audit && ${NPM} install ./acme-audit-${version}.tgz`);
  }
  folder.write({ "audit/audit.ts": block("responseModifier"), "audit/audit.test.ts": block("dgate/test") });
  assert.match(await run("dgate module test audit"), /1 passed/);

  // npm must not write to the linked folder.
  await run("rm node_modules/.bin");
  folder.write({ "site.yaml": block("modules:") + ROUTE });
  const site = await serve("dgate serve");
  const header = async () => (await fetch(site)).headers.get("x-audit");
  assert.match(await run("dgate apply -f site.yaml", 78), /site\.yaml:\d+:\d+.*npm install @acme\/audit/);

  await publishAndInstall("1.0.0");
  await run("dgate apply -f site.yaml");
  assert.equal(await header(), "passed 1.0.0");
  assert.match(await run("dgate list modules"), /@acme\/audit 1\.0\.0/);
  const { revision } = JSON.parse(await run("dgate get module audit -o json"));

  await publishAndInstall("1.1.0");
  const upgrade = /@acme\/audit 1\.0\.0 → @acme\/audit 1\.1\.0/;
  assert.match(await run("dgate diff -f site.yaml"), upgrade);
  await run("dgate apply -f site.yaml");
  assert.equal(await header(), "passed 1.1.0");
  assert.match(await run(`dgate history ${revision + 1}`), upgrade);
  await run("dgate export > exported.yaml");

  await run(`dgate rollback ${revision}`);
  assert.equal(await header(), "passed 1.0.0");
  assert.match(
    await run("dgate patch module audit package=@acme/audit package_version=1.0.0", 78),
    /1\.1\.0 is installed/,
  );
  await run(block("dgate put module"));
  assert.equal(await header(), "passed 1.1.0");

  // Neither a rollback nor an export needs the package.
  await run(`rm -r node_modules && dgate rollback ${revision}`);
  assert.equal(await header(), "passed 1.0.0");
  await run("dgate apply -f exported.yaml");
  assert.equal(await header(), "passed 1.1.0");
  const body = JSON.stringify({ package: "@acme/audit" });
  const request = `curl -s -X PUT http://127.0.0.1:9080/api/v1/module/default/other --json '${body}'`;
  assert.match(await run(request), /does not download/);
});

const GREETER = pack(
  "greeter",
  { "index.js": responds('import { text } from "./words.js";', "text"), "words.js": 'export const text = "packaged";' },
  { exports: { ".": { require: "./absent.cjs", import: "./index.js" } } },
);

test("dev serves a package, and reloads it after an update", async (t) => {
  const folder = project(t, GREETER);
  const dev = await folder.dev("--package", "greeter");
  await dev.says("/greeter", "packaged");
  folder.write({ "node_modules/greeter/words.js": 'export const text = "updated";' });
  await dev.says("/greeter", "updated");
});

test("a package's own file is bundled even if a module has its name", async (t) => {
  const modules = [
    { name: "words", source: 'export const text = "stored";' },
    { name: "hello", package: "greeter" },
  ];
  const resources = { modules, routes: [{ name: "hello", paths: ["/**"], plugins: ["module/hello"] }] };
  const folder = project(t, { ...GREETER, "dgate.json": JSON.stringify({ version: 1, resources }) });
  await (await folder.dev()).says("/", "packaged");
});

test("the portal's package has the notices of everything in Scalar's bundle", (t) => {
  const folder = project(t, {}, []);
  addReleasePackages(folder);
  const tarball = readdirSync(folder.root).find((file) => file.startsWith("dgate-developer-portal-"));
  const extract = ["-xzOf", tarball, "package/THIRD-PARTY-NOTICES"];
  const notices = execFileSync("tar", extract, { cwd: folder.root, encoding: "utf8" });
  assert.match(notices, /^@scalar\/api-reference \(MIT\)$[^=]*Copyright .* Scalar\s+Permission is hereby granted/m);

  const map = join(import.meta.dirname, "node_modules/@scalar/api-reference/dist/browser/standalone.js.map");
  const { sources } = JSON.parse(readFileSync(map, "utf8"));
  const paths = sources.join("\n").matchAll(/\.pnpm\/[^/]+\/node_modules\/((?:@[^/]+\/)?[^/]+)/g);
  const bundled = new Set(Array.from(paths, ([, name]) => name));
  assert.ok(bundled.has("zod"));
  const listed = new Set(notices.split("\n").map((line) => line.split(" (")[0]));
  const missing = [...bundled].filter((name) => !listed.has(name));
  assert.deepEqual(missing, []);
});
