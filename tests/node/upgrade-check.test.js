// Checks that `dgate check --upgrade` names each entry that needs a step after release 4.0, and no others.

import assert from "node:assert/strict";
import { test } from "node:test";
import { project } from "./project.js";

const FUNCTION = 'export const requestHandler = () => "private";';
const GUARD = "export const requestHandler = (ctx) => ctx.next();";
const MODIFIER = 'export const requestModifier = (ctx) => ctx.request.headers.set("x-a", "1");';
const declare = (source, position) => `${source}\nexport const position = "${position}";`;

const MODULES = Object.entries({
  function: FUNCTION,
  last: declare(FUNCTION, "last"),
  guard: declare(GUARD, "listed"),
  modifier: MODIFIER,
  early: declare(MODIFIER, "before-auth"),
  late: declare(MODIFIER, "after-auth"),
}).map(([name, source]) => ({ name, source }));

const LIMIT = { name: "rate-limit", config: { limit: 1, window: "1m" } };
const QUOTA = { name: "rate-limit", config: { limit: 1, window: "1m", by: "consumer" } };
const ACL = { name: "acl", config: { allow: ["staff"] } };
const MOCK = { name: "mock", config: { body: "ok" }, when: { headers: { "x-probe": "1" } } };
const TRANSFORM = { name: "request-transform", config: { set: { headers: { "x-b": "1" } } } };

/** Lists that need no step. Each case has a route with `plugins`, whose own service lists `inherited`. */
const UNCHANGED = [
  { plugins: [LIMIT, "module/modifier", "key-auth", "module/function"] },
  { plugins: ["module/last", LIMIT, "key-auth"] },
  { plugins: ["module/guard", TRANSFORM, "key-auth"] },
  { plugins: ["module/guard", "compress", "key-auth"] },
  { plugins: [ACL, QUOTA, "key-auth"] },
  { plugins: ["module/guard", { ...LIMIT, position: "before-auth" }, "key-auth"] },
  { plugins: ["module/guard", { ...LIMIT, position: "after-auth" }, "key-auth"] },
  { plugins: ["module/guard", { ...LIMIT, position: "migrated" }, "key-auth"] },
  { inherited: ["module/modifier"], plugins: [LIMIT] },
  { inherited: ["module/modifier", "key-auth"], plugins: [ACL] },
  { inherited: ["module/early"], plugins: ["key-auth"] },
  { inherited: ["module/late"], plugins: ["key-auth"] },
];

/** `lines` has a pattern for each line about the case, in order. */
const CHANGED = [
  { plugins: ["module/function", LIMIT], lines: [/^route .*`export const position = "last";`.*"listed"/] },
  { plugins: ["module/last"], request_handlers: "last", lines: [/^route .*`request_handlers/] },
  { inherited: ["module/modifier"], plugins: ["key-auth"], lines: [/^service .*"before-auth".*"after-auth"/] },
  { plugins: ["module/guard", "module/modifier", "key-auth"], lines: [/^route .*"before-auth".*"after-auth"/] },
  { inherited: ["key-auth"], plugins: ["dgate/ip-ban"], lines: [/^route .*`position: listed`/] },
  {
    plugins: ["module/guard", LIMIT, "key-auth"],
    lines: [/^note: route .*`rate-limit`.*`key-auth`.*`position: before-auth`.*`position: after-auth`[^`]*$/],
  },
  { plugins: [ACL, LIMIT, "key-auth"], lines: [/^note: route .*`rate-limit`.*`position: before-auth`/] },
  { inherited: [MOCK], plugins: ["key-auth"], lines: [/^note: service .*`mock`.*route .*`position: before-auth`/] },
  { plugins: ["module/guard", MOCK, "key-auth"], lines: [/^note: route .*`mock`.*`unless`/] },
  {
    plugins: ["module/function", LIMIT, "key-auth"],
    lines: [/^route .*`export const position = "last";`/, /^note: route .*`rate-limit`.*declares `last`/],
  },
];

function resources(cases) {
  const services = cases.map(({ inherited }, at) => ({
    name: `c${at}`,
    urls: [`http://c${at}.test`],
    plugins: inherited,
  }));
  const routes = cases.map(({ plugins, request_handlers }, at) => {
    return { name: `c${at}`, paths: [`/c${at}`], service: `c${at}`, plugins, request_handlers };
  });
  return { modules: MODULES, services, routes };
}

const configuration = (fields) => JSON.stringify({ version: 1, storage: "none", ...fields }, null, 1);

/** Runs a check, and returns its lines without warnings. */
function check(folder, ...words) {
  const { status, stderr } = folder.dgate("check", ...words);
  return { status, lines: stderr.split("\n").filter((line) => line && !line.includes(": warning: ")) };
}

test("says nothing about a file that needs no step", (t) => {
  const folder = project(t, { "dgate.yaml": configuration({ resources: resources(UNCHANGED) }) });
  assert.deepEqual(check(folder, "--upgrade", "dgate.yaml"), { status: 0, lines: ["dgate.yaml: ok"] });
});

test("names each error and each moved entry once, in one run", (t) => {
  const all = resources(CHANGED);
  const folder = project(t, { "dgate.yaml": configuration({ resources: all }), "stored.yaml": JSON.stringify(all) });
  for (const files of [["stored.yaml"], ["dgate.yaml"], ["dgate.yaml", "stored.yaml"]]) {
    const { status, lines } = check(folder, "--upgrade", ...files);
    assert.equal(status, 78);
    const located = lines.filter((line) => line.startsWith(files[0])).map((line) => line.replace(/^\S+:\d+:\d+: /, ""));
    for (const [at, { lines: expected }] of CHANGED.entries()) {
      const own = located.filter((line) => line.includes(`\`default/c${at}\``));
      assert.equal(own.length, expected.length, `c${at}\n${lines.join("\n")}`);
      for (const [index, pattern] of expected.entries()) assert.match(own[index], pattern);
    }
    const count = CHANGED.flatMap((it) => it.lines).length;
    assert.equal(lines.filter((line) => line.includes("`default/")).length, count, lines.join("\n"));
  }
});

test("names a global plugin at its line, if a stored route's authentication passes it", (t) => {
  const file = configuration({ proxy: { plugins: ["request-id", MOCK] } });
  const stored = resources([{ plugins: ["key-auth"] }, { plugins: ["key-auth"] }]);
  const folder = project(t, { "dgate.yaml": file, "stored.yaml": JSON.stringify(stored) });
  const { status, lines } = check(folder, "--upgrade", "dgate.yaml", "stored.yaml");
  assert.equal(status, 0);
  const notes = lines.filter((line) => line.includes(": note: "));
  assert.equal(notes.length, 1, lines.join("\n"));
  assert.match(notes[0], /^dgate\.yaml:\d+:\d+: note: `proxy\.plugins`.*`mock`.*2 routes.*`position: before-auth`/);
  const line = Number(notes[0].split(":")[1]);
  assert.match(
    file
      .split("\n")
      .slice(line - 1, line + 1)
      .join(""),
    /"name": "mock"/,
  );
});

test("prints notes only with --upgrade", (t) => {
  const folder = project(t, { "bundle.yaml": JSON.stringify(resources([{ plugins: [MOCK, "key-auth"] }])) });
  assert.match(check(folder, "--upgrade", "bundle.yaml").lines[0], /: note: /);
  assert.deepEqual(check(folder, "bundle.yaml"), { status: 0, lines: ["bundle.yaml: ok (a bundle, for dgate apply)"] });
});
