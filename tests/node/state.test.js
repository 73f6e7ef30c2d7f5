// Conditions in `dgate/state`, the recipes of the consistency page, background uploads, and jobs.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { request } from "node:http";
import { join } from "node:path";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { until } from "./cluster.js";
import { configured } from "./gateway.js";
import { recordingService } from "./recording-service.js";

const gateway = await configured({ proxy: { workers: 1, limits: { max_buffered_body: "64KiB" } } });
after(gateway.close);
const collections = ["items", "carts", "counters", "locks", "results"].map((name) => ({ name }));
await gateway.api("POST", "apply", { collections });

/** Deploys a module on the route `/NAME`, and returns that URL. */
async function deploy(name, source, url) {
  await gateway.api("POST", "apply", {
    services: url ? [{ name, urls: [url] }] : [],
    modules: [{ name, source, permissions: { net: ["127.0.0.1"] } }],
    routes: [{ name, paths: [`/${name}`], modules: [name], service: url && name }],
  });
  return `${gateway.proxy}/${name}`;
}

function recipe(heading) {
  const page = readFileSync(join(import.meta.dirname, "../../docs/functions/consistency.md"), "utf8");
  return page.split(`## ${heading}\n`)[1].split(/```(?:ts)?\n/)[1];
}

const logged = (text) => until(text, async () => JSON.stringify(await gateway.api("GET", "logs")).includes(text));
const fiveTimes = (url) => Promise.all([1, 2, 3, 4, 5].map(async () => (await fetch(url)).text()));

test("writes honor their conditions, and revisions never repeat", async () => {
  const url = await deploy(
    "call",
    `import { collection } from "dgate/state";
    export async function requestHandler(ctx) {
      const [method, ...args] = await ctx.request.json();
      return Response.json((await collection("items")[method](...args).catch((e) => e.code + " " + e.outcome)) ?? null);
    }`,
  );
  const call = async (...args) => (await fetch(url, { method: "POST", body: JSON.stringify(args) })).json();
  const first = await call("put", "a", 1, { if_revision: 0, revision: true });
  assert.equal(await call("delete", "a", { if_revision: first.revision }), null);
  assert.equal(await call("delete", "a", { if_version: 1 }), "conflict not_applied");
  await gateway.restart();
  const second = await call("put", "a", 2, { revision: true });
  assert.ok(second.version === first.version && second.revision > first.revision);
  for (const condition of [{ if_revision: first.revision }, { ifRevision: 0 }, { if_version: 2 }, { ifVersion: 0 }]) {
    assert.equal(await call("put", "a", 3, condition), "conflict not_applied");
    assert.equal(await call("delete", "a", condition), "conflict not_applied");
  }
  for (const if_revision of [null, -1, 0.5, "3"])
    assert.equal(await call("delete", "a", { if_revision }), "invalid not_applied");
  assert.deepEqual(await call("list", { revision: true, consistent: true }), { items: [second], next: null });
  assert.equal(await call("get", "a", { strong: true }), "invalid not_applied");
  assert.equal(await call("list", { prefixes: ["b"] }), "invalid not_applied");
  assert.equal(await call("put", "a", 3, { if_verison: 0 }), "invalid not_applied");
  assert.equal(await call("delete", "a", { version: 7 }), "invalid not_applied");
  assert.deepEqual(await call("get", "a"), { id: "a", data: 2, version: 1 });
});

test("the recipes for an update and a counter apply each request once", async () => {
  const update = recipe("Change a document safely").replace("\n\n", "\nexport async function requestHandler() {");
  await fiveTimes(await deploy("cart", `${update} return "added"; }`));
  assert.deepEqual((await gateway.api("GET", "document/default/carts/ann")).data, Array(5).fill("tea"));
  const counts = await fiveTimes(await deploy("count", recipe("Count without losing updates")));
  assert.deepEqual(counts.sort(), ["1", "2", "3", "4", "5"]);
});

test("a holder that lost its lock cannot release its successor's", async (t) => {
  const finish = [];
  const service = await recordingService(t, () => new Promise((resolve) => finish.push(resolve)));
  const url = await deploy("lock", recipe("Distributed lock"), service.url);
  const first = fetch(url);
  await until("the first holder", () => finish[0]);
  await gateway.api("DELETE", "document/default/locks/report");
  const second = fetch(url);
  await until("the second holder", () => finish[1]);
  finish[0](200);
  assert.deepEqual([(await first).status, (await fetch(url)).status], [200, 409]);
  finish[1](200);
  await second;
  await assert.rejects(gateway.api("GET", "document/default/locks/report"), /not_found/);
  const [older, newer] = service.requests.map(({ headers }) => Number(headers["x-fencing-token"]));
  assert.ok(older < newer);
});

test("the idempotent handler forwards each key once", async (t) => {
  const service = await recordingService(t, () => 201);
  const url = await deploy("pay", recipe("Idempotent handler"), service.url);
  const pay = (key) => fetch(url, { method: "POST", body: "1", headers: { "idempotency-key": key } });
  await Promise.all(["a", "a", "a"].map(pay));
  const repeated = await pay("a");
  assert.deepEqual([repeated.status, await repeated.text()], [201, "response 1"]);
  assert.equal(await (await pay("b")).text(), "response 2");
});

/** Sends the body late, and stops at the first response, as curl does. Without a body, the upload never ends. */
async function upload(url, body) {
  const req = request(url, { method: "POST", agent: false, headers: { "content-length": body?.length ?? 1 } });
  req.on("error", () => {}).flushHeaders();
  if (body) setTimeout(() => req.end(body), 200);
  const [response] = await once(req, "response");
  req.destroy();
  return response.statusCode;
}

const acknowledging = (hook, work, response = "new Response(null, { status: 202 })") =>
  `import { sleep } from "dgate"; export function ${hook}(ctx) { ctx.waitUntil(${work}); return ${response}; }`;

test("an acknowledged upload reaches the background work", async (t) => {
  const service = await recordingService(t);
  const send = `fetch("${service.url}", ctx.request)`;
  for (const [hook, work] of [
    ["requestHandler", "ctx.next()"],
    ["requestHandler", "sleep(400).then(() => ctx.next())"],
    ["requestHandler", send],
    ["requestModifier", send],
  ]) {
    const url = await deploy("ack", acknowledging(hook, work), service.url);
    for (const size of [10, 2 << 20]) {
      const body = Buffer.alloc(size, "event");
      assert.equal(await upload(url, body), 202);
      assert.ok((await until(`${hook}: ${work}`, () => service.requests.pop())).body.equals(body));
    }
  }
});

test("an upload that fails beyond the buffering limit is not acknowledged", async (t) => {
  const service = await recordingService(t);
  const url = await deploy("cut", acknowledging("requestHandler", "sleep(300).then(() => ctx.next())"), service.url);
  await gateway.api("PATCH", "route/default/cut", { max_body: "140KiB" });
  // The body is chunked, so only the background call notices its size.
  const req = request(url, { method: "POST", agent: false });
  req.on("error", () => {}).flushHeaders();
  setTimeout(() => req.write(Buffer.alloc(150_000)), 100);
  const [response] = await once(req, "response");
  req.destroy();
  assert.equal(response.statusCode, 413);
});

test("rejections, streams and finished background work do not wait for the upload", async () => {
  for (const [work, response, status] of [
    ["ctx.request.text()", "new Response(null, { status: 401 })", 401],
    ["sleep(60_000)", "new Response(ctx.request.body)", 200],
    ["sleep(1).then(() => ctx.request)", "'done'", 200],
  ]) {
    assert.equal(await upload(await deploy("early", acknowledging("requestHandler", work, response))), status);
  }
});

test("a failed background call is logged", async (t) => {
  const service = await recordingService(t, () => 502);
  await fetch(await deploy("lost", acknowledging("requestHandler", "ctx.next()"), service.url));
  await logged("ctx.next failed in the background: status 502");
});

test("a background call that fails before a successful response is logged", async (t) => {
  const service = await recordingService(t, () => 507);
  const source = `export async function requestHandler(ctx) {
    const delivery = ctx.next();
    ctx.waitUntil(delivery);
    await delivery;
    return new Response(null, { status: 204 });
  }`;
  assert.equal((await fetch(await deploy("lost-early", source, service.url))).status, 204);
  await logged("ctx.next failed in the background: status 507");
});

test("a failed stream is logged as a stream", async () => {
  const source = `export const requestHandler = () => new Response(new ReadableStream({ start: (c) => c.error(new Error("torn")) }));`;
  await assert.rejects(fetch(await deploy("torn", source)).then((response) => response.json()));
  await logged("sending a stream: Error: torn");
});

test("a job calls a service through its current plugins, without an identity", async (t) => {
  const service = await recordingService(t);
  const source = `export default { async scheduled(event, env, ctx) {
    const response = await ctx.next("http://shop/a?b", { service: "shop", method: "PUT", body: "c", headers: { ...env } });
    if (!response.ok) throw new Error("status " + response.status);
  } }`;
  const setJob = (more = {}) => gateway.api("PUT", "module/default/job", { source, ...more });
  const setService = (more) => gateway.api("PUT", "service/default/shop", { urls: [service.url], ...more });
  const run = () => gateway.api("POST", "module/default/job/run");
  await setJob();
  await assert.rejects(run(), /service `shop`: it does not exist/);

  await gateway.api("PUT", "module/default/token", {
    source: `export function requestModifier(ctx) { ctx.request.headers.set("x-token", "t"); }`,
  });
  await setService({ plugins: ["module/token"] });
  await run();
  const [{ url, headers, body }] = service.requests;
  assert.deepEqual([url, `${body}`, headers["x-token"], headers["x-consumer-username"]], ["/a?b", "c", "t", undefined]);

  await setService({ require_auth: true });
  await assert.rejects(run(), /status 40[13]/);
  await setService({ require_auth: true, plugins: ["key-auth"] });
  await assert.rejects(run(), /status 401/);
  const apikey = "the-api-key-of-the-job";
  await setJob({ env: { apikey } });
  await gateway.api("PUT", "consumer/default/cron", { credentials: [{ key: apikey }] });
  await run();
  assert.equal(service.requests[1].headers["x-consumer-username"], "cron");
  await setJob({ private: true });
  await assert.rejects(run(), /private module/);
});

test("`overlap: skip` starts the next run only after the previous one", async (t) => {
  const finish = [];
  const service = await recordingService(t, () => new Promise((resolve) => finish.push(resolve)));
  const source = `export default { scheduled: (event, env, ctx) => ctx.next("http://slow/", { service: "slow" }) }`;
  await gateway.api("POST", "apply", {
    services: [{ name: "slow", urls: [service.url] }],
    modules: [{ name: "slow", source, schedule: ["* * * * * *"], overlap: "skip" }],
  });
  await until("the first run", () => finish[0]);
  await assert.rejects(gateway.api("POST", "module/default/slow/run"), /already running/);
  await sleep(2200);
  assert.equal(finish.length, 1);
  finish[0](200);
  await until("the second run", () => finish[1]);
});
