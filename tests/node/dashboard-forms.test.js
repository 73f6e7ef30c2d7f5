// People build resources in the forms of the dashboard, and the forms lose nothing that YAML or the API can say.

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { test } from "node:test";
import { accessible, assertNoMarkup, dashboard, MARKUP } from "./dashboard.js";

const SERVICE = { name: "web", urls: ["http://web.invalid"] };
const ROUTE = { name: "web", paths: ["/**"], service: "web" };
const EDIT = "#/resources/route/default/web?edit=1";

const apply = (bundle) => (gateway) => gateway.api("POST", "apply", bundle);
const input = (scope, name) => scope.getByLabel(name, { exact: true }).and(scope.locator("input, textarea, select"));
const group = (scope, name) => scope.getByRole("group", { name, exact: true });
const button = (scope, name) => scope.getByRole("button", { name, exact: true });
const press = (scope, name) => button(scope, name).click();
const see = (scope, text) => scope.getByText(text).filter({ visible: true }).first().waitFor();
const unfold = (scope) => scope.getByText("More fields").last().click();
const focused = (page) => page.evaluate(() => document.activeElement.ariaLabel);
const written = ({ revision, created_at, updated_at, updated_by, warnings, ...fields }) => fields;

/** Opens the editor of a route that has these fields. */
function editRoute(t, fields, { resources, ...options } = {}) {
  const prepare = apply({ services: [SERVICE], routes: [{ ...ROUTE, ...fields }], ...resources });
  return dashboard(t, { prepare, at: EDIT, ...options });
}

async function save(page, name = "Save") {
  await press(page, "Save…");
  await press(page.getByRole("dialog"), name);
  await page.getByRole("link", { name: "Edit", exact: true }).waitFor();
}

async function yaml(page) {
  await press(page, "YAML");
  return input(page, "YAML").inputValue();
}

async function addPlugin(page, name) {
  await input(page, "Add a plugin").selectOption(name);
  await press(page, "Add the plugin");
  return group(page, name);
}

async function assertOrder(page, expected) {
  await page.waitForFunction((expected) => {
    const parts = [...document.querySelectorAll(".order li > :is(code, .badge), .way :is(strong, .badge)")];
    return parts.map((one) => one.textContent).join(" ") === expected;
  }, expected);
}

test("a route gets a key and a rate limit without YAML, and only what was typed is written", async (t) => {
  const prepare = apply({ services: [SERVICE, { ...SERVICE, name: "zoo" }], secrets: [{ name: "word", data: "a" }] });
  const { gateway, page } = await dashboard(t, { prepare, at: "#/resources/new?kind=route" });
  await input(page, "name").fill("shop");
  await input(page, "service").fill("zoo");
  await page.locator('option[value="zoo"]').waitFor({ state: "attached" });
  await addPlugin(page, "key-auth");
  const limit = await addPlugin(page, "rate-limit");
  await input(limit, "limit").fill("10");
  await input(limit, "window").fill("1h");
  await input(limit, "by").focus();
  await page.locator('option[value$="secret:word}"]').first().waitFor({ state: "attached" });
  const mirror = await addPlugin(page, "mirror");
  await input(mirror, "service").fill("web");
  await input(mirror, "ratio").pressSequentially("0.05");
  await accessible(page);
  await save(page, "Create");
  const plugins = [
    { name: "key-auth" },
    { name: "rate-limit", config: { limit: 10, window: "1h" } },
    { name: "mirror", config: { service: "web", ratio: 0.05 } },
  ];
  const expected = { name: "shop", namespace: "default", paths: ["/**"], service: "zoo", plugins };
  assert.deepEqual(written(await gateway.api("GET", "route/default/shop")), expected);
  assert.equal((await fetch(gateway.proxy)).status, 401);
});

test("the modules of the chosen namespace are plugins with a form", async (t) => {
  const source = `export const configSchema = { type: "object", properties: { uses: { type: "integer" } }, required: ["uses"] };
    export const authenticate = () => false;`;
  const modules = [{ namespace: "team", name: "tokens", source }];
  const prepare = apply({ namespaces: [{ name: "team" }], modules, services: [{ ...SERVICE, namespace: "team" }] });
  const { gateway, page } = await dashboard(t, { prepare, at: "#/resources/new?kind=route" });
  await input(page, "namespace").fill("team");
  await input(page, "name").fill("shop");
  await input(page, "service").fill(SERVICE.name);
  await input(await addPlugin(page, "module/tokens"), "uses").fill("3");
  await save(page, "Create");
  const { plugins } = await gateway.api("GET", "route/team/shop");
  assert.deepEqual(plugins, [{ name: "module/tokens", config: { uses: 3 } }]);
  await group(page, "YAML").getByRole("link", { name: "tokens" }).waitFor();
});

test("one change in the form of each kind leaves all other values as they were", async (t) => {
  const urls = ["http://a.invalid", { url: "http://b.invalid", weight: 0 }];
  const mock = { body: { n: 0, no: false, none: null, text: "007", list: [[], {}] }, headers: {} };
  const resources = {
    service: { name: "web", urls, health_check: { passive: {} }, retry: { attempts: 0, on: ["reset", 502] } },
    route: { ...ROUTE, strip_path: false, hosts: [], query: { a: "" }, plugins: [{ name: "mock", config: mock }] },
    domain: { name: "web", patterns: ["example.test"], acme: false, priority: 0 },
    consumer: { name: "web", metadata: { a: "true", b: 0 }, credentials: [{ key: "key-of-web-in-the-test" }] },
    stream: { name: "web", hosts: ["db.example.test"], service: "db", idle_timeout: "none" },
  };
  const bundle = Object.fromEntries(Object.entries(resources).map(([kind, one]) => [`${kind}s`, [one]]));
  bundle.services.push({ name: "db", urls: ["tcp://db.invalid:5432"] });
  const { gateway, page } = await dashboard(t, { prepare: apply(bundle) });
  for (const kind of Object.keys(resources)) {
    const before = written(await gateway.api("GET", `${kind}/default/web`));
    await page.evaluate((kind) => location.assign(`#/resources/${kind}/default/web?edit=1`), kind);
    await page.getByRole("heading", { name: `Edit ${kind}` }).waitFor();
    await see(page, /^Valid$/);
    assert.equal(await page.getByText("Unsaved").count(), 0, kind);
    await page.locator(".panel.body > .object > details > summary").evaluateAll((all) => all[0]?.click());
    await press(page, "Add to tags");
    await page.keyboard.type("123");
    await accessible(page);
    await save(page);
    assert.deepEqual(written(await gateway.api("GET", `${kind}/default/web`)), { ...before, tags: ["123"] });
  }
  assert.equal((await gateway.api("GET", "consumer/default/web/credential")).items.length, 1);
});

test("a shipped plugin shows its permissions, and its module is created only with the saved route", async (t) => {
  const { gateway, page } = await editRoute(t, {});
  const relay = await addPlugin(page, "dgate/webhook-relay");
  await see(relay, "webhook-relay-queue");
  await see(relay, "cannot work without its variables");
  await press(page, "Remove dgate/webhook-relay");

  const log = await addPlugin(page, "dgate/http-log");
  await input(log, "url").fill("http://127.0.0.1:9/logs");
  await see(log, "is a private address");
  await press(page, "Cancel");
  await press(page.getByRole("dialog"), "Discard");
  await page.getByRole("link", { name: "Edit", exact: true }).click();
  for (const kind of ["module", "collection"]) assert.deepEqual((await gateway.api("GET", kind)).items, []);

  await (await addPlugin(page, "dgate/ip-ban")).getByLabel("max_failures").fill("3");
  await accessible(page);
  await save(page);
  const { plugins, revision } = await gateway.api("GET", "route/default/web");
  assert.deepEqual(plugins, [{ name: "module/ip-ban", config: { max_failures: 3 } }]);
  assert.equal((await gateway.api("GET", "module/default/ip-ban")).revision, revision);

  await page.getByRole("link", { name: "ip-ban", exact: true }).first().click();
  await see(page, "is part of the gateway");
  await accessible(page);
});

test("the form edits `when` and `unless`, and keeps them when other fields change", async (t) => {
  const when = [{ hosts: ["shop.test"], headers: { "x-beta": "1" } }];
  const plugins = ["key-auth", { name: "request-id", when }];
  const { gateway, page } = await editRoute(t, { plugins });
  await input(group(page, "request-id"), "header_name").fill("x-id");
  const auth = group(page, "key-auth");
  assert.equal(await auth.getByLabel("Empty").count(), 0);
  await press(auth, "Run only when…");
  await press(auth, "Skip when…");
  const first = group(auth, "Skip when").first();
  await input(first, "paths 1").fill("public");
  await first.locator("input[aria-invalid]").waitFor();
  await input(first, "paths 1").fill("/public/**");
  await press(auth, "Skip when…");
  await input(group(auth, "Skip when").last(), "methods 1").fill("OPTIONS");
  await see(page, /^Valid$/);
  await accessible(page);
  await save(page);
  assert.deepEqual((await gateway.api("GET", "route/default/web")).plugins, [
    { name: "key-auth", unless: [{ paths: ["/public/**"] }, { methods: ["OPTIONS"] }] },
    { name: "request-id", config: { header_name: "x-id" }, when },
  ]);

  await page.getByRole("link", { name: "Edit", exact: true }).click();
  await press(group(page, "request-id"), "Remove Run only when");
  assert.doesNotMatch(await yaml(page), /when:/);
});

test("the access panel, an explanation and a trace show why a plugin is skipped", async (t) => {
  const plugins = [{ name: "key-auth", unless: { paths: ["/public/**"] } }, "mock"];
  const { gateway, page } = await editRoute(t, { plugins }, { at: "#/resources/route/default/web" });
  await see(page.getByRole("list", { name: "Checks" }), "it runs unless paths /public/**");

  await page.goto(`${gateway.admin}/#/explain?url=${encodeURIComponent(`${gateway.proxy}/public/a`)}`);
  await see(page.locator(".way li", { hasText: "Skipped" }), /unless matches .*\/public/);
  await accessible(page);

  await page.goto(`${gateway.admin}/#/trace`);
  await press(page, "Start trace");
  await see(page, "Waiting for 5 requests");
  await (await fetch(`${gateway.proxy}/public/a`)).text();
  await see(page.getByRole("row", { name: /key-auth/ }), /skipped: unless matches/);
});

test("every plugin has a form that fits a phone, and adding one writes only its name", async (t) => {
  const { gateway, page } = await editRoute(t, {}, { viewport: { width: 360, height: 700 } });
  const { items, shipped } = await gateway.api("GET", "plugin");
  const grouped = page.locator("optgroup:not([label=Other]) option");
  await grouped.first().waitFor({ state: "attached" });
  assert.deepEqual((await grouped.allTextContents()).sort(), [...items, ...shipped].map(({ name }) => name).sort());
  for (const { name, schema } of items) {
    const card = await addPlugin(page, name);
    const shown = await card.locator(".slot:not(.slot .slot) > :first-child > code").allTextContents();
    assert.deepEqual(shown.sort(), Object.keys(schema.properties).sort(), name);
  }
  await page.locator("details").evaluateAll((all) => all.map((one) => (one.open = true)));
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 360);
  const entries = (await yaml(page)).split("plugins:\n")[1].trimEnd().split("\n");
  assert.deepEqual(entries.sort(), items.map(({ name }) => `  - name: ${name}`).sort());
});

test("the form shows an entry's position, keeps it, and sets it", async (t) => {
  const modules = [{ name: "hello", source: 'export const requestHandler = () => "hello";' }];
  const plugins = [{ name: "module/hello", position: "last" }];
  const { page } = await editRoute(t, { plugins }, { resources: { modules } });
  const position = (name) => group(page, name).getByLabel("position");
  assert.equal(await position("module/hello").inputValue(), "last");

  await addPlugin(page, "request-transform");
  await see(page.locator("#toasts"), "request-transform is listed before module/hello");
  await position("request-transform").selectOption("after-auth");
  await accessible(page);
  assert.match(await yaml(page), /request-transform\s+position: after-auth\s+- name: module\/hello\s+position: last/);
});

test("a new plugin goes where it works, and the user can move it", async (t) => {
  const modules = [{ name: "hello", source: 'export const requestHandler = () => "hello";' }];
  const consumers = [{ name: "ann", credentials: [{ key: "key-of-ann-in-the-test" }] }];
  const plugins = ["key-auth", "module/hello"];
  const { gateway, page } = await editRoute(t, { plugins }, { resources: { modules, consumers } });
  const toasts = page.locator("#toasts");

  const limit = await addPlugin(page, "rate-limit");
  await see(toasts, "rate-limit is listed before module/hello");
  assert.equal(await limit.locator(":focus").count(), 1);
  await input(limit, "limit").fill("1");
  await input(limit, "window").fill("1h");

  await addPlugin(page, "dgate/ip-ban");
  await see(toasts, "dgate/ip-ban is listed before key-auth");
  await group(page, "dgate/ip-ban").getByLabel("max_failures").fill("1");
  await assertOrder(page, "module/ip-ban route key-auth route rate-limit route module/hello route");
  await accessible(page);

  await press(page, "Move dgate/ip-ban down");
  await see(page, "never sees the requests that key-auth rejects");
  await press(page, "Move dgate/ip-ban up");
  await page.getByText("never sees the requests").first().waitFor({ state: "detached" });
  await save(page);

  const status = async (apikey) => (await fetch(gateway.proxy, { headers: { apikey } })).status;
  assert.equal(await status("key-of-ann-in-the-test"), 200);
  assert.equal(await status("key-of-ann-in-the-test"), 429);
  assert.equal(await status("wrong"), 401);
  // The ban is recorded after the response.
  while ((await status("wrong")) === 401);
  assert.equal(await status("wrong"), 429);
});

test("a form says that `ip-ban` cannot see the rejections of inherited authentication", async (t) => {
  const { page } = await editRoute(t, {}, { resources: { services: [{ ...SERVICE, plugins: ["key-auth"] }] } });
  await addPlugin(page, "dgate/ip-ban");
  await see(page.locator(".verdict"), "1 error");
  await see(page, "list it before key-auth in the service's plugins");
});

test("the fields that people need are ready for typing, and write nothing while they are empty", async (t) => {
  const { gateway, page } = await editRoute(t, {});
  await see(await addPlugin(page, "oidc"), "Allowed emails");
  await input(page, "issuer").fill("http://127.0.0.1:9");
  await input(page, "client_id").fill("shop");
  await input(page, "emails 1").fill("*@example.com");
  await input(page, "hosts 1").fill("shop.test");
  await input(page, "hosts 1").fill("");
  await save(page);
  const config = { issuer: "http://127.0.0.1:9", client_id: "shop", emails: ["*@example.com"] };
  const route = { ...ROUTE, namespace: "default", plugins: [{ name: "oidc", config }] };
  assert.deepEqual(written(await gateway.api("GET", "route/default/web")), route);

  await page.evaluate(() => location.assign("#/resources/service/default/web?edit=1"));
  await input(page, "request").fill("5s");
  await press(page, "Enable active");
  await press(page, "Disable active");
  await save(page);
  const service = { ...SERVICE, namespace: "default", timeouts: { request: "5s" } };
  assert.deepEqual(written(await gateway.api("GET", "service/default/web")), service);
});

test("YAML survives a visit to the form, with its comments, unknown fields and errors", async (t) => {
  const { page } = await editRoute(t, {}, { at: `${EDIT}&view=yaml` });
  const text = `# mine\nname: web\n\npaths: /a\n${JSON.stringify(MARKUP)}: [1]\nservice: web\n`;
  await input(page, "YAML").fill(text);
  await press(page, "Form");
  await see(group(page, MARKUP), "Unknown field");
  await see(group(page, "paths"), "Only the YAML view");
  await assertNoMarkup(page);
  assert.equal(await yaml(page), text);

  await press(page, "Form");
  await input(page, "strip_path").selectOption("false");
  const changed = await yaml(page);
  for (const part of ["paths: /a\n", "data-markup", "strip_path: false\n"]) assert.ok(changed.includes(part), changed);

  await input(page, "YAML").fill("name: [web");
  await press(page, "Form");
  await see(page, "cannot show this YAML");
  assert.equal(await input(page, "YAML").inputValue(), "name: [web");
  await input(page, "YAML").fill("name: web\npriority: 9007199254740993\n");
  await press(page, "Form");
  await see(page, "would round");
});

test("a cleared field is removed, and false, 0 and an empty list are not the same as no value", async (t) => {
  const plugins = [{ name: "cors", config: { allow_origins: ["*"] } }];
  const { gateway, page } = await editRoute(t, { upstream_path: "/b", priority: 5, methods: ["GET"], plugins });
  await input(page, "upstream_path").fill("");
  await input(page, "priority").fill("0");
  await input(page, "strip_path").selectOption("false");
  await press(page, "Remove methods 1");
  await group(page, "allow_methods").getByLabel("Empty").check();
  const text = await yaml(page);
  assert.match(text, /allow_methods: \[\]/);
  await press(page, "Form");
  await group(page, "allow_methods").getByLabel("Empty").uncheck();
  await save(page);
  const expected = { ...ROUTE, namespace: "default", priority: 0, strip_path: false, plugins };
  assert.deepEqual(written(await gateway.api("GET", "route/default/web")), expected);
});

test("a row of a map needs a name of its own, and keeps the focus and its text", async (t) => {
  const { gateway, page } = await editRoute(t, { headers: { a: "1" } });
  await press(page, "Add to headers");
  await input(page, "headers 2").fill("true");
  await addPlugin(page, "request-id");
  await press(page, "Save…");
  await see(group(page, "headers"), "Enter a name");
  await page.keyboard.type("a");
  await see(group(page, "headers"), "Another row has this name");
  await page.keyboard.type("b");
  await page.keyboard.press("Tab");
  assert.equal(await focused(page), "headers 2");
  await save(page);
  assert.deepEqual((await gateway.api("GET", "route/default/web")).headers, { a: "1", ab: "true" });
});

test("a text keeps the line breaks that are pasted into it", async (t) => {
  const plugins = [{ name: "redirect", config: { location: "/" } }];
  const { page } = await editRoute(t, { plugins }, { permissions: ["clipboard-read", "clipboard-write"] });
  await input(page, "location").fill("");
  await page.evaluate(() => navigator.clipboard.writeText("one\ntwo\n"));
  await page.keyboard.press("Control+v");
  await page.locator("textarea:focus").waitFor();
  assert.match(await yaml(page), /location: \|\n +one\n +two\n/);
});

test("an error stands at its field, which a failed save unfolds and focuses", async (t) => {
  const { page } = await editRoute(t, {});
  await unfold(page);
  await input(page, "max_body").fill("much");
  await unfold(page);
  await press(page, "Save…");
  await page.locator("[aria-label=max_body][aria-invalid=true]:focus").waitFor();
  const description = await input(page, "max_body").evaluate(
    (one) => document.getElementById(one.getAttribute("aria-describedby").split(" ")[0]).textContent,
  );
  assert.match(description, /^Error: /);
  await accessible(page);

  await press(page, "YAML");
  await input(page, "YAML").fill("name: other\npaths: [/a]\nservice: web\n");
  await press(page, "Form");
  await see(page.locator(".form > .notes"), "cannot be renamed");
});

test("an endpoint changes between its short and its long form", async (t) => {
  const at = "#/resources/service/default/web?edit=1";
  const { gateway, page } = await dashboard(t, { prepare: apply({ services: [SERVICE] }), at });
  await input(page, "Type of urls 1").selectOption("Detailed");
  await input(page, "weight").fill("3");
  await input(page, "Type of urls 1").selectOption("Simple");
  await input(page, "Type of urls 1").selectOption("Detailed");
  await page.reload();
  await input(page, "weight").waitFor();
  await gateway.api("PATCH", "service/default/web", { hide_client: true });
  await press(page, "Save…");
  await press(page, "Merge and review");
  await press(page.getByRole("dialog", { name: /^Save/ }), "Cancel");
  await input(page, "weight").fill("4");
  await save(page);
  const { urls, hide_client } = await gateway.api("GET", "service/default/web");
  assert.deepEqual([urls, hide_client], [[{ url: "http://web.invalid", weight: 4 }], true]);
});

test("a credential from the form is not kept in the tab, also while the draft is invalid", async (t) => {
  const { gateway, page } = await dashboard(t, { at: "#/resources/new?kind=consumer" });
  await input(page, "name").fill("Not A Name");
  await press(page, "Add to credentials");
  await input(page, "Type of credentials 1").selectOption("basic");
  await input(page, "username").fill("ann");
  await input(page, "password").fill("password-of-ann");
  assert.doesNotMatch(await page.evaluate(() => JSON.stringify(sessionStorage)), /of-ann/);
  await input(page, "name").fill("ann");
  await save(page, "Create");
  assert.equal((await gateway.api("GET", "consumer/default/ann/credential")).items.length, 1);
  await page.getByRole("link", { name: "Edit", exact: true }).click();
  await see(group(page, "credentials"), "replaces all");
});

test("a program's plugin gets a form from its schema, or from its values if it has none", async (t) => {
  const { page } = await editRoute(t, {}, { at: "#/resources" });
  const ids = { type: "array", items: { type: "integer" } };
  const Rule = { type: "object", properties: { ids, otherwise: { $ref: "#/$defs/Rule" } } };
  const schema = { $defs: { Rule }, properties: { rules: { type: "array", items: { $ref: "#/$defs/Rule" } } } };
  const items = [
    { name: "own", schema },
    { name: "free", schema: true },
  ];
  await page.route("**/api/v1/plugin*", (route) => route.fulfill({ json: { items, shipped: [] } }));
  await page.evaluate((at) => location.assign(at), EDIT);
  await press(await addPlugin(page, "own"), "Add to rules");
  await press(page, "Add to ids");
  await page.keyboard.type("7");
  await press(await addPlugin(page, "free"), "Add to config");
  await page.keyboard.type("on");
  await input(page, "Type of config 1").selectOption("True or false");
  assert.match(await yaml(page), /rules:\n +- ids:\n +- 7\n {2}- name: free\n +config:\n +"on": true\n/);
});

test("a route shows the order in which its plugins run, and the keyboard changes it", async (t) => {
  const services = [{ ...SERVICE, plugins: ["request-id"] }];
  const plugins = [{ name: "acl", config: { allow: ["staff"] } }, "key-auth", "csrf"];
  const at = "#/resources/route/default/web";
  const { gateway, page } = await editRoute(t, { plugins }, { resources: { services }, at });
  await assertOrder(page, "request-id service key-auth route acl route csrf route");
  await accessible(page);
  await page.getByRole("link", { name: "Add a plugin" }).click();
  await button(page, "Move csrf up").focus();
  await page.keyboard.press("Enter");
  await page.keyboard.press("Enter");
  await assertOrder(page, "request-id service csrf route key-auth route acl route");
  await button(page, "Remove acl").focus();
  await page.keyboard.press("Enter");
  assert.equal(await group(page, "key-auth").locator(":focus").count(), 1);
  await save(page);
  const stored = await gateway.api("GET", "route/default/web");
  assert.deepEqual(stored.plugins, [{ name: "csrf" }, { name: "key-auth" }]);
});

test("a form starts a rollout, and its edit returns after an abort", async (t) => {
  const { gateway, page } = await editRoute(t, {});
  await input(page, "strip_path").selectOption("true");
  await press(page, "Roll out…");
  await press(page, "Start rollout");
  await page.waitForURL(/#\/rollouts\/1$/);
  await gateway.api("POST", "rollout/1/abort");
  await press(page, "Edit the candidate");
  assert.equal(await input(page, "strip_path").inputValue(), "true");
});

test("a link gives a new route its module, also if another new route is unsaved", async (t) => {
  const prepare = apply({ modules: [{ name: "greet", source: 'export const requestHandler = () => "hello";' }] });
  const { gateway, page } = await dashboard(t, { prepare, at: "#/resources/new?kind=route" });
  await input(page, "name").fill("other");
  await page.evaluate(() => location.assign("#/resources/new?kind=route&module=greet"));
  await page.getByRole("list", { name: "Running order" }).getByText("module/greet").waitFor();
  await save(page, "Create");
  assert.equal(await (await fetch(`${gateway.proxy}/greet`)).text(), "hello");
});

/** The entries of `plugins` in the examples of the manual. */
async function documentedPlugins(gateway) {
  const folder = new URL("../../docs/plugins/", import.meta.url);
  const pages = readdirSync(folder).map((name) => readFileSync(new URL(name, folder), "utf8"));
  const within = (value) =>
    value && typeof value === "object" ? (value.plugins ?? Object.values(value).flatMap(within)) : [];
  const found = [];
  for (const [, text] of pages.join("").matchAll(/```yaml\n(.*?)```/gs))
    found.push(...within(await parse(gateway, text)));
  return found.filter((entry) => entry.config);
}

async function parse(gateway, body) {
  const options = { method: "POST", headers: { "content-type": "application/yaml" }, body };
  const response = await fetch(`${gateway.admin}/api/v1/check/route?parsed=true`, options);
  return (await response.json()).parsed;
}

test("the examples of all plugins stay the same when each of their values is entered again", async (t) => {
  const { gateway, page } = await editRoute(t, {}, { at: `${EDIT}&view=yaml` });
  const route = { ...ROUTE, plugins: await documentedPlugins(gateway) };
  assert.ok(route.plugins.length > 25);
  await input(page, "YAML").fill(JSON.stringify(route));
  await press(page, "Form");
  await group(page, "traffic-split").first().waitFor();
  assert.equal(await page.getByText("Only the YAML view").count(), 0);
  await page.locator(".form :is(input, textarea, select):not(.shape)").evaluateAll((controls) => {
    for (const control of controls.filter(({ value }) => value !== "")) {
      control.dispatchEvent(new Event(control.matches("select") ? "change" : "input"));
    }
  });
  const text = await yaml(page);
  assert.match(text, /^name: web/);
  assert.deepEqual(await parse(gateway, text), route);
});

test("a form keeps the sensitive field of a plugin, and saves a new value of it", async (t) => {
  const config = { issuer: "http://127.0.0.1:9", client_id: "shop", client_secret: "hush-old" };
  const { gateway, page } = await editRoute(t, { plugins: [{ name: "oidc", config }] });
  const isStored = async (fields) => {
    const plugins = [{ name: "oidc", config: { ...config, ...fields } }];
    const { changes } = await gateway.api("POST", "apply?dry_run=true", { routes: [{ ...ROUTE, plugins }] });
    return changes.length === 0;
  };
  assert.equal(await input(page, "client_secret").inputValue(), "<hidden>");
  await input(page, "client_id").fill("other");
  await save(page);
  assert.ok(await isStored({ client_id: "other" }));

  await page.getByRole("link", { name: "Edit", exact: true }).click();
  await input(page, "client_secret").focus();
  await page.keyboard.type("hush-new");
  await save(page);
  assert.ok(await isStored({ client_id: "other", client_secret: "hush-new" }));
  assert.doesNotMatch(await page.content(), /hush/);
});

test("the tab keeps no credential of a plugin, a URL or invalid YAML, but keeps references to secrets", async (t) => {
  const { page } = await editRoute(t, {});
  const storage = () => page.evaluate(() => JSON.stringify(sessionStorage));
  await addPlugin(page, "oidc");
  await input(page, "client_secret").fill("hush");
  assert.doesNotMatch(await storage(), /hush/);
  await input(page, "client_secret").fill(`\${secret:shop}`);
  // If a check has already seen the literal value, the draft is stored only after the next check.
  await page.waitForFunction(() => JSON.stringify(sessionStorage).includes("secret:shop"));
  await input(page, "issuer").fill("https://ann:hush@id.invalid");
  assert.doesNotMatch(await storage(), /hush/);
  await input(page, "issuer").fill("");
  for (const [kind, text] of [
    ["consumer", "name: Not A Name\ncredentials: [{ key: hush"],
    ["domain", '{"key": "hush"}'],
    ["secret", "data: hush"],
    ["service", "tls:\n  client_key: hush"],
  ]) {
    await page.evaluate((kind) => location.assign(`#/resources/new?kind=${kind}&view=yaml`), kind);
    await page.getByRole("heading", { name: `New ${kind}` }).waitFor();
    const initial = await input(page, "YAML").inputValue();
    await input(page, "YAML").fill(text);
    assert.doesNotMatch(await storage(), /hush/, kind);
    await input(page, "YAML").fill(initial);
  }
});

test("a rollout leaves no credential of a plugin in the tab", async (t) => {
  const plugins = [{ name: "request-transform", config: { add: { headers: { Authorization: "Bearer hush" } } } }];
  const { page } = await editRoute(t, { plugins });
  await press(page, "Remove request-transform");
  await press(page, "Roll out…");
  await press(page, "Start rollout");
  await page.waitForURL(/#\/rollouts\/1$/);
  assert.doesNotMatch(await page.evaluate(() => JSON.stringify(sessionStorage)), /hush/);
});

test("a form is checked again after a restart, also if a save has failed meanwhile", async (t) => {
  const { gateway, page } = await editRoute(t, {});
  await see(page, /^Valid$/);
  await gateway.stop();
  await input(page, "strip_path").selectOption("true");
  await press(page, "Save…");
  await see(page.locator("#toasts"), "does not respond");
  await see(page, "Not checked");
  await gateway.restart();
  await see(page, /^Valid$/);
  await save(page);
  assert.equal((await gateway.api("GET", "route/default/web")).strip_path, true);
});

test("on a phone, nested fields have room and Save stays in view", async (t) => {
  const plugins = [{ name: "traffic-split", config: { rules: [{ backends: [{ service: "web", weight: 1 }] }] } }];
  const { page } = await editRoute(t, { plugins }, { viewport: { width: 360, height: 700 } });
  await input(page, "weight").scrollIntoViewIfNeeded();
  assert.ok((await input(page, "weight").boundingBox()).width > 240);
  assert.ok((await button(page, "Save…").boundingBox()).y >= 0);
});
