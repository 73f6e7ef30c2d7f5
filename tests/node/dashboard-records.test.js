// The dashboard's statistics and links come from what the gateway has recorded.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import * as http from "node:http";
import * as https from "node:https";
import { test } from "node:test";
import { until } from "./cluster.js";
import { accessible, assertNoMarkup, dashboard, MARKUP } from "./dashboard.js";
import { binary, listen } from "./world.js";

const press = (scope, name) => scope.getByRole("button", { name, exact: true }).click();
const follow = (scope, name) => scope.getByRole("link", { name, exact: true }).first().click();
const shows = (scope, text) => scope.getByText(text).first().waitFor();
const rows = (page, table) => page.getByRole("table", { name: table }).locator("tbody tr");
const proxyTo = ({ url }) => ({
  services: [{ name: "api", urls: [url] }],
  routes: [{ name: "api", paths: ["/**"], service: "api" }],
});

/** Sends a request with any `Host`, and waits until its response ends or breaks off. */
async function send(url, headers = {}, options = {}) {
  const [response] = await once((url.startsWith("https") ? https : http).get(url, { headers, ...options }), "response");
  await response.toArray().catch(() => {});
  return response.statusCode;
}

async function upstream(t, handler) {
  const server = await listen(handler);
  t.after(server.close);
  return server;
}

async function assertFitsPhone(page) {
  await page.setViewportSize({ width: 390, height: 800 });
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 390);
  await accessible(page);
  await assertNoMarkup(page);
  await page.setViewportSize({ width: 1280, height: 800 });
}

test("a log line opens its own request, which is explained with its own scheme", async (t) => {
  const command = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout - -subj /CN=shop.test";
  const args = [...command.split(" "), "-addext", "subjectAltName=DNS:shop.test"];
  const pem = execFileSync("openssl", args, { encoding: "utf8", stdio: "pipe" });
  const server = await upstream(t, (request, response) =>
    request.url === "/bad" ? request.destroy() : response.end(),
  );
  const domains = [{ name: "shop", patterns: ["shop.test"], cert: pem, key: pem }];
  const config = { proxy: { tls: { listen: "127.0.0.1:0" } }, resources: { ...proxyTo(server), domains } };
  async function prepare(gateway) {
    const { listeners } = await gateway.api("GET", "status");
    const origin = `https://${listeners.find(({ tls }) => tls).address}`;
    // The second pair also shares its trace.
    const traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    for (const ids of [{ "x-request-id": "one" }, { "x-request-id": "two", traceparent }]) {
      assert.equal(await send(`${origin}/bad`, { host: "shop.test", ...ids }, { ca: pem }), 502);
      assert.equal(await send(`${origin}/good`, { host: "shop.test", ...ids }, { ca: pem }), 200);
    }
  }
  const { page } = await dashboard(t, { config, prepare, at: "#/logs" });
  const title = (name) => page.getByRole("heading", { level: 1, name }).waitFor();
  for (const index of [0, 1]) {
    await page.getByRole("link", { name: "GET shop.test/good" }).nth(index).click();
    await title("200 GET /good");
    assert.equal(await page.getByText("request failed").count(), 0);
    await page.goBack();
    await page.getByRole("link", { name: "request failed" }).nth(index).click();
    await title("502 GET /bad");
    await page.goBack();
  }
  await page.getByRole("link", { name: "GET shop.test/bad" }).last().click();
  await title("502 GET /bad");
  await shows(page, "request failed");
  await shows(page, "1 other request");
  await assertFitsPhone(page);

  await follow(page, "Explain this request");
  await shows(page, `${server.url}/bad`);
  assert.equal(await page.getByLabel("URL").inputValue(), "https://shop.test/bad");
});

test("a team sees why its responses break off, its upstream errors and the failed requests", async (t) => {
  const server = await upstream(t, (request, response) => {
    if (request.url === "/whole") return response.end();
    response.writeHead(200, { "content-length": 100 });
    response.write("half", () => request.socket.end());
  });
  const keys = [{ name: "ann", key: "key-of-ann-1234567890", namespaces: ["shop"] }];
  const resources = { namespaces: [], domains: [], services: [], routes: [] };
  for (const namespace of ["shop", "blog"]) {
    resources.namespaces.push({ name: namespace });
    resources.domains.push({ namespace, name: "api", patterns: [`${namespace}.test`] });
    for (const [kind, [resource]] of Object.entries(proxyTo(server))) resources[kind].push({ namespace, ...resource });
  }
  async function prepare({ proxy }) {
    await send(`${proxy}/half`, { host: "blog.test" });
    for (const path of ["half", "half", "whole", "half", "half", "half"])
      await send(`${proxy}/${path}`, { host: "shop.test" });
  }
  const { page } = await dashboard(t, { config: { admin: { auth: { type: "key", keys } }, resources }, prepare });
  await page.getByLabel("Key").fill(keys[0].key);
  await press(page, "Log in");
  await shows(page, /5 of 6 requests .* cause: The upstream closed the connection/);
  await shows(rows(page, "Failing routes"), "upstream_reset");
  assert.match(await page.locator(".tiles").innerText(), /Upstream errors\s+5\b/);
  await page.getByRole("region", { name: "Upstream errors per second" }).locator('path.bars[d^="M"]').waitFor();
  await assertFitsPhone(page);

  await follow(page, "Show the failed requests");
  await shows(page, "/half");
  assert.equal(await rows(page, "Log lines").count(), 5);
  assert.equal(await rows(page, "Log lines").locator(".badge.bad").count(), 5);
});

test("the log page and `dgate logs` filter and group by host and by a module's field", async (t) => {
  const source = `export function requestHandler(ctx) {
    const tenant = ctx.request.headers.get("x-tenant");
    if (tenant) Object.assign(ctx.log, { tenant, seats: tenant.length });
    return new Response("", { status: tenant === "acme" ? 503 : 200 });
  }`;
  const resources = { modules: [{ name: "m", source }], routes: [{ name: "r", paths: ["/**"], modules: ["m"] }] };
  async function prepare({ proxy }) {
    for (const host of ["a.test", "A.test:8443", "b.test"]) await send(`${proxy}/acme`, { host, "x-tenant": "acme" });
    await send(`${proxy}/markup`, { host: "a.test", "x-tenant": MARKUP });
    await send(`${proxy}/nobody`, { host: "c.test" });
  }
  const { gateway, page } = await dashboard(t, { config: { resources }, prepare, at: "#/logs" });
  await page.getByLabel("Group by").fill("tenant");
  await shows(page, "Counted 5 logged requests");
  assert.match(await rows(page, "Requests by tenant").first().innerText(), /acme\s+3\s+60%\s+0\s+3/);
  await assertFitsPhone(page);
  await follow(page, "acme");
  await shows(page, "/acme");
  assert.equal(await rows(page, "Log lines").count(), 3);
  await page.getByLabel("Group by").fill("host");
  await shows(page, "Counted 3 logged requests");
  await follow(page, "a.test");
  await shows(page, "/acme");
  assert.equal(await rows(page, "Log lines").count(), 2);
  await page.getByLabel("Field").fill("tenant");
  await shows(page.getByRole("alert"), "expected NAME=VALUE");

  const logs = (args) => execFileSync(binary, ["logs", "--admin", gateway.admin, "-o", "json", ...args.split(" ")]);
  const top = (args) => JSON.parse(logs(`--top ${args}`)).items.map(({ value, requests }) => `${value} ${requests}`);
  assert.deepEqual(top("host"), ["a.test 3", "b.test 1", "c.test 1"]);
  assert.deepEqual(top("tenant --host B.test"), ["acme 1"]);
  assert.deepEqual(top("seats --failed"), ["4 3"]);
  assert.deepEqual(top("path --field seats=4"), ["/acme 3"]);
  assert.deepEqual(top("scheme --field status=200"), ["http 2"]);
});

test("an exception of a version deployed while the page is open is marked in that version's source", async (t) => {
  const source = `export function requestHandler() {\n  throw new Error("declined");\n}\n`;
  const bundle = { modules: [{ name: "m", source }], routes: [{ name: "r", paths: ["/"], modules: ["m"] }] };
  const prepare = (gateway) => gateway.api("POST", "apply", bundle);
  const { gateway, page } = await dashboard(t, { prepare, at: "#/modules/default/m" });
  const editor = page.getByRole("textbox", { name: "Source" });
  await editor.waitFor();
  const newer = `// Version 2\n${source}`;
  await gateway.api("POST", "apply", { modules: [{ name: "m", source: newer }] });
  await send(gateway.proxy);
  await page.getByRole("list", { name: "Latest exceptions" }).getByRole("link", { name: "m.ts:3" }).click();
  await shows(page.locator(".bands [data-line='3']"), "declined");
  assert.equal(await editor.inputValue(), newer);
});

test("a rollout from one client that fails half of its calls shows the evidence, also after a reload", async (t) => {
  const module = (body) => ({ name: "m", source: `export function requestHandler(ctx) { ${body} return "ok"; }` });
  const bundle = { modules: [module("")], routes: [{ name: "r", paths: ["/**"], modules: ["m"] }] };
  const prepare = (gateway) => gateway.api("POST", "apply", bundle);
  const { gateway, page } = await dashboard(t, { prepare, at: "#/modules/default/m" });
  const candidate = module(`if (ctx.url.pathname === "/odd") throw new Error("odd");`);
  await page.getByRole("textbox", { name: "Source" }).fill(candidate.source);
  await press(page, "Roll out…");
  await page.getByLabel("Steps").fill("50%");
  await page.getByLabel("Requests per step").fill("20");
  await page.getByLabel("Sticky").fill("none");
  await assertFitsPhone(page);
  await press(page, "Start rollout");
  await page.waitForURL(/#\/rollouts\/1$/);
  await until("the rollback", async () => {
    await Promise.all(Array.from({ length: 40 }, (_, n) => send(`${gateway.proxy}/${n % 2 ? "odd" : "even"}`)));
    return (await gateway.api("GET", "rollout/1")).status === "rolled_back";
  });

  await page.reload();
  await shows(page, "throw new Error");
  await shows(page.getByRole("status"), /^error_ratio: /);
  const evidence = rows(page, "Changed resources");
  assert.match(await evidence.innerText(), /module m\s+degraded\s+.*requestHandler/s);
  assert.equal(await evidence.locator(".badge.good").count(), 0);
  await assertFitsPhone(page);
});
