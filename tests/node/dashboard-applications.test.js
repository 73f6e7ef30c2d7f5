// Adding an application in the dashboard, and the state of consumers, services and domains.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { test } from "node:test";
import { promisify } from "node:util";
import { accessible, assertNoMarkup, dashboard, MARKUP } from "./dashboard.js";
import { configured } from "./gateway.js";
import * as world from "./world.js";

/** Nothing listens here, so every order fails. Names below `.localhost` get local certificates. */
const DEAD = "127.0.0.1:1";
const HTTPS = { proxy: { tls: { listen: "127.0.0.1:0", acme: { directory: `https://${DEAD}/directory` } } } };
const PHONE = { viewport: { width: 360, height: 700 } };
const FORM = "#/resources/application";

const press = (scope, name) => scope.getByRole("button", { name, exact: true }).click();
const control = (page, label) => page.getByLabel(label, { exact: true });
const visit = (page, view) => page.evaluate((view) => location.assign(view), view);
const row = (page, table, text) => page.getByRole("table", { name: table }).getByRole("row").filter({ hasText: text });
const storage = (page) => page.evaluate(() => JSON.stringify([{ ...sessionStorage }, { ...localStorage }]));
const newKey = (page) => page.getByRole("group", { name: "New key" }).locator("pre").innerText();

async function upstream(t) {
  const server = await world.listen((request, response) => response.end(request.headers["x-consumer-username"]));
  t.after(server.close);
  return server.url;
}

async function review(page, answers) {
  for (const [label, value] of Object.entries(answers)) {
    if (label === "HTTPS") await control(page, label).setChecked(value);
    else if (label === "Authentication" || label === "Namespace")
      await control(page, label).selectOption({ label: value });
    else await control(page, label).fill(value);
  }
  await press(page, "Review…");
}

/** Returns the command with which the page ends. */
async function add(page, answers) {
  await review(page, answers);
  await press(page.getByRole("dialog"), "Add");
  return page.locator("pre", { hasText: "curl " }).innerText();
}

async function another(page, answers) {
  await visit(page, "#/resources");
  await page.getByRole("link", { name: "Add an application" }).click();
  return add(page, answers);
}

async function statusOf(command) {
  const { stdout } = await promisify(execFile)("sh", ["-c", command], { env: { PATH: process.env.PATH } });
  return Number(stdout.split(" ")[1]);
}

const withoutKey = (command) => command.replace(/-H 'apikey: \w+'/, "");

async function assertErrorAt(page, label, text) {
  await page.getByRole("alert").filter({ hasText: text }).waitFor();
  const state = await control(page, label).evaluate((input) => ({
    isInvalid: input.ariaInvalid,
    hasFocus: input === document.activeElement,
    isDescribed: !!document.getElementById(input.getAttribute("aria-describedby").split(" ")[0]).textContent,
  }));
  assert.deepEqual(state, { isInvalid: "true", hasFocus: true, isDescribed: true });
}

async function assertFits(page) {
  const overflowing = await page.evaluate(() =>
    [document.documentElement, ...document.querySelectorAll(".state .scroll")]
      .filter((element) => element.scrollWidth > element.clientWidth)
      .map((element) => element.ariaLabel ?? element.tagName),
  );
  assert.deepEqual(overflowing, []);
}

test("an empty gateway gets an application with a key and a rate limit, without YAML", async (t) => {
  const { gateway, page } = await dashboard(t);
  await page.getByText("The gateway has no TLS listener").waitFor();
  assert.ok(await control(page, "HTTPS").isDisabled());
  await accessible(page);
  await review(page, {
    Host: "shop.test",
    Upstream: await upstream(t),
    Authentication: "API key",
    "Requests per minute": "1",
  });
  await page.getByRole("dialog").getByText("name: rate-limit").waitFor();
  await accessible(page);
  assert.equal((await gateway.api("GET", "status")).revision, 0);
  await press(page.getByRole("dialog"), "Add");

  // The key outlasts the refresh that finds the first route.
  await page.getByRole("link", { name: "1 route" }).waitFor();
  const key = await newKey(page);
  const command = await page.locator("pre", { hasText: "curl " }).innerText();
  assert.equal(await statusOf(withoutKey(command)), 401);
  assert.equal(await statusOf(command), 200);
  assert.equal(await statusOf(command), 429);
  assert.ok(!(await storage(page)).includes(key));
  await accessible(page);

  assert.equal((await gateway.api("GET", "status")).revision, 1);
  await gateway.api("POST", "rollback", { undo: 1 });
  assert.deepEqual((await gateway.api("GET", "search")).counts, { namespace: 1 });
});

test("a host and an upstream work as people type them, or have an error at their field", async (t) => {
  const { gateway, page } = await dashboard(t, { at: FORM, ...PHONE });
  const url = await upstream(t);
  for (const [label, value, error] of [
    ["Host", "shop.test/cart", "without a path"],
    ["Host", "*.shop.test", "one host name"],
    ["Host", "shop.test:1", "does not listen on port 1"],
    ["Upstream", "ftp://127.0.0.1", "the scheme must be"],
    ["Name", MARKUP, "lower-case letters"],
  ]) {
    await review(page, { Host: "shop.test", Upstream: url, [label]: value });
    await assertErrorAt(page, label, error);
  }
  await assertNoMarkup(page);
  await assertFits(page);
  await accessible(page);
  assert.equal((await gateway.api("GET", "status")).revision, 0);
  const { host, port } = new URL(url);
  for (const [at, Upstream] of [host, ` ${url}/ `, port].entries()) {
    assert.equal(await statusOf(await another(page, { Host: ` http://Shop${at}.test/ `, Upstream })), 200, Upstream);
  }
  await assertFits(page);
});

test("HTTPS and a login work in all combinations, each as one revision", async (t) => {
  const { gateway, page } = await dashboard(t, { config: HTTPS });
  let revision = 0;
  for (const isSecure of [true, false]) {
    for (const Authentication of ["None", "User and password"]) {
      const user = `user ${++revision}'s`;
      const login = Authentication === "None" ? {} : { "User name": user, Password: " open sesame " };
      const command = await another(page, {
        Host: `a${revision}.localhost`,
        Upstream: await upstream(t),
        HTTPS: isSecure,
        Authentication,
        ...login,
      });
      if (isSecure) await row(page, "Certificates", "days left").waitFor();
      assert.equal(command.includes("https://"), isSecure);
      assert.equal(await statusOf(command.replace(/ -u .*s'/, "$&:' open sesame '")), 200, command);
      assert.equal(await statusOf(command.replace(/ -u .*s'/, "")), Authentication === "None" ? 200 : 401);
      assert.equal((await gateway.api("GET", "status")).revision, revision);
    }
  }
  assert.equal((await gateway.api("POST", "explain", { url: "http://a1.localhost/" })).response.status, 308);
});

test("a key or a password opens only its application, and no other one opens it", async (t) => {
  const Upstream = await upstream(t);
  const route = (name, plugins) => ({ name, hosts: [`${name}.test`], service: "old", plugins });
  const credentials = [{ key: "keyofann" }, { basic: { username: "ann", password: "sesame" } }];
  const bundle = {
    services: [{ name: "old", urls: [Upstream] }],
    routes: [route("earlier", ["key-auth", { name: "cache", config: { ttl: "1h" } }])],
    // These are the groups that the applications would usually get.
    consumers: [{ name: "ann", groups: ["one.test-users", "two.test-users"], credentials }],
  };
  const { gateway, page } = await dashboard(t, { at: FORM, prepare: (one) => one.api("POST", "apply", bundle) });
  const withKey = await add(page, { Host: "one.test", Upstream, Authentication: "API key" });
  const login = { Authentication: "User and password", "User name": "bob", Password: "sesame" };
  const withPassword = (await another(page, { Host: "two.test", Upstream, ...login })).replace("'bob'", "bob:sesame");
  await gateway.api("POST", "apply", { routes: [route("later", ["basic-auth"])] });
  await gateway.restart();
  for (const [own, ofAnn, otherHost] of [
    [withKey, withKey.replace(/apikey: \w+/, "apikey: keyofann"), "earlier.test"],
    [withPassword, withPassword.replace("bob:", "ann:"), "later.test"],
  ]) {
    assert.equal(await statusOf(own), 200);
    assert.equal(await statusOf(ofAnn), 403);
    assert.equal(await statusOf(ofAnn.replace(/\w+\.test/, otherHost)), 200);
    assert.equal(await statusOf(own.replace(/\w+\.test/, otherHost)), 403);
  }
  await gateway.api("PATCH", "consumer/default/one.test", { routes: ["one.test", "earlier"] });
  assert.equal(await statusOf(withKey.replace("one.test", "earlier.test")), 200);

  const limitTo = (routes) => gateway.api("PATCH", "consumer/default/one.test", { routes });
  await assert.rejects(limitTo([]), /routes/);
  assert.match(JSON.stringify(await limitTo(["typo"])), /`typo`, which does not exist/);
  await visit(page, "#/resources/consumer/default/one.test?edit=1");
  await press(page, "Remove routes 1");
  await press(page, "Save…");
  await page.getByRole("dialog").getByText("can use all routes").waitFor();
  await visit(page, "#/resources/route/default/two.test");
  await press(page, "Delete…");
  await page.getByRole("dialog").getByText("does not exist after this change").waitFor();
});

test("a rollout takes no consumer to a route that it may not use", async (t) => {
  const gateway = await configured();
  t.after(gateway.close);
  const modules = ["old", "new"].map((name) => ({ name, source: `export const requestHandler = () => "${name}";` }));
  await gateway.api("POST", "apply", {
    namespaces: [{ name: "default", plugins: ["key-auth"] }],
    modules,
    routes: [{ name: "old", paths: ["/**"], modules: ["old"] }],
    consumers: [
      { name: "ann", credentials: [{ key: "key-of-ann" }] },
      { name: "bob", credentials: [{ key: "key-of-bob" }], routes: ["old"] },
    ],
  });
  const changes = { routes: [{ name: "new", paths: ["/new"], modules: ["new"] }] };
  await gateway.api("POST", "rollout", { steps: ["100%"], interval: "1h", sticky: "consumer", changes });
  for (const [apikey, expected] of [
    ["key-of-ann", "new"],
    ["key-of-bob", "old"],
  ]) {
    assert.equal(await (await fetch(`${gateway.proxy}/new`, { headers: { apikey } })).text(), expected);
  }
});

test("OpenID Connect sends a browser to the provider, also after an undo has left the secret", async (t) => {
  const { gateway, page } = await dashboard(t);
  const provider = await world.provider("http://shop.test", "the client secret");
  t.after(provider.close);
  const client = { Issuer: provider.url, "Client ID": "app", "Client secret": "the client secret" };
  const answers = { Host: "shop.test", Upstream: await upstream(t), Authentication: "OpenID Connect", ...client };
  await add(page, answers);
  await gateway.api("POST", "rollback", { undo: 1 });
  const command = await another(page, { ...answers, "Allowed emails": "ann@example.com, *@shop.test" });
  await page.getByText(/^http:\/\/shop\.test:\d+\/oidc\/callback$/).waitFor();
  assert.match(String(await statusOf(command)), /^30[23]$/);
  assert.doesNotMatch(JSON.stringify(await gateway.api("GET", "export")), /the client secret/);
});

test("a new application replaces nothing, not even what appears during the review", async (t) => {
  const services = [{ name: "old", urls: [`http://${DEAD}`] }];
  const routes = [
    { name: "site", hosts: ["old.test"], service: "old" },
    { name: "rest", paths: ["/**"], service: "old" },
  ];
  const prepare = (gateway) => gateway.api("POST", "apply", { services, routes });
  const { gateway, page } = await dashboard(t, { at: FORM, prepare });
  await review(page, { Host: "old.test", Upstream: "3000" });
  await assertErrorAt(page, "Host", "serves this host already");
  await review(page, { Host: "new.test", Name: "old" });
  await assertErrorAt(page, "Name", "exists already");
  await review(page, { Name: "new" });
  await page.getByRole("dialog").getByText("the application takes them over").waitFor();
  await gateway.api("PUT", "service/default/new", { urls: [`http://${DEAD}`] });
  await press(page.getByRole("dialog"), "Add");
  await page.getByRole("dialog").getByRole("alert").waitFor();
  assert.equal((await gateway.api("GET", "status")).revision, 2);
});

test("an application below a wildcard keeps that domain, and its login outranks the present route", async (t) => {
  const url = await upstream(t);
  const resources = {
    namespaces: [{ name: "shop" }],
    domains: [{ namespace: "shop", name: "all", patterns: ["*.shop.localhost"] }],
    services: [{ namespace: "shop", name: "all", urls: [url] }],
    routes: [{ namespace: "shop", name: "all", paths: ["/**"], priority: 9, service: "all" }],
  };
  const { gateway, page } = await dashboard(t, { config: { ...HTTPS, resources }, at: FORM });
  await review(page, { Host: "a.shop.localhost", Upstream: await upstream(t), Authentication: "API key" });
  await page.getByRole("dialog").getByText("the new domain reassigns it").waitFor();
  await press(page, "Cancel");
  const command = await add(page, { Namespace: "shop" });
  await row(page, "Certificates", "days left").waitFor();
  assert.deepEqual([await statusOf(withoutKey(command)), await statusOf(command)], [401, 200]);
  assert.equal((await gateway.api("GET", "domain")).items.length, 1);
});

test("a team adds applications for its hosts, and sees their endpoints and certificates", async (t) => {
  const keys = [
    { name: "ops", key: "key-of-ops-1234567890" },
    { name: "ann", key: "key-of-ann-1234567890", namespaces: ["shop"], hosts: ["own.localhost"] },
  ];
  const prepare = (gateway) => {
    gateway.key = keys[0].key;
    const domains = [{ namespace: "shop", name: "given", patterns: ["given.localhost"] }];
    return gateway.api("POST", "apply", { namespaces: [{ name: "shop" }], domains });
  };
  const config = { ...HTTPS, admin: { auth: { type: "key", keys } } };
  const { page } = await dashboard(t, { config, prepare });
  await page.getByLabel("Key").fill(keys[1].key);
  await press(page, "Log in");
  await review(page, { Host: "other.localhost", Upstream: await upstream(t) });
  await assertErrorAt(page, "Host", "ask an admin");
  const own = await add(page, { Host: "own.localhost", Authentication: "API key" });
  await row(page, "Certificates", "days left").waitFor();
  assert.equal(await statusOf(own), 200);
  assert.equal(await statusOf(await another(page, { Host: "given.localhost", Upstream: DEAD, HTTPS: false })), 502);
  await visit(page, "#/resources");
  await row(page, "Resources", DEAD).getByText("unreachable").waitFor();
  await row(page, "Resources", "own.localhost").getByText("days left").waitFor();
  await visit(page, "#/resources/service/shop/given.localhost");
  await row(page, "Endpoints", "unreachable").waitFor();
});

test("a second key leaves the first, and revoking one leaves the other", async (t) => {
  const { gateway, page } = await dashboard(t, PHONE);
  const first = await add(page, { Host: "shop.test", Upstream: await upstream(t), Authentication: "API key" });
  const [{ id }] = (await gateway.api("GET", "consumer/default/shop.test/credential")).items;
  await visit(page, "#/resources/consumer/default/shop.test");
  await press(page, "Generate a key…");
  await page.getByLabel("Last day").fill("2099-12-04");
  await press(page, "Generate");
  const key = await newKey(page);
  await accessible(page);
  await press(page, "Done");
  await row(page, "Credentials", "expires 2099-12-04").waitFor();
  assert.ok(!`${await storage(page)}${await page.content()}`.includes(key));
  await assertFits(page);
  await accessible(page);
  const second = first.replace(/apikey: \w+/, `apikey: ${key}`);
  assert.deepEqual([await statusOf(first), await statusOf(second)], [200, 200]);

  await page.getByRole("button", { name: `Revoke key ${id}` }).press("Enter");
  await press(page.getByRole("dialog"), "Revoke");
  await row(page, "Credentials", id).waitFor({ state: "detached" });
  assert.deepEqual([await statusOf(first), await statusOf(second)], [401, 200]);
});

test("the editor says that a list with only a new key revokes the old one", async (t) => {
  const prepare = (gateway) => gateway.api("PUT", "consumer/default/ann", { credentials: [{ key: "the-first-key" }] });
  const { page } = await dashboard(t, { at: "#/resources/consumer/default/ann?edit=1&view=yaml", prepare });
  await page.getByRole("textbox", { name: "YAML" }).fill("name: ann\ncredentials: [{ key: the-second-key }]\n");
  await press(page, "Save…");
  assert.match(await page.getByRole("dialog").innerText(), /revokes the credential \w{12} \(key\)/);
});

test("an endpoint is not healthy without evidence, and an edit does not heal a dead one", async (t) => {
  const url = await upstream(t);
  const dead = { name: "dead", urls: [`http://${DEAD}/`] };
  const services = [
    dead,
    { name: "idle", urls: [url] },
    { name: "probed", urls: [{ url, weight: 2 }, `http://${DEAD}`], health_check: { active: { interval: "1s" } } },
  ];
  const prepare = async (gateway) => {
    await gateway.api("POST", "apply", { services, routes: [{ name: "all", paths: ["/**"], service: "dead" }] });
    assert.equal((await fetch(gateway.proxy)).status, 502);
  };
  const { gateway, page } = await dashboard(t, { at: "#/resources/service/default/idle", prepare, ...PHONE });
  await row(page, "Endpoints", "not checked").waitFor();
  await gateway.api("PUT", "service/default/dead", { ...dead, timeouts: { connect: "2s" } });
  await visit(page, "#/resources/service/default/dead");
  await row(page, "Endpoints", "refused").waitFor();
  assert.equal(await row(page, "Endpoints", DEAD).count(), 1);
  await visit(page, "#/resources/service/default/probed");
  await row(page, "Endpoints", "unhealthy").waitFor();
  await row(page, "Endpoints", url).getByText("healthy", { exact: true }).waitFor();
  await assertFits(page);
  await accessible(page);
  await visit(page, "#/resources?kind=service");
  await row(page, "Services", "probed").getByText("1 of 2 down").waitFor();
});

test("a domain without routes shows the certificate or the order of each name", async (t) => {
  const many = Array.from({ length: 30 }, (_, at) => `${"long".repeat(14)}${at}.dev.localhost`);
  const domains = [
    { name: "wild", patterns: ["*.dev.localhost"] },
    { name: "shop", patterns: ["shop.localhost", "shop.example.com", ...many], redirect_https: true },
  ];
  const config = { ...HTTPS, resources: { domains } };
  const { gateway, page } = await dashboard(t, { config, at: "#/resources/domain/default/shop", ...PHONE });
  await row(page, "Certificates", "shop.example.com").getByText("does not respond").waitFor();
  await row(page, "Certificates", many[29]).getByText("days left").waitFor();
  const local = row(page, "Certificates", "shop.localhost");
  await local.getByText(/Issuer: .*DGate local authority/).waitFor();
  await local.getByText(/^until \d{4}-\d\d-\d\d$/).waitFor();
  await assertFits(page);
  await accessible(page);

  const served = () => gateway.api("GET", "certificate/shop.localhost");
  const before = await served();
  await gateway.api("POST", "certificate/shop.localhost/renew");
  let renewed = before;
  while (renewed.serial === before.serial) renewed = await served();
  await local.locator(`time[datetime="${renewed.not_after}"]`).waitFor();
  await visit(page, "#/resources?kind=domain");
  await row(page, "Resources", "shop.localhost").getByText("order failed").waitFor();
});

test("a new function offers to get a route", async (t) => {
  const { gateway, page } = await dashboard(t, { at: "#/modules/new" });
  await press(page, "Save…");
  await press(page.getByRole("dialog"), "Create");
  const offer = page.getByRole("link", { name: "Add a route" });
  await offer.waitFor();
  await accessible(page);
  await offer.click();
  await page.getByRole("heading", { level: 1, name: "New route" }).waitFor();
  await press(page, "Save…");
  await press(page.getByRole("dialog"), "Create");
  await page.getByRole("list", { name: "Uses" }).getByRole("link", { name: "hello" }).click();
  await page.getByRole("list", { name: "Used by" }).waitFor();
  assert.equal(await offer.count(), 0);
  const [{ plugins }] = (await gateway.api("GET", "route")).items;
  assert.match(JSON.stringify(plugins), /"module\/hello"/);
});
