// Runs the manual's examples that protect something, as printed, against the traffic that such code
// tends to overlook: other statuses, ranges, HEAD, compression and unusual spellings of a path.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createHmac } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { request } from "node:http";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";
import { brotliCompressSync, brotliDecompressSync, gunzipSync, gzipSync } from "node:zlib";
import { SignJWT } from "jose";
import { configured } from "./gateway.js";
import { project } from "./project.js";
import { binary, listen } from "./world.js";

const SECRET = "a-secret-of-32-bytes-or-more-for-ann";
const USER = '{"id":1234567890123456789,"password":"hunter2"}';
const FILTERED = '{"id":1234567890123456789}';
const COMPRESS = { gzip: gzipSync, br: brotliCompressSync };
const DECOMPRESS = { gzip: gunzipSync, br: brotliDecompressSync };
const VARIANTS = [
  ...["GET", "HEAD", "POST", "DELETE", "OPTIONS"].map((method) => ({ method })),
  { headers: { range: "bytes=0-" } },
  { headers: { "accept-encoding": "gzip" } },
  { headers: { connection: "upgrade", upgrade: "websocket" } },
];

/** The first code block of a page that contains `marker`. */
function example(page, marker) {
  const text = readFileSync(join(import.meta.dirname, "../../docs", page), "utf8");
  const blocks = [...text.matchAll(/^```\w+\n(.*?)^```/gms)].map(([, code]) => code);
  return blocks.find((code) => code.includes(marker)) ?? assert.fail(`${page} has no example with ${marker}`);
}

/** Paths that some backends treat like `/NAME/7`. */
function spellings(name) {
  const encoded = `%${name.charCodeAt(0).toString(16)}${name.slice(1)}`;
  const prefixes = ["/", "//", "/./", "/health/../", "/health/%2e%2e/", "/health/..%2f", "/health/..;/"];
  const others = [`/${encoded}/7`, `/${name.toUpperCase()}/7`, `/${name};a/7`, `/${name}%2f7`, `/${name}/../health`];
  return [...prefixes.map((prefix) => `${prefix}${name}/7`), ...others];
}

/** Serves `USER` with ranges and compression. The request's `x-reply-*` headers vary the response. */
function serveUser({ headers }, response) {
  let body = Buffer.from(headers["x-reply-body"] ?? USER);
  response.statusCode = Number(headers["x-reply-status"] ?? 200);
  response.setHeader("content-type", headers["x-reply-type"] ?? "application/json");
  if (headers["x-reply-cookie"]) response.setHeader("set-cookie", headers["x-reply-cookie"].split("|"));
  const encoding = headers["accept-encoding"];
  if (encoding in COMPRESS) {
    body = COMPRESS[encoding](body);
    response.setHeader("content-encoding", encoding);
  }
  if (headers.range?.includes(",")) {
    response.statusCode = 206;
    response.setHeader("content-type", "multipart/byteranges; boundary=b");
  } else if (headers.range) {
    const [first, last = body.length - 1] = headers.range.match(/\d+/g).map(Number);
    response.statusCode = 206;
    response.setHeader("content-range", `bytes ${first}-${last}/${body.length}`);
    body = body.subarray(first, last + 1);
  }
  if (response.statusCode !== 204) response.setHeader("content-length", body.length);
  response.end(body);
}

/** A gateway whose service `shop` records its requests in `received`. */
async function start(t) {
  const received = [];
  const backend = await listen((request, response) => {
    received.push(request);
    serveUser(request, response);
  });
  t.after(backend.close);
  const gateway = await configured({ proxy: { workers: 1, trusted_proxies: ["127.0.0.1"] } });
  t.after(gateway.close);
  const put = (kind, name, fields) => gateway.api("PUT", `${kind}/default/${name}`, fields);
  await put("service", "shop", { urls: [backend.url] });

  /** Unlike `fetch`, sends the path and the headers as written. */
  async function send({ path = "/", body, ...options } = {}) {
    const [response] = await once(request(gateway.proxy, { path, agent: false, ...options }).end(body), "response");
    const bytes = await buffer(response);
    const decompress = bytes.length > 0 && DECOMPRESS[response.headers["content-encoding"]];
    return {
      status: response.statusCode,
      headers: response.headers,
      text: String(decompress ? decompress(bytes) : bytes),
    };
  }

  return {
    backend,
    received,
    put,
    send,
    /** Runs a module on all paths, after the plugins in `before`. */
    async install(source, { before = [], config, ...module } = {}) {
      await put("module", "m", { source, permissions: { net: ["127.0.0.1"] }, limits: { cpu: "20s" }, ...module });
      await put("route", "all", {
        paths: ["/**"],
        service: "shop",
        plugins: [...before, { name: "module/m", config }],
      });
    },
    /** Applies the resources of a YAML example. Every key and password is `SECRET`. */
    apply(yaml) {
      const resources = yaml.split("\nresources:\n").at(-1);
      const input = resources
        .replace(/http:\/\/127\.0\.0\.1:\d+/g, backend.url)
        .replace(/\$\{\w+_(KEY|PASSWORD)\}/g, SECRET);
      execFileSync(binary, ["apply", "-f", "-", "--admin", gateway.admin], { input, stdio: "pipe" });
    },
    /** Asserts that `/NAME/7` gets `status`, and that no variation of the request reaches the backend. */
    async assertRejects(name, status, headers = {}) {
      received.length = 0;
      for (const variant of VARIANTS) {
        const response = await send({ path: `/${name}/7`, ...variant, headers: { ...variant.headers, ...headers } });
        assert.equal(response.status, status, JSON.stringify(variant));
      }
      for (const path of spellings(name)) assert.match(`${(await send({ path, headers })).status}`, /^4/, path);
      assert.equal(received.length, 0);
    },
  };
}

async function assertFiltersPassword(send) {
  const ranges = ["bytes=0-", "bytes=37-45", "bytes=0-9,10-"].map((range) => ({ range }));
  const types = ["Application/JSON; charset=utf-8", "application/hal+json"].map((type) => ({ "x-reply-type": type }));
  for (const status of [200, 201, 302, 422, 500]) {
    for (const variant of [{}, ...ranges, ...types, { "accept-encoding": "gzip" }, { "accept-encoding": "br" }]) {
      const response = await send({ headers: { "x-reply-status": status, ...variant } });
      assert.deepEqual([response.status, response.text], [status, FILTERED], JSON.stringify(variant));
    }
  }
  for (const path of ["//users", "/a/../users", "/%75sers;a"]) assert.equal((await send({ path })).text, FILTERED);
  for (const status of [204, 304]) assert.equal((await send({ headers: { "x-reply-status": status } })).status, status);
  const head = await send({ method: "HEAD" });
  assert.deepEqual([head.status, head.headers["content-length"]], [200, undefined]);
  const invalid = await send({ headers: { "x-reply-body": `${USER}x` } });
  assert.ok(invalid.status >= 500 && !invalid.text.includes("hunter2"), invalid.text);
}

test("the password filter in a module", async (t) => {
  const { install, send } = await start(t);
  await install(example("functions/modules.md", "password"));
  await assertFiltersPassword(send);
  assert.equal((await send({ headers: { "x-reply-body": `[{"a":${USER}}]` } })).text, `[{"a":${FILTERED}}]`);
  for (const body of ["", "null"]) assert.equal((await send({ headers: { "x-reply-body": body } })).text, body);
});

test("the password filter of response-transform", async (t) => {
  const { apply, send } = await start(t);
  apply(example("plugins/response-transform.md", "/password").replace(/ {2}- name: mock.*/s, "service: shop"));
  await assertFiltersPassword(send);
});

test("the tenant checks", async (t) => {
  const { assertRejects, install, send } = await start(t);
  for (const [source, status] of [
    [example("../README.md", "tenant missing"), 400],
    [example("functions/modules.md", "tenant missing"), 401],
    [example("traffic/kubernetes-routes.md", "no tenant").split("source: |")[1], 401],
  ]) {
    await install(source, { config: { header: "x-tenant" } });
    assert.equal((await send({ headers: { "x-tenant": "acme" } })).status, 200);
    assert.equal((await send({ headers: { "x-tenant": "" } })).status, status);
    await assertRejects("orders", status);
  }
});

test("the partner token", async (t) => {
  const { assertRejects, install, received, send } = await start(t);
  // The token is the status that the provider responds with.
  const provider = await listen(async (request, response) => {
    response.writeHead(Number(await buffer(request)) || 200, { location: "/login" }).end('{"id":"acme","tenant":"eu"}');
  });
  t.after(provider.close);
  await install(example("functions/module-plugins.md", "partner.id"), { config: { url: provider.url } });
  await send({ headers: { "x-token": "200" } });
  assert.deepEqual([received[0].headers["x-consumer-username"], received[0].headers["x-token"]], ["acme", undefined]);
  assert.equal(received[0].headers["x-tenant"], "eu");
  for (const token of ["302", "500"]) assert.equal((await send({ headers: { "x-token": token } })).status, 503);
  await assertRejects("orders", 401, { "x-token": "403" });
});

test("the JWT role check and the forwarded claim", async (t) => {
  const { assertRejects, install, put, received, send } = await start(t);
  const credentials = [{ jwt: { key: "ann", algorithm: "HS256", secret: SECRET } }];
  const jwt = new SignJWT({ iss: "ann", email: "ann@example.com" }).setProtectedHeader({ alg: "HS256" });
  const headers = { authorization: `Bearer ${await jwt.setExpirationTime("1h").sign(Buffer.from(SECRET))}` };
  const before = [{ name: "jwt", config: { hide_credentials: false } }];
  await install(example("plugins/jwt.md", "realm_access as"), { before });
  await put("consumer", "ann", { credentials, metadata: { realm_access: { roles: ["a", "orders"] } } });
  assert.equal((await send({ headers })).status, 200);
  await put("consumer", "ann", { credentials, metadata: { realm_access: { roles: ["orders-archive"] } } });
  await assertRejects("orders", 403, headers);

  await install(example("plugins/jwt.md", "x-consumer-email"), { before });
  await send({ headers: { ...headers, "x-consumer-email": "bob@example.com", connection: "x-consumer-email" } });
  assert.equal(received[0].headers["x-consumer-email"], "ann@example.com");
});

test("the Worker's token, even if it is not configured", async (t) => {
  const { assertRejects, install, put, send } = await start(t);
  const source = example("functions/workers.md", "env.API_TOKEN");
  await put("collection", "status", {});
  await install(source, { env: { STATUS: { collection: "status" }, API_TOKEN: SECRET } });
  assert.equal((await send({ headers: { authorization: `Bearer ${SECRET}` } })).status, 200);
  await install(source, { env: { STATUS: { collection: "status" } } });
  await assertRejects("orders", 401, { authorization: "Bearer undefined" });
});

test("the Cache API example does not share personal responses", async (t) => {
  const { install, send } = await start(t);
  await install(example("reference/workers-apis.md", "caches.default.match"));
  for (const name of ["authorization", "cookie"]) await send({ headers: { [name]: "a=b" } });
  let response;
  do {
    response = await send({ headers: { "x-reply-body": "public" } });
    assert.equal(response.text, "public");
  } while (response.headers["cf-cache-status"] !== "HIT");
  assert.equal((await send({ headers: { cookie: "a=b" } })).text, USER);
});

test("the webhook signature", async (t) => {
  const { assertRejects, backend, install, send } = await start(t);
  await install(example("recipes/functions.md", "timingSafeEqual"), {
    env: { SECRET, TARGETS: { json: [backend.url] } },
  });
  const signature = { "x-hub-signature-256": `sha256=${createHmac("sha256", SECRET).update("{}").digest("hex")}` };
  const headers = { ...signature, "content-encoding": "gzip" };
  assert.equal((await send({ method: "POST", headers, body: gzipSync("{}") })).text, '{"delivered":1}');
  assert.equal((await send({ method: "POST", headers, body: gzipSync("[]") })).status, 401);
  await assertRejects("hooks", 401, signature);
});

test("the cookie attributes and the cookie filter", async (t) => {
  const { install, received, send } = await start(t);
  await install(example("traffic/applications.md", "getSetCookie"));
  for (const variant of [
    ...VARIANTS,
    ...[204, 302, 304, 500].map((status) => ({ headers: { "x-reply-status": status } })),
  ]) {
    const { headers } = await send({ ...variant, headers: { ...variant.headers, "x-reply-cookie": "a=1|b=2" } });
    assert.deepEqual(
      headers["set-cookie"],
      ["a=1", "b=2"].map((pair) => `${pair}; Secure; HttpOnly; SameSite=Lax`),
    );
  }
  await install(example("plugins/request-transform.md", "tracking="));
  await send({ headers: ["host", "shop.test", "cookie", "a=1;tracking=2", "cookie", "tracking=3; b=4"] });
  assert.equal(received.at(-1).headers.cookie, "a=1; b=4");
});

test("the WebDAV destination", async (t) => {
  const { apply, send } = await start(t);
  apply(example("recipes/sites.md", "PREFIX"));
  const move = async (destination) => (await send({ method: "MOVE", path: "/dav/a", headers: { destination } })).status;
  assert.equal(await move("/dav/b"), 200);
  for (const path of ["/davx/b", "/dav/../b", "/dav/%2e%2e/b", "//other.test/dav/b", "http://["]) {
    assert.equal(await move(path), 400, path);
  }
});

test("the path that requires a client certificate", async (t) => {
  const { apply, assertRejects, put, send } = await start(t);
  await put("route", "public", { paths: ["/**"], service: "shop" });
  apply(example("traffic/client-certificates.md", "module/client-cert"));
  assert.equal((await send()).status, 200);
  await assertRejects("admin", 401, { host: "shop.example.com" });
});

for (const [page, marker, name, status, headers] of [
  ["recipes/access.md", "TEAM_PASSWORD", "cart", 401, { authorization: `Basic ${btoa(`team:${SECRET}`)}` }],
  ["recipes/access.md", "ip-restriction", "admin", 403, { "x-forwarded-for": "198.51.100.7" }],
  ["recipes/apis.md", "PARTNER_KEY", "partner", 401, { apikey: SECRET }],
]) {
  test(`the recipe that protects /${name}`, async (t) => {
    const { apply, assertRejects, send } = await start(t);
    apply(example(page, marker));
    assert.equal((await send({ path: `/${name}/7`, headers })).status, 200);
    await assertRejects(name, status);
  });
}

for (const [page, marker, name] of [
  ["traffic/routing.md", "block-git", ".git"],
  ["operate/access.md", "name: ip-restriction", "admin"],
]) {
  test(`the route that blocks /${name} beside a public route`, async (t) => {
    const { apply, assertRejects, backend, put, send } = await start(t);
    await put("service", "wiki", { urls: [backend.url] });
    await put("route", "site", { paths: ["/**"], service: "wiki" });
    apply(example(page, marker));
    assert.equal((await send()).status, 200);
    await assertRejects(name, 403);
  });
}

test("the protected files", async (t) => {
  const { apply, assertRejects, put, send } = await start(t);
  const { root } = project(t, { "private/7": "secret", "index.html": "public" }, []);
  await put("route", "site", { paths: ["/**"], plugins: [{ name: "files", config: { root } }] });
  apply(example("plugins/files.md", "/private/**").replace("/srv/site", root));
  assert.equal((await send()).text, "public");
  await assertRejects("private", 401);
});

test("the services with require_auth", async (t) => {
  const { apply, assertRejects, send } = await start(t);
  // If both services had the same address, `blog` would bypass the setting of `billing`.
  apply(example("operate/require-auth.md", "/wp-admin").replace("127.0.0.1:3000", "localhost:9"));
  assert.equal((await send()).status, 200);
  await assertRejects("wp-admin", 401);
});

test("ip-ban tells Basic challenges from wrong credentials, wherever errors are formatted", async (t) => {
  const { put, send } = await start(t);
  const source = readFileSync(join(import.meta.dirname, "../../plugins/js/ip-ban/ip-ban.ts"), "utf8");
  await put("module", "bans", { source, limits: { cpu: "20s" } });
  await put("module", "errors", { source: "export const errorHandler = (_, error) => new Response(error.code);" });
  for (const group of ["bans errors", "errors bans"]) {
    const plugins = group.split(" ").map((name) => ({ name: `module/${name}`, config: { max_failures: 2, group } }));
    await put("route", "all", { paths: ["/**"], service: "shop", plugins: [...plugins, "basic-auth"] });
    for (let count = 0; count < 6; count++) assert.equal((await send()).text, "unauthorized");
    const headers = { authorization: `Basic ${btoa("ann:wrong")}` };
    let attempts = 0;
    while (!(await send({ headers })).text.includes("rate_limited")) assert.ok(++attempts < 50, group);
  }
});
