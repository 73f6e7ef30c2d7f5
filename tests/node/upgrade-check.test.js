// Checks that `dgate check --upgrade` names the places that release 3.5 ran differently, and no others.

import assert from "node:assert/strict";
import { test } from "node:test";
import { project } from "./project.js";

const use = (name, config = {}) => ({ name, config });
const transform = (config) => use("request-transform", config);
const limit = (config) => use("rate-limit", { limit: 1, window: "1m", ...config });
const service = (name, fields) => ({ name, urls: [`http://${name}.test`], ...fields });
const price = { input: 1, output: 2 };
const placeholder = { set: { headers: { "x-a": "{client.ip}" } } };
const split = (name) => use("traffic-split", { rules: [{ backends: [{ service: name, weight: 1 }] }] });

const RESOURCES = {
  services: [
    service("app"),
    service("other"),
    service("keyed", { plugins: [transform({ set: { headers: { "x-key": "k" } } })] }),
    service("breaking", { circuit_breaker: { fallback: { service: "other" } } }),
  ],
  modules: [
    { name: "m", source: "export const requestHandler = (ctx) => ctx.next();" },
    { name: "token", package: "dgate/upstream-jwt" },
  ],
};

/** The fields of a route, and a part of each of its notes. */
const CASES = [
  [{}],
  [{ plugins: ["module/m", limit()] }, "`request_handlers`"],
  [{ plugins: ["module/m", limit()], request_handlers: "listed" }],
  [{ plugins: [transform(placeholder)] }, "now a placeholder"],
  [{ plugins: [transform({ ...placeholder, placeholders: true })] }],
  [{ plugins: [limit({ limit_from: "plan" })] }, "`by: client_ip`"],
  [{ plugins: [limit({ limit_from: "plan", by: "client_ip" })] }],
  [{ plugins: [use("rate-limit", { limit: 1, period: "month" })] }, "`by: client_ip`"],
  [{ plugins: ["token-usage", limit({ count: "tokens", by: "route" })], methods: ["POST"] }, "`scope: node`"],
  [{ plugins: ["token-usage", limit({ count: "tokens", by: "route", scope: "node" })] }, "WebSocket"],
  [{ plugins: ["module/m"], max_body: "1GiB" }, "`max_buffered_body`"],
  [{ max_body: "1GiB" }],
  [{ plugins: [transform({ remove: { headers: ["x-a-*"] } })] }, "wildcard", "other spellings"],
  [{ plugins: [transform({ set: { json: { "/a": 1 } } })] }, "starts like JSON", "a form with a field"],
  [{ plugins: [use("response-transform", { remove: { json: ["/a"] } })] }, "another `ETag`", "sent as text"],
  [{ plugins: [transform({ rename: { headers: { a: "B", b: "c" } } })] }, "two transforms"],
  [{ plugins: [transform({ set: { headers: { Host: "a.test" } } })] }, "`Host`"],
  [{ plugins: [transform({ set: { headers: { Host: "a.test" } } })], preserve_host: true }],
  [{ plugins: [use("cache", { ttl: "1m" })] }, "`ignore_headers`", "`bypass.cookies`"],
  [{ plugins: [use("cache", { bypass: { cookies: ["id"] } })] }, "`ignore_headers`"],
  [{ plugins: [use("token-usage", { prices: { a: price } })] }, "highest listed price"],
  [{ plugins: [use("token-usage", { prices: { a: price, "*": price } })] }],
  [{ plugins: [split("other")] }],
  [{ plugins: [split("other")], service: "keyed" }, "no longer passes on"],
  [{ plugins: [use("mirror", { service: "other" })], service: "keyed" }, "no longer passes on"],
  [{ plugins: [split("keyed")] }, "now run"],
  [{ plugins: [split("breaking")] }, "fallback of a selected service"],
  [{ plugins: [use("module/token", { secret: "x".repeat(40) }), split("other")] }, "`audience`"],
  [{ paths: ["/wide/**"] }],
  [{ paths: ["/wide/get"], methods: ["GET"] }, "`exact_methods: true`"],
  [{ paths: ["/wide/exact"], methods: ["GET"], exact_methods: true }],
  [{ methods: ["GET"] }],
  [{ paths: ["/wide/admin"], plugins: ["key-auth"], service: "other" }, "letter case"],
];

/** Runs a check that must pass, and returns its notes. */
function notes(folder, ...words) {
  const { status, stderr } = folder.dgate("check", ...words);
  assert.equal(status, 0, stderr);
  return stderr.split("\n").filter((line) => line.includes(": note: "));
}

test("names each affected route once, and without --upgrade only those with another order", (t) => {
  const routes = CASES.map(([fields], at) => ({ name: `r${at}`, paths: [`/r${at}`], service: "app", ...fields }));
  const resources = { ...RESOURCES, routes };
  const folder = project(t, {
    "dgate.yaml": JSON.stringify({ version: 1, storage: "none", resources }),
    "stored.yaml": JSON.stringify(resources),
  });
  for (const files of [["stored.yaml"], ["dgate.yaml", "stored.yaml"]]) {
    const all = notes(folder, "--upgrade", ...files);
    for (const [at, [fields, ...expected]] of CASES.entries()) {
      const own = all.filter((line) => line.startsWith(`${files[0]}:1:`) && line.includes(`route \`default/r${at}\``));
      const found = own.map((line) => expected.find((part) => line.includes(part)) ?? line);
      assert.deepEqual(found, expected, JSON.stringify(fields));
    }
    assert.equal(all.length, CASES.flatMap(([, ...expected]) => expected).length, all.join("\n"));
  }
  assert.match(notes(folder, "stored.yaml").join("\n"), /^.*route `default\/r1`.*`request_handlers`.*$/);
});

test("checks the settings, and an export with the global plugins", (t) => {
  const proxy = { response_headers: { "x-a": "{client.ip}" }, plugins: ["key-auth", limit({ limit_from: "plan" })] };
  const route = { name: "r", paths: ["/**"], service: "app", plugins: [use("acl", { allow: ["staff"] })] };
  const folder = project(t, {
    "dgate.yaml": JSON.stringify({ version: 1, proxy }),
    "stored.yaml": JSON.stringify({ services: [service("app")], routes: [route] }),
  });
  const expected = /^.*without `storage`.*\n.*now a placeholder.*\n.*`proxy.plugins`.*`by: client_ip`.*$/;
  assert.match(notes(folder, "--upgrade", "dgate.yaml", "stored.yaml").join("\n"), expected);
  assert.doesNotMatch(folder.dgate("check", "--upgrade", "dgate.yaml", "stored.yaml").stderr, /warning:.*route/);
  assert.match(folder.dgate("check", "stored.yaml").stderr, /route `default\/r`/);
});
