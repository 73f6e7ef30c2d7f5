// People create, edit, try and roll out resources and modules in the dashboard.

import assert from "node:assert/strict";
import { test } from "node:test";
import { accessible, assertNoMarkup, dashboard, MARKUP } from "./dashboard.js";
import * as world from "./world.js";

const SERVICE = { name: "users", urls: ["http://users.invalid"] };
const ROUTE = { name: "users", paths: ["/users/{id}"], service: "users" };
const GREET = 'export function requestHandler(ctx) {\n  return "hello " + ctx.params.name;\n}\n';

const apply = (bundle) => (gateway) => gateway.api("POST", "apply", bundle);
const box = (page, name) => page.getByRole("textbox", { name, exact: true });
const press = (scope, name) => scope.getByRole("button", { name, exact: true }).click();
const see = (scope, text) => scope.getByText(text).first().waitFor();
const dialog = (page, name) => page.getByRole("dialog", { name });

/** Opens the YAML view of a resource that has a form. */
async function yaml(page) {
  await press(page, "YAML");
  return box(page, "YAML");
}

async function replace(input, old, text) {
  const value = await input.inputValue();
  assert.ok(value.includes(old), value);
  await input.fill(value.replace(old, () => text));
}

/** Confirms the review, and waits for the view after it. */
async function confirm(page, name = "Save") {
  const review = dialog(page, new RegExp(`^${name} `));
  await press(review, name);
  await review.waitFor({ state: "detached" });
  await page.getByText("Unsaved", { exact: true }).waitFor({ state: "detached" });
}

test("adds a service and a route to an empty gateway, and deletes them", async (t) => {
  const upstream = await world.listen((_, response) => response.end("from the service"));
  t.after(upstream.close);
  const { gateway, page } = await dashboard(t, { at: "#/resources?kind=service" });
  await page.getByRole("link", { name: "New service" }).click();
  await (await yaml(page)).fill(`name: web\nurls: [${upstream.url}]\n`);
  await press(page, "Save…");
  await box(page, "Message").fill("für die Kasse, 100 %");
  await accessible(page);
  await confirm(page, "Create");
  assert.equal((await gateway.api("GET", "revision")).items[0].message, "für die Kasse, 100 %");

  await page.evaluate(() => location.assign("#/resources/new?kind=route"));
  await page.getByRole("heading", { name: "New route" }).waitFor();
  await replace(await yaml(page), "service: web", "service: wbe");
  await see(page.getByRole("listitem").filter({ hasText: "Line 5" }), "does not exist");
  await accessible(page);
  await replace(box(page, "YAML"), "wbe", "web");
  await page.keyboard.press("Control+s");
  await confirm(page, "Create");
  assert.equal(await (await fetch(gateway.proxy)).text(), "from the service");

  await page.getByRole("group", { name: "YAML" }).getByRole("link", { name: "web" }).click();
  await page.getByRole("heading", { name: "service default/web" }).waitFor();
  await press(page, "Delete…");
  await press(page, "Delete");
  await see(dialog(page, "Delete"), "still used by");
  await press(page, "Cancel");
  await page.getByRole("list", { name: "Used by" }).getByRole("link", { name: "my-route" }).click();
  await page.getByRole("heading", { name: "route default/my-route" }).waitFor();
  await press(page, "Delete…");
  await press(page, "Delete");
  await page.getByRole("heading", { name: "Routes" }).waitFor();
  assert.deepEqual((await gateway.api("GET", "route")).items, []);
});

test("breaks a module, tries it, saves it and rolls it out", async (t) => {
  const route = { name: "greet", paths: ["/greet/{name}"], modules: ["greet"] };
  const module = { name: "greet", source: GREET.replaceAll("\n", "\r\n"), limits: { cpu: "1s" } };
  const prepare = apply({ modules: [module], routes: [route] });
  const { gateway, page } = await dashboard(t, { prepare, at: "#/modules/default/greet" });
  const source = box(page, "Source");
  const live = async () => (await fetch(`${gateway.proxy}/greet/you`)).text();
  await replace(source, '"hello " +', '"hello " + ;');
  await page.locator('.bands [data-line="2"]').waitFor();
  await press(page, "Line 2");
  assert.ok(await source.evaluate((input) => input.value.slice(input.selectionStart).startsWith(";")));

  await source.fill(GREET.replace("  return", '  console.log("seen");\n  ctx.none.field;\n  return'));
  await page.keyboard.press("Control+Enter");
  await see(page.locator('.bands [data-line="3"]'), "TypeError");
  await see(page.getByRole("list", { name: "Log" }), "seen");
  await accessible(page);

  await source.fill(GREET.replace("hello", "good day"));
  await press(page, "Send");
  await see(page.getByRole("group", { name: "Response" }), "good day 1");
  assert.equal(await live(), "hello you");
  await press(page, "Save…");
  assert.match(await dialog(page, "Save").locator("ins").textContent(), /good day/);
  await confirm(page);
  assert.equal(await live(), "good day you");
  const stored = await gateway.api("GET", "module/default/greet");
  assert.deepEqual([stored.source, stored.limits], [module.source.replace("hello", "good day"), module.limits]);

  await replace(source, "good day", "hi");
  await press(page, "Roll out…");
  await box(page, "Steps").fill("10%, 5%");
  await press(page, "Start rollout");
  await dialog(page, "Roll out").getByRole("alert").waitFor();
  await box(page, "Steps").fill("10%, hold");
  await press(page, "Start rollout");
  await page.waitForURL(/#\/rollouts\/1$/);
  const rollout = await gateway.api("GET", "rollout/1");
  assert.deepEqual([rollout.share, rollout.changes[0].key], ["10%", "default/greet"]);
  await gateway.api("POST", "rollout/1/abort");
  await press(page, "Edit the candidate");
  assert.match(await source.inputValue(), /"hi "/);
});

test("the editor indents with Tab, keeps undo, and is no trap", async (t) => {
  const { page } = await dashboard(t, { at: "#/modules/new" });
  const source = box(page, "Source");
  const hasFocus = () => source.evaluate((input) => input === document.activeElement);
  await source.focus();
  await page.keyboard.press("Tab");
  assert.equal(await hasFocus(), false);
  await source.fill("");
  await page.keyboard.type("if (a) {\nb\n}\n");
  await page.keyboard.press("Tab");
  assert.equal(await source.inputValue(), "if (a) {\n  b\n}\n  ");
  assert.deepEqual(await page.locator(".copy").first().locator("div").allTextContents(), [
    "if (a) {",
    "  b",
    "}",
    "  ",
  ]);
  await page.keyboard.press("Control+z");
  assert.notEqual(await source.inputValue(), "if (a) {\n  b\n}\n  ");
  await page.keyboard.press("Escape");
  await page.keyboard.press("Tab");
  assert.equal(await hasFocus(), false);
});

test("two people who edit one resource get the difference", async (t) => {
  const prepare = apply({ services: [SERVICE], routes: [{ ...ROUTE, priority: 1 }] });
  const { gateway, page } = await dashboard(t, { prepare, at: "#/resources/route/default/users?edit=1" });
  await replace(await yaml(page), "priority: 1", "priority: 2");
  await press(page, "Save…");
  await dialog(page, "Save").waitFor();
  await gateway.api("PATCH", "route/default/users", { tags: ["theirs"] });
  await press(page, "Save");
  await see(dialog(page, "Somebody has changed").locator("ins"), "theirs");
  assert.equal((await gateway.api("GET", "route/default/users")).priority, 1);
  await press(page, "Merge and review");
  await confirm(page);
  const { priority, tags } = await gateway.api("GET", "route/default/users");
  assert.deepEqual([priority, tags], [2, ["theirs"]]);

  await page.getByRole("link", { name: "Edit" }).click();
  await replace(await yaml(page), "priority: 2", "priority: 3");
  await gateway.api("PATCH", "route/default/users", { priority: 4 });
  await press(page, "Save…");
  await see(dialog(page, "Somebody").getByRole("listitem"), "priority");
  await press(dialog(page, "Somebody"), "Cancel");
  await gateway.api("DELETE", "route/default/users");
  await press(page, "Save…");
  await press(dialog(page, "Somebody has deleted"), "Review");
  await confirm(page, "Create");
  assert.equal((await gateway.api("GET", "route/default/users")).priority, 3);
});

test("an edit survives an expired login, a reload, another view and a restart", async (t) => {
  const config = (key) => ({ admin: { auth: { type: "key", keys: [{ name: "ops", key }] } } });
  const [first, second] = ["first-key-of-the-test", "second-key-of-the-test"];
  const prepare = (gateway) => {
    gateway.key = first;
    return apply({ modules: [{ name: "greet", source: GREET }] })(gateway);
  };
  const { gateway, page } = await dashboard(t, { config: config(first), prepare, at: "#/modules/default/greet" });
  async function logIn(key) {
    await page.locator("dialog input[type=password]").fill(key);
    await page.keyboard.press("Enter");
  }
  await logIn(first);
  await replace(box(page, "Source"), "hello", "kept");
  await page.reload();
  await see(page, "Valid");
  await page.getByRole("link", { name: "Modules" }).click();
  await see(page.getByRole("row", { name: /greet/ }), "unsaved");
  await page.goBack();
  await gateway.restart();
  await press(page, "Save…");
  await box(page, "Message").fill("typed before");
  await gateway.reload(config(second));
  gateway.key = second;
  await press(page, "Save");
  await logIn(second);
  await see(page, "Saved module");
  assert.match((await gateway.api("GET", "module/default/greet")).source, /kept/);
  assert.equal((await gateway.api("GET", "revision")).items[0].message, "typed before");

  await box(page, "URL").fill("/?key=of-this-person");
  await replace(box(page, "Source"), "kept", "left");
  await page.getByRole("link", { name: "Modules" }).click();
  await press(page, "Log out");
  await press(dialog(page, "Discard"), "Discard");
  await page.locator("dialog input[type=password]").waitFor();
  assert.equal(await page.evaluate(() => sessionStorage.length), 0);
});

test("saving keeps secrets, and every value that the person has not touched", async (t) => {
  const texts = ["1000", "0_0", "1e3", "0x1f", "no", "null", "~", "", " a", "a: b", "a #b", "- a", "*a", "%", "a:"];
  texts.push("^/(\\d+)$", "a\nb", "a\n\n", " a\nb\n", 'say "a"\n\tb\n', "a\r\nb", "\u0085\u2028\u007f", "😀", "5s");
  const data = { texts, nested: [[], {}, [["a\nb\n"]], { "a\nb": null, 1: 1.5, "<<": true }], edited: "before" };
  const plugins = [{ name: "key-auth", config: {} }];
  const prepare = apply({
    secrets: [{ name: "word", data: "first-value" }],
    consumers: [{ name: "ann", credentials: [{ key: "key-of-ann-in-the-test" }], groups: ["before"] }],
    collections: [{ name: "things" }],
    documents: [{ collection: "things", id: "a/b c", data }],
    modules: [
      { name: "tell", env: { WORD: { secret: "word" } }, source: "export const requestHandler = (c) => c.env.WORD" },
    ],
    routes: [{ name: "tell", paths: ["/"], modules: ["tell"], plugins, tags: ["before"] }],
  });
  const { gateway, page } = await dashboard(t, { prepare, at: "#/resources" });
  const told = async () => (await fetch(gateway.proxy, { headers: { apikey: "key-of-ann-in-the-test" } })).text();
  async function open(path) {
    await page.evaluate((path) => location.assign(`#/resources/${path}?edit=1&view=yaml`), path);
    await page.getByRole("heading", { name: `Edit ${path.split("/")[0]}` }).waitFor();
  }
  for (const path of ["document/default/things/a/b c", "consumer/default/ann", "route/default/tell"]) {
    await open(path);
    await replace(box(page, "YAML"), "before", "after");
    await press(page, "Save…");
    await confirm(page);
  }
  assert.deepEqual((await gateway.api("GET", "document/default/things/a%2Fb%20c")).data, { ...data, edited: "after" });
  assert.equal((await fetch(gateway.proxy)).status, 401);
  await open("secret/default/word");
  await replace(box(page, "YAML"), "name: word", "name: word\ntags: [after]");
  await press(page, "Save…");
  await confirm(page);
  assert.equal(await told(), "first-value");

  await open("secret/default/word");
  await box(page, "Value").fill('second "value"\n# of two lines');
  await press(page, "Save…");
  await see(dialog(page, "Save"), "never shown");
  assert.doesNotMatch(await page.evaluate(() => document.body.textContent + JSON.stringify(sessionStorage)), /second/);
  await confirm(page);
  assert.equal(await told(), 'second "value"\n# of two lines');
});

test("an id with slashes opens its own document, and the tab keeps no credential", async (t) => {
  const documents = ["a", "/a"].map((id) => ({ collection: "things", id, data: `data of ${id}` }));
  const prepare = apply({ collections: [{ name: "things" }], documents });
  const { page } = await dashboard(t, { prepare, at: "#/resources/collection/default/things" });
  await page.getByRole("link", { name: "/a", exact: true }).click();
  await see(page, "data of /a");

  await page.evaluate(() => location.assign("#/resources/new?kind=consumer&view=yaml"));
  await box(page, "YAML").fill("name: ann\ncredentials: [{ key: key-of-ann-in-the-test }]\n");
  await page.waitForFunction(() => !JSON.stringify(sessionStorage).includes("key-of-ann"));
  await page.getByRole("link", { name: "Modules" }).click();
  await dialog(page, "Discard").waitFor();
});

test("markup stays text in every field", async (t) => {
  const text = JSON.stringify(MARKUP);
  const source = `export function requestHandler() {\n  console.log(${text});\n  return new Response(${text}, { headers: { "content-type": "text/html", "x-a": ${text} } });\n}\n`;
  const prepare = apply({
    modules: [{ name: "html", source, tags: [MARKUP] }],
    routes: [{ name: "html", paths: ["/**"], modules: ["html"], query: { [MARKUP]: MARKUP }, tags: [MARKUP] }],
  });
  const { page } = await dashboard(t, { prepare, at: `#/resources?q=${encodeURIComponent(MARKUP)}` });
  async function shown(scope) {
    await see(scope, "data-markup");
    await assertNoMarkup(page);
  }
  await shown(page.getByRole("table"));
  await accessible(page);
  await page.getByRole("row", { name: /route/ }).getByRole("link", { name: "html" }).click();
  await shown(page.getByRole("group", { name: "YAML" }));
  await accessible(page);
  await page.getByRole("link", { name: "Edit" }).click();
  await replace(await yaml(page), "paths:", `${text}: 1\npaths:`);
  await shown(page.locator(".marks"));
  await press(page, "Cancel");
  await shown(dialog(page, "Discard"));
  await press(page, "Discard");
  await page.getByRole("list", { name: "Uses" }).getByRole("link", { name: "html" }).click();
  await press(page, "Send");
  await shown(page.getByRole("group", { name: "Response" }));
  await shown(page.getByRole("list", { name: "Log" }));
});

test("a reader searches many routes, sees the file, and is offered no write", async (t) => {
  const routes = Array.from({ length: 300 }, (_, n) => ({ ...ROUTE, name: `r${n}`, paths: [`/${n}/end`] }));
  const resources = { services: [SERVICE], modules: [{ name: "greet", source: GREET }], routes };
  const config = { admin: { watch_only: true }, resources };
  const { page } = await dashboard(t, { config, at: "#/resources?kind=route" });
  const writes = page.locator("main").getByText(/^(New route|Edit|Delete…|Save…|Roll out…|Send)$/);
  await press(page, "Show more");
  await see(page, "200 of 300");
  await page.getByRole("searchbox").fill("/299/END");
  await see(page, "1 of 1");
  assert.equal(await writes.count(), 0);
  await page.getByRole("link", { name: "r299" }).click();
  await see(page, "Configuration file");
  assert.equal(await writes.count(), 0);
  await page.goBack();
  assert.equal(await page.getByRole("searchbox").inputValue(), "/299/END");
  await page.evaluate(() => location.assign("#/modules/default/greet"));
  assert.equal(await box(page, "Source").inputValue(), GREET);
  assert.equal(await box(page, "Source").isEditable(), false);
  assert.equal(await writes.count(), 0);
});

test("a service's page summarizes its OpenAPI document, and the editor keeps it whole", async (t) => {
  const document = JSON.stringify({ openapi: "3.1.0", paths: { [`/${MARKUP}`]: { get: { summary: "lengthy" } } } });
  const prepare = apply({ services: [{ ...SERVICE, plugins: [{ name: "openapi", config: { document } }] }] });
  const { page } = await dashboard(t, { prepare, at: "#/resources/service/default/users" });
  const listing = await page.getByRole("group", { name: "YAML" }).innerText();
  assert.match(listing, /GET .*data-markup/);
  assert.doesNotMatch(listing, /lengthy/);
  await assertNoMarkup(page);
  await page.getByRole("link", { name: "Edit" }).click();
  assert.match(await (await yaml(page)).inputValue(), /lengthy/);
});
