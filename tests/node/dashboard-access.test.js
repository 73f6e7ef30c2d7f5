// The dashboard shows who gets in, and warns before a change lets strangers in.

import assert from "node:assert/strict";
import { test } from "node:test";
import { accessible, dashboard } from "./dashboard.js";

const APP = { name: "app", urls: ["http://127.0.0.1:9"] };
const SITE = { name: "site", paths: ["/**"], service: "app" };
const ADMIN = { name: "admin", paths: ["/admin/**"], service: "app", plugins: ["key-auth"] };
/** The paths below it are open beside the site. */
const API = { name: "api", paths: ["/api"], service: "app", plugins: ["key-auth"] };

const apply = (routes) => (gateway) => gateway.api("POST", "apply", { services: [APP], routes });
/** New input cannot create a bypass, but a backup can contain one. */
const restore = (routes) => (gateway) => gateway.api("POST", "apply?restore=true", { services: [APP], routes });
const press = (scope, name) => scope.getByRole("button", { name, exact: true }).click();
const visit = (page, view) => page.evaluate((view) => location.assign(view), view);
const see = (scope, text) => scope.getByText(text).first().waitFor();
const row = (page, name) => page.getByRole("row").filter({ has: page.getByRole("link", { name, exact: true }) });

test("the list has the access of routes and streams, also on a phone", async (t) => {
  async function prepare(gateway) {
    await restore([SITE, API])(gateway);
    const services = [{ name: "pg", urls: ["tcp://127.0.0.1:10"] }];
    const streams = [{ name: "db", ports: [5432], service: "pg", clients: ["10.0.0.0/8"] }];
    await gateway.api("POST", "apply", { services, streams });
  }
  const viewport = { width: 360, height: 700 };
  const { page } = await dashboard(t, { prepare, viewport, at: "#/resources" });
  for (const [name, text] of [
    ["api", "authenticated"],
    ["db", "IP allowlist"],
    ["site", "public"],
    ["site", "bypasses api"],
  ]) {
    const { x, width } = await row(page, name).getByText(text).boundingBox();
    assert.ok(x + width <= viewport.width, `${name}: ${text}`);
  }
  await accessible(page);
  await page.getByRole("button", { name: /^services/ }).click();
  await page.getByRole("columnheader", { name: "Access" }).waitFor({ state: "detached" });
});

test("the overview and both routes show a side door, and an explanation shows the access", async (t) => {
  const { page } = await dashboard(t, { prepare: restore([SITE, API]) });
  await see(page, "1 authentication bypass found");
  await page.getByRole("link", { name: "Show the routes" }).click();
  await page.getByRole("link", { name: "api", exact: true }).click();
  await see(page.getByRole("list", { name: "Checks" }), "key-auth");
  await page.getByRole("link", { name: "route default/site" }).click();
  await see(page, "Bypasses api");
  await see(page, "opens:api");
  await accessible(page);
  await visit(page, "#/explain?url=http://localhost/api");
  await see(page, "Clients need a credential.");
});

test("the editor warns while a person types, and before it saves", async (t) => {
  const { page } = await dashboard(t, { prepare: apply([ADMIN]), at: "#/resources/route/default/admin?edit=1" });
  await press(page, "YAML");
  await page.getByRole("textbox", { name: "YAML" }).fill("name: admin\npaths: [/admin/**]\nservice: app\n");
  await see(page, "Allows unauthenticated access");
  await see(page.getByRole("listitem"), "opens:admin");
  await press(page, "Save…");
  await see(page.getByRole("dialog"), "opens:admin");
  await press(page.getByRole("dialog"), "Save");
  await see(page, "No credential, certificate");
  assert.equal(await page.getByRole("alert").count(), 0);
});

test("a save is rejected for a bypass that its preview could not know", async (t) => {
  const { gateway, page } = await dashboard(t, { prepare: apply([]), at: "#/resources/new?kind=route" });
  await press(page, "Save…");
  await page.getByRole("dialog").waitFor();
  await apply([API])(gateway);
  await press(page.getByRole("dialog"), "Create");
  await see(page, "opens:api");
});

test("a deletion warns, also for a route of the configuration file", async (t) => {
  const config = { resources: { services: [APP], routes: [SITE, ADMIN] } };
  const { page } = await dashboard(t, { config, at: "#/resources/route/default/admin" });
  await press(page, "Delete…");
  await see(page.getByRole("dialog"), "The configuration file declares");
  await see(page.getByRole("dialog"), "opens:admin");
});

test("an undo warns", async (t) => {
  const { gateway, page } = await dashboard(t, { prepare: apply([SITE]) });
  const { revision } = await apply([ADMIN])(gateway);
  await visit(page, `#/revisions/${revision}`);
  await press(page, `Undo ${revision}`);
  await see(page.getByRole("dialog"), "opens:admin");
});

test("a new application is rejected if its host outranks a protected route", async (t) => {
  const { page } = await dashboard(t, { prepare: apply([ADMIN]), at: "#/resources/application" });
  await page.getByLabel("Host", { exact: true }).fill("wiki.test");
  await page.getByLabel("Upstream", { exact: true }).fill(APP.urls[0]);
  await press(page, "Review…");
  await see(page, "opens:admin");
});
