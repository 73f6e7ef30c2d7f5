// What an operator does in the dashboard during an incident: trace requests and drain an endpoint.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { accessible, assertNoMarkup, dashboard, MARKUP } from "./dashboard.js";
import { listen } from "./world.js";

const KEY = "key-of-ann-0123456789";
const TENANT = `export function requestModifier(ctx) {
  console.log("tenant found");
  ctx.request.headers.set("x-tenant", ${JSON.stringify(MARKUP)});
}`;

const press = (scope, name) => scope.getByRole("button", { name, exact: true }).click();
const follow = (scope, name) => scope.getByRole("link", { name, exact: true }).first().click();
const shows = (scope, text) => scope.getByText(text).first().waitFor();
const row = (page, table, hasText) => page.getByRole("table", { name: table }).getByRole("row").filter({ hasText });

test("a route, a log line and a consumer each start a trace of their requests", async (t) => {
  const upstream = await listen((request, response) =>
    request.url === "/broken" ? request.destroy() : response.end(),
  );
  t.after(upstream.close);
  const resources = {
    consumers: [{ name: "ann", credentials: [{ key: KEY }] }],
    modules: [{ name: "tenant", source: TENANT }],
    services: [{ name: "orders", urls: [upstream.url], plugins: ["key-auth"] }],
    routes: [
      { name: "shop", paths: ["/**"], service: "orders", plugins: ["module/tenant"] },
      { name: "other", paths: ["/other"], plugins: ["mock"] },
    ],
  };
  const { gateway, page } = await dashboard(t, { config: { resources }, at: "#/resources/route/default/shop" });
  const main = page.getByRole("main");
  const send = async (path) => (await fetch(gateway.proxy + path, { headers: { apikey: KEY } })).text();
  const chain = await page.getByRole("list", { name: "Plugin chain" }).innerText();
  assert.match(chain, /key-auth\s+service.*module\/tenant\s+route.*Service\s+orders/s);

  await follow(main, "Trace");
  await shows(page, "Waiting for 5 requests");
  for (const path of ["/other", "/orders/7", "/broken"]) await send(path);
  await shows(page, "/broken");
  assert.match(await row(page, "Steps", "key-auth").first().innerText(), /− apikey/);
  assert.match(await row(page, "Steps", "module/tenant").innerText(), /\+ x-tenant: .*onerror.*tenant found/s);
  await shows(row(page, "Steps", "attempt 1"), `${upstream.url}/orders/7`);
  assert.ok(!(await page.content()).includes(KEY));
  await page.getByLabel("Path prefix").press("Enter");
  await shows(page, "Waiting for 3 requests");
  await press(page, "Stop");
  await shows(page, "Traced 2 requests");
  await assertNoMarkup(page);
  await page.setViewportSize({ width: 360, height: 700 });
  assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= 360));
  await accessible(page);

  await page.setViewportSize({ width: 1280, height: 800 });
  await follow(main, "shop");
  await shows(page, "50%");
  await follow(row(page, "Latest requests", "/broken"), "Trace");
  await shows(page, "Waiting for 5 requests");
  for (const path of ["/orders/8", "/broken"]) await send(path);
  await shows(row(page, "Steps", "attempt 1"), "(response phase)");
  assert.equal(await page.getByText("/orders/8").count(), 0);

  await follow(page, "Consumers");
  await follow(main, "ann");
  await follow(main, "Trace");
  await shows(page, "Waiting for 5 requests");
  assert.equal(await page.getByLabel("Consumer").inputValue(), "ann");
  for (let sent = 0; sent < 5; sent++) await send("/orders/9");
  await shows(page, "Traced 5 requests");

  await page.getByLabel("Client IP").fill("nowhere");
  await press(page, "Start trace");
  await shows(page.getByRole("alert"), "nowhere");
  await page.getByLabel("Client IP").clear();
  await page.getByLabel("Client IP").press("Enter");
  await shows(page, "Waiting for 5 requests");
  await page.getByLabel("Requests").selectOption("20");
  await page.getByLabel("Client IP").press("Enter");
  await shows(page, "Waiting for 20 requests");
  await gateway.stop();
  await shows(page.getByRole("alert"), "which ended the trace");
});

test("draining waits for requests in flight, and never overwrites a concurrent change", async (t) => {
  const slow = await listen();
  const standby = await listen((_, response) => response.end("standby"));
  for (const server of [slow, standby]) t.after(server.close);
  const urls = [
    { url: `${slow.url}/`, weight: 3 },
    { url: standby.url, backup: true },
  ];
  const bundle = { services: [{ name: "api", urls }], routes: [{ name: "all", paths: ["/**"], service: "api" }] };
  const { gateway, page } = await dashboard(t, { prepare: (gateway) => gateway.api("POST", "apply", bundle) });
  const send = async () => (await fetch(gateway.proxy)).text();
  const dialog = page.getByRole("dialog");
  const slowRow = row(page, "Endpoints", slow.url);
  const pending = send();
  const [, held] = await once(slow.server, "request");
  held.write("fini");
  await row(page, "Requests in flight", slow.url).waitFor();

  await follow(page, "Services");
  await follow(page, "api");
  await press(slowRow, "Drain…");
  await press(dialog, "Drain");
  await shows(slowRow, "draining");
  await shows(slowRow, "on route all");
  assert.equal(await send(), "standby");
  held.end("shed");
  assert.equal(await pending, "finished");
  await page.reload();
  await shows(slowRow, "drained");

  await press(row(page, "Endpoints", standby.url), "Drain…");
  await page.getByRole("alert").waitFor();
  assert.equal(await dialog.count(), 0);

  await press(slowRow, "Restore…");
  await dialog.waitFor();
  await gateway.api("PATCH", "service/default/api", { tags: ["changed"] });
  await press(dialog, "Restore");
  await dialog.getByRole("alert").waitFor();
  await press(dialog, "Cancel");

  await press(slowRow, "Restore…");
  assert.equal(await dialog.getByLabel("Weight").inputValue(), "3");
  await press(dialog, "Restore");
  await slowRow.getByText("Drain…").waitFor();
  const service = await gateway.api("GET", "service/default/api");
  const settings = service.urls.map(({ weight = 1, backup = false }) => ({ weight, backup }));
  assert.deepEqual(settings, [
    { weight: 3, backup: false },
    { weight: 1, backup: true },
  ]);
});

test("draining the only endpoint that responds needs a second look", async (t) => {
  const working = await listen((_, response) => response.end());
  const broken = await listen((request) => request.destroy());
  for (const server of [working, broken]) t.after(server.close);
  async function prepare(gateway) {
    const services = [{ name: "api", urls: [working.url, broken.url] }];
    await gateway.api("POST", "apply", { services, routes: [{ name: "all", paths: ["/**"], service: "api" }] });
    for (let sent = 0; sent < 8; sent++) await (await fetch(gateway.proxy)).text();
  }
  const { page } = await dashboard(t, { prepare, at: "#/resources/service/default/api" });
  const dialog = page.getByRole("dialog");
  await press(row(page, "Endpoints", working.url), "Drain…");
  await shows(dialog.getByRole("alert"), broken.url);
  await press(dialog, "Drain anyway");
  await shows(row(page, "Endpoints", working.url), "drained");
  await follow(page, "Services");
  await shows(row(page, "Services", "api"), "1 of 2 drained");
});

test("the overview lists every failing route, and a held rollout points to its button", async (t) => {
  const plugins = [{ name: "mock", config: { status: 500 } }];
  const routes = Array.from({ length: 12 }, (_, n) => ({ name: `r${n}`, paths: [`/${n}`], plugins }));
  async function prepare(gateway) {
    await gateway.api("POST", "apply", { routes });
    for (const { paths } of routes) await (await fetch(gateway.proxy + paths[0])).text();
    const changes = { routes: [{ name: "new", paths: ["/new"], plugins: ["mock"] }] };
    await gateway.api("POST", "rollout", { steps: ["hold", "10%"], changes });
  }
  const { page } = await dashboard(t, { prepare });
  await press(page, "Show 2 more");
  assert.equal(await row(page, "Failing routes", "default/r").count(), 12);
  await follow(page, "Rollout 1");
  await shows(page, "waits for a click on Next step");
});

test("a read-only dashboard shows conditions, but can neither trace nor drain", async (t) => {
  const broken = await listen((request) => request.destroy());
  t.after(broken.close);
  const auth = { name: "forward-auth", config: { address: broken.url, fail_open: true } };
  const resources = {
    services: [{ name: "api", urls: [broken.url] }],
    routes: [{ name: "all", paths: ["/**"], plugins: [auth, "mock"] }],
  };
  const config = { admin: { watch_only: true }, resources };
  const { page } = await dashboard(t, { config, prepare: (gateway) => fetch(gateway.proxy) });
  await shows(page.getByRole("region", { name: "Health" }), "forward-auth");
  await follow(page, "Services");
  await follow(page, "api");
  await row(page, "Endpoints", broken.url).waitFor();
  assert.doesNotMatch(await page.getByRole("main").innerText(), /Drain|Trace/);
  await follow(page, "Trace");
  await shows(page, "Tracing requires write access");
});
