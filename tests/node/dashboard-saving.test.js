// A change in the dashboard does what its dialog says, and stays with the user who made it.

import assert from "node:assert/strict";
import { test } from "node:test";
import { SignJWT } from "jose";
import { chromium } from "playwright-core";
import { accessible, dashboard } from "./dashboard.js";
import { configured } from "./gateway.js";
import { browserOptions } from "./world.js";

const apply = (bundle) => (gateway) => gateway.api("POST", "apply", bundle);
const box = (page, name) => page.getByRole("textbox", { name, exact: true });
const press = (scope, name) => scope.getByRole("button", { name, exact: true }).click();
const see = (scope, text) => scope.getByText(text).first().waitFor();
const dialog = (page, name) => page.getByRole("dialog", { name });
const goTo = (page, hash) => page.evaluate((hash) => location.assign(hash), hash);

async function replace(input, old, text) {
  const value = await input.inputValue();
  assert.ok(value.includes(old), value);
  await input.fill(value.replace(old, text));
}

test("a different user at the login prompt gets neither the page, the drafts nor the pending save", async (t) => {
  const config = (...names) => ({
    admin: {
      auth: { type: "key", keys: ["ops", ...names].map((name) => ({ name, key: `key-of-${name}-1234567890` })) },
    },
  });
  const at = "#/resources/new?kind=service&view=yaml";
  const { gateway, page } = await dashboard(t, { config: config("ann", "bob"), at });
  gateway.key = "key-of-ops-1234567890";
  async function logIn(name) {
    await page.getByLabel("Key", { exact: true }).fill(`key-of-${name}-1234567890`);
    await press(page, "Log in");
  }
  async function assertStartsAfresh(name) {
    await logIn(name);
    await page.getByRole("heading", { level: 1, name: "Overview" }).waitFor();
    await see(page.locator("#session"), name);
    await goTo(page, at);
    assert.match(await box(page, "YAML").inputValue(), /my-service/);
  }
  await logIn("ann");
  await replace(box(page, "YAML"), "my-service", "draft-of-ann");
  await press(page, "Save…");
  await dialog(page, "Create").waitFor();
  await gateway.reload(config("bob"));
  await press(page, "Create");
  await see(page, "no longer valid");
  const backdrop = await dialog(page, "Log in").evaluate((box) => getComputedStyle(box, "::backdrop").backgroundColor);
  assert.match(backdrop, /^rgb\(/, "the backdrop is opaque");
  await assertStartsAfresh("bob");
  assert.deepEqual((await gateway.api("GET", "service")).items, []);

  // After a reload, only the tab's storage knows whose drafts it has.
  await replace(box(page, "YAML"), "my-service", "draft-of-bob");
  await gateway.reload(config("ann"));
  await page.reload();
  await assertStartsAfresh("ann");
});

const NEW_SERVICE = "#/resources/new?kind=service&view=yaml";
const jwtConfig = (secret) => ({ admin: { auth: { type: "jwt", algorithm: "HS256", secret: secret.repeat(32) } } });
const sign = (secret, claims) =>
  new SignJWT(claims)
    .setProtectedHeader({ alg: "HS256" })
    .setExpirationTime("1h")
    .sign(Buffer.from(secret.repeat(32)));

async function logInWithToken(page, secret, claims) {
  await page.getByLabel("Token", { exact: true }).fill(await sign(secret, claims));
  await press(page, "Log in");
}

async function assertNoDraft(page) {
  await page.getByRole("heading", { level: 1, name: "Overview" }).waitFor();
  await goTo(page, NEW_SERVICE);
  assert.match(await box(page, "YAML").inputValue(), /my-service/);
}

test("a token without a subject does not inherit the drafts of another", async (t) => {
  const { gateway, page } = await dashboard(t, { config: jwtConfig("1"), at: NEW_SERVICE });
  await logInWithToken(page, "1", {});
  await replace(box(page, "YAML"), "my-service", "draft");
  await gateway.reload(jwtConfig("2"));
  await page.reload();
  await see(page, "a new login discards unsaved edits");
  await logInWithToken(page, "2", {});
  await assertNoDraft(page);
});

test("a user whom a proxy has logged in does not inherit the drafts of another", async (t) => {
  const headers = async (sub) => ({ authorization: `Bearer ${await sign("1", { sub })}` });
  const options = { config: jwtConfig("1"), at: NEW_SERVICE, extraHTTPHeaders: await headers("ann") };
  const { page } = await dashboard(t, options);
  await replace(box(page, "YAML"), "my-service", "draft-of-ann");
  await page.context().setExtraHTTPHeaders(await headers("bob"));
  await page.evaluate(() => location.reload());
  await see(page.locator("#session"), "bob");
  await assertNoDraft(page);
});

test("a logout locks the user's other tabs, and Back does not restore a page", async (t) => {
  const gateway = await configured(jwtConfig("1"));
  const browser = await chromium.launch({ ...browserOptions(), ignoreDefaultArgs: ["--disable-back-forward-cache"] });
  t.after(() => Promise.all([browser.close(), gateway.close()]));
  const context = await browser.newContext();
  const [page, other] = [await context.newPage(), await context.newPage()];
  for (const tab of [other, page]) {
    await tab.goto(`${gateway.admin}/${NEW_SERVICE}`);
    await logInWithToken(tab, "1", { sub: "ann" });
    await box(tab, "YAML").waitFor();
  }
  await replace(box(other, "YAML"), "my-service", "draft-of-ann");
  // A different query loads a second document, so the first one enters the back/forward cache.
  await page.goto(`${gateway.admin}/?again`);
  await press(page, "Log out");
  await dialog(page, "Log in").waitFor();
  await page.evaluate(() => setTimeout(() => history.back()));
  await page.waitForFunction(() => !location.search && document.querySelector("dialog.hides-page"));
  assert.doesNotMatch(await page.locator("body").innerText(), /ann\b|New service/);

  await logInWithToken(other, "1", { sub: "ann" });
  await dialog(other, "Log in").waitFor({ state: "detached" });
  assert.match(await box(other, "YAML").inputValue(), /draft-of-ann/);
});

test("a merge keeps each value in its own field", async (t) => {
  const plugins = (config) => [
    { name: "ip-restriction", config: { allow: ["10.0.0.0/8"], ...config } },
    { name: "mock" },
  ];
  const route = { name: "shop", paths: ["/**"], plugins: plugins({ deny: ["10.0.0.9"] }) };
  const source = "export const requestHandler = () => 1;\n\n// end\n";
  const prepare = apply({ routes: [route], modules: [{ name: "one", source, tags: ["a"] }] });
  const { gateway, page } = await dashboard(t, { prepare, at: "#/resources/route/default/shop?edit=1&view=yaml" });
  async function mergeAndSave(outcome) {
    await press(page, "Save…");
    await see(dialog(page, "Somebody has changed"), outcome);
    await accessible(page);
    await press(page, "Merge and review");
    await press(page, "Save");
    await dialog(page, "Save").waitFor({ state: "detached" });
  }
  await replace(box(page, "YAML"), '- "10.0.0.9"', '- "10.0.0.9"\n        - "10.0.0.10"');
  await gateway.api("PATCH", "route/default/shop", { plugins: plugins({}), methods: ["GET"] });
  await mergeAndSave("plugins[ip-restriction].config.deny");
  const stored = await gateway.api("GET", "route/default/shop");
  assert.deepEqual([stored.plugins, stored.methods], [plugins({ deny: ["10.0.0.9", "10.0.0.10"] }), ["GET"]]);

  await goTo(page, "#/modules/default/one");
  await replace(box(page, "Source"), "1", "2");
  await box(page, "Settings").fill("");
  await gateway.api("PATCH", "module/default/one", { source: source.replace("end", "END"), limits: { cpu: "1s" } });
  await mergeAndSave("do not overlap");
  const module = await gateway.api("GET", "module/default/one");
  assert.equal(module.source, "export const requestHandler = () => 2;\n\n// END\n");
  assert.deepEqual([module.tags, module.limits], [undefined, { cpu: "1s" }]);
});

test("Cancel, Esc and Back wait for a running change, and revisions name what it did", async (t) => {
  const { gateway, page } = await dashboard(t, { prepare: apply({ consumers: [{ name: "ann" }] }), at: "#/consumers" });
  await page.getByRole("link", { name: "ann" }).click();
  await press(page, "Generate a key…");
  const held = Promise.withResolvers();
  await page.route("**/credential", held.resolve, { times: 1 });
  await press(page, "Generate");
  const request = await held.promise;
  assert.ok(await page.getByRole("button", { name: "Cancel" }).isDisabled());
  for (let count = 0; count < 3; count++) await page.keyboard.press("Escape");
  await page.evaluate(() => {
    history.back();
    return new Promise((resolve) => addEventListener("hashchange", () => resolve(), { once: true }));
  });
  await see(dialog(page, "Generate a key"), "Waiting for the gateway");
  assert.match(page.url(), /consumer\/default\/ann$/);
  await request.continue();
  await see(page.getByRole("group", { name: "New key" }), /^[0-9a-f]{64}$/);
  await press(page, "Done");

  const [{ id }] = (await gateway.api("GET", "consumer/default/ann/credential")).items;
  await press(page, `Revoke key ${id}`);
  await press(page, "Revoke");
  await see(page, "There are none yet");
  await press(page, "Disable…");
  await press(page, "Disable");
  await press(page, "Enable…");
  await press(page, "Enable");
  await see(page, "Enabled default/ann");
  await goTo(page, "#/revisions");
  for (const text of [`add API key ${id}`, `revoke API key ${id}`, "disable consumer", "enable consumer"]) {
    await see(page.getByRole("table"), text);
  }
});

test("each collection has its own new document, and deleting a namespace names what is lost", async (t) => {
  const prepare = apply({
    namespaces: [{ name: "shop" }],
    secrets: [{ namespace: "shop", name: "stripe", data: "a value of the test" }],
    collections: ["carts", "orders"].map((name) => ({ namespace: "shop", name })),
  });
  const { page } = await dashboard(t, { prepare });
  async function newDocument(collection) {
    await goTo(page, `#/resources/collection/shop/${collection}`);
    await page.getByRole("link", { name: "New document" }).click();
    return box(page, "YAML").inputValue();
  }
  await newDocument("carts");
  await replace(box(page, "YAML"), "my-id", "first-cart");
  assert.match(await newDocument("orders"), /id: my-id\ncollection: orders/);
  assert.match(await newDocument("carts"), /id: first-cart\ncollection: carts/);

  await goTo(page, "#/resources/namespace/-/shop");
  await press(page, "Delete…");
  const text = await dialog(page, "Delete namespace").innerText();
  assert.match(text, /secrets \(shop\/stripe\) are deleted permanently/);
  assert.doesNotMatch(text, /can restore/);
});

test("a form's errors describe the expected value", async (t) => {
  const { page } = await dashboard(t, { at: "#/resources/new?kind=service" });
  for (const [fields, message] of [
    ["health_check: { active: { path: health } }", "Expected a path without spaces"],
    ["plugins: [{ name: dgate/http-log, config: { url: 'ftp://a.test' } }]", "Expected an http:// or https:// URL"],
    ["plugins: [{ name: dgate/country-restriction, config: {} }]", "Missing field allow or deny"],
  ]) {
    await press(page, "YAML");
    await box(page, "YAML").fill(`name: web\nurls: [http://web.invalid]\n${fields}\n`);
    await press(page, "Form");
    await see(page.locator(".form"), message);
  }
});
