// The developer portal in Chromium, over HTTPS and with the back/forward cache: several customers at one browser,
// failed requests and a phone's screen.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { cpSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, test } from "node:test";
import { chromium } from "playwright-core";
import * as world from "./world.js";

const PHONE = { width: 390, height: 500 };
const SECRET = "the-client-secret";

// The application returns the status that the test has chosen, and the headers that it received.
let status = 200;
const app = await world.listen((request, response) => {
  response.writeHead(status, { "content-type": "application/json", "www-authenticate": 'Key realm="api"' });
  response.end(JSON.stringify(request.headers));
});
const gateway = await world.gateway("--domain", "localhost:0", "--upstream", app.url);
const site = `https://localhost:${gateway.port}`;
const portal = `${site}/developer-portal/`;
const provider = await world.provider(site, SECRET, { client: { post_logout_redirect_uris: [portal] } });
const browser = await chromium.launch({
  ...world.browserOptions("--ignore-certificate-errors"),
  ignoreDefaultArgs: ["--disable-back-forward-cache"],
});
after(() => Promise.all([browser, provider, gateway, app].map((one) => one.close())));

const file = (name) => join(gateway.cwd, name);
cpSync(join(import.meta.dirname, "../../plugins/js/developer-portal"), gateway.cwd, { recursive: true });
symlinkSync(join(import.meta.dirname, "node_modules"), file("node_modules"));
execFileSync(process.execPath, ["scripts/build.js"], { cwd: gateway.cwd });
const variables = { OIDC_ISSUER: provider.url, OIDC_CLIENT_ID: "app", OIDC_CLIENT_SECRET: SECRET };
const resources = readFileSync(file("developer-portal.yaml"), "utf8");
writeFileSync(
  file("developer-portal.yaml"),
  resources.replace(/\$\{(OIDC_\w+).*?\}/g, (_, name) => variables[name]),
);
const paths = { "/teas": { get: { summary: "List teas", responses: { 200: { description: "The teas" } } } } };
writeFileSync(file("openapi.json"), JSON.stringify({ openapi: "3.1.0", info: { title: "Shop", version: "1" }, paths }));
writeFileSync(
  file("api.yaml"),
  `services:
  - name: teas
    urls: ["${app.url}"]
    plugins:
      - module/developer-portal-keys
      - &openapi { name: openapi, config: { document_file: openapi.json, publish: /developer-portal/openapi.json } }
      - { name: rate-limit, config: { limit: 1, period: month, by: consumer, enforce: false } }
  - name: cups
    urls: ["${app.url}"]
    plugins: [module/developer-portal-keys, { name: rate-limit, config: { limit: 1, period: month, by: consumer } }]
routes:
  - { name: teas, paths: [/teas], service: teas }
  - { name: cups, paths: [/cups], service: cups }
  - { name: document, paths: [/developer-portal/openapi.json], priority: 1, plugins: [*openapi] }
`,
);
gateway.run("delete", "route", "app");
gateway.run("apply", "-f", "developer-portal.yaml");
gateway.run("apply", "-f", "api.yaml");

const press = (page, name) => page.getByRole("button", { name }).first().click();
const follow = (page, name) => page.getByRole("link", { name }).first().click();
const call = async (page, path, key) =>
  (await page.request.get(site + path, { headers: { "x-api-key": key } })).status();

/** Opens a page in a new browser profile. The test fails if a script in any of the profile's tabs throws. */
async function open(t, path, viewport) {
  const context = await browser.newContext({ ignoreHTTPSErrors: true, viewport });
  const errors = [];
  context.on("weberror", (error) => errors.push(error.error().stack));
  context.on("dialog", (dialog) => dialog.accept());
  t.after(async () => {
    await context.close();
    assert.deepEqual(errors, []);
  });
  return openTab(context, path);
}

async function openTab(context, path) {
  const page = await context.newPage();
  await page.goto(portal + path);
  return page;
}

async function logIn(page, name) {
  await follow(page, "Log in");
  await page.fill("[name=login]", name);
  await page.fill("[name=password]", "any");
  await press(page, "Sign-in");
  await press(page, "Continue");
  await page.getByText(name).waitFor();
}

async function logOut(page) {
  await follow(page, "Log out");
  await press(page, "Yes, sign me out");
  await page.waitForURL(portal);
}

async function createKey(page, name) {
  await page.getByLabel("Key name").fill(name);
  await press(page, "Create key");
  await page.getByRole("button", { name: `Revoke ${name}` }).waitFor();
  return page.getByLabel("Your new key").inputValue();
}

/** A page on which a customer has logged in and created a key. */
async function customer(t, name, viewport) {
  const page = await open(t, "keys", viewport);
  await logIn(page, name);
  return { page, key: await createKey(page, "Laptop") };
}

/** Returns the response to a request from the console, which must be open. */
async function send(page) {
  const [response] = await Promise.all([page.waitForResponse(`${site}/teas`), press(page, /^Send/)]);
  return response;
}

/** The key that the console sends. */
async function keyOfConsole(page) {
  await press(page, "Test Request");
  return (await (await send(page)).request().headerValue("x-api-key")) || null;
}

async function assertOnScreen(locator) {
  const { x, y, width, height } = await locator.boundingBox();
  const isInside = x >= 0 && y >= 0 && x + width <= PHONE.width && y + height <= PHONE.height;
  assert.ok(isInside, JSON.stringify({ x, y, width, height }));
}

/** Playwright's own `goBack` does not support the back/forward cache. */
const goBack = (page, steps = 1) => page.evaluate((steps) => void setTimeout(() => history.go(-steps)), steps);

/** Records in the tab's storage what each page shows when the back/forward cache restores it. */
function recordRestoredPages() {
  addEventListener("pageshow", ({ persisted }) => {
    if (persisted) sessionStorage.setItem(`restored ${location.pathname}`, document.body.textContent);
  });
}

const restoredText = (page) => page.evaluate(() => sessionStorage.getItem(`restored ${location.pathname}`));

test("over HTTPS, the session is in a secure cookie that neither scripts nor the API get", async (t) => {
  const { page, key } = await customer(t, "ann@example.com");
  const context = page.context();
  const cookies = await context.cookies(site);
  assert.notDeepEqual(cookies, []);
  for (const { name, secure, httpOnly, sameSite, domain } of cookies) {
    assert.match(name, /^__Host-/);
    assert.deepEqual([secure, httpOnly, sameSite, domain], [true, true, "Lax", "localhost"]);
  }
  assert.equal(await page.evaluate("document.cookie"), "");
  const received = await (await page.request.get(`${site}/teas`, { headers: { "x-api-key": key } })).json();
  assert.deepEqual([received["x-consumer-username"], received.cookie], ["ann@example.com", undefined]);

  await logOut(page);
  assert.deepEqual(await context.cookies(site), []);
  await context.addCookies(cookies);
  assert.equal((await page.request.get(`${portal}api/keys`)).status(), 401, "a copy of the cookie is rejected");
});

test("Back shows the current usage, and nothing of the previous customer", async (t) => {
  const page = await open(t, "keys");
  await page.addInitScript(recordRestoredPages);
  await logIn(page, "bob@example.com");
  const key = await createKey(page, "Laptop");
  await follow(page, "Guides");
  await call(page, "/cups", key);
  await goBack(page);
  await page.getByText("1 of 1 requests").waitFor();
  assert.doesNotMatch(await restoredText(page), /bob@|Laptop|of 1/);

  await follow(page, "API reference");
  await page.getByText(`…${key.slice(-4)}`).waitFor();
  await page.getByText("List teas").first().waitFor();
  await follow(page, "Guides");
  await goBack(page);
  await page.getByText(`…${key.slice(-4)}`).waitFor();
  assert.equal(await restoredText(page), "");
  const position = await page.evaluate("history.length - 1");

  await follow(page, "API keys");
  await logOut(page);
  await follow(page, "API keys");
  await logIn(page, "cid@example.com");
  await goBack(page, (await page.evaluate("history.length")) - position);
  assert.equal(await keyOfConsole(page), null);
  await goBack(page);
  await page.getByText("cid@example.com").waitFor();
  assert.doesNotMatch(await page.content(), /bob@|Laptop/);
});

test("a logout in one tab clears the other tabs", async (t) => {
  const { page, key } = await customer(t, "dan@example.com");
  await follow(page, "Try it in the console");
  assert.equal(await keyOfConsole(page), key);
  const keys = await openTab(page.context(), "keys");
  await createKey(keys, "Server");
  const guide = await openTab(page.context(), "keys");
  await createKey(guide, "Phone");
  await follow(guide, "Guides");
  await guide.getByRole("heading", { name: "Build with our API" }).waitFor();

  await Promise.all([page.waitForEvent("load"), logOut(await openTab(page.context(), "keys"))]);
  await keys.getByRole("link", { name: "Log in" }).waitFor();
  assert.doesNotMatch(await keys.content(), /dan@|Laptop/);
  assert.equal(await keys.locator("#key").inputValue(), "");
  for (const tab of [page, keys, guide]) assert.equal(await tab.evaluate("sessionStorage.length"), 0);
  assert.equal(await keyOfConsole(page), null);
});

test("the console keeps its key after the application's 401, but not after a revocation or the session", async (t) => {
  const { page, key } = await customer(t, "eva@example.com");
  const notice = page.getByText(`…${key.slice(-4)}`);
  await follow(page, "Try it in the console");
  await press(page, "Test Request");
  status = 401;
  t.after(() => (status = 200));
  assert.equal((await send(page)).status(), 401);
  await page.getByText("x-consumer-username").first().waitFor();
  assert.ok(await notice.isVisible());
  gateway.run("patch", "document", "developer-portal-customers/eva@example.com", "data.keys:=[]");
  await send(page);
  await notice.waitFor({ state: "hidden" });

  await page.goto(`${portal}keys`);
  await createKey(page, "Server");
  await page.context().clearCookies();
  await follow(page, "Try it in the console");
  assert.equal(await keyOfConsole(page), null);
});

test("a failed revocation is reported on a phone's screen, and the list is reloaded", async (t) => {
  const { page, key } = await customer(t, "fay@example.com", PHONE);
  const alert = page.getByRole("alert");
  await createKey(page, "Server");
  await page.route("**/api/keys?id=*", (route) => route.abort(), { times: 1 });
  await press(page, "Revoke Server");
  await alert.getByText('Could not revoke "Server"').waitFor();
  await assertOnScreen(alert);

  // The server applies this request, but its response is lost.
  await page.route("**/api/keys?id=*", (route) => route.fetch().then(() => route.abort()), { times: 1 });
  await press(page, "Revoke Server");
  await page.getByRole("button", { name: "Revoke Server" }).waitFor({ state: "detached" });
  assert.ok(await alert.isHidden());

  await page.context().clearCookies();
  await press(page, "Revoke Laptop");
  await alert.getByText("The key was not revoked, because your session has ended").waitFor();
  await assertOnScreen(alert);
  await assertOnScreen(page.getByRole("link", { name: "Log in" }));
  assert.equal(await call(page, "/teas", key), 200);
});

test("each quota names its API, and only an enforced limit can be reached", async (t) => {
  const { page, key } = await customer(t, "gus@example.com");
  const statuses = [];
  for (const path of ["/teas", "/teas", "/cups", "/cups"]) statuses.push(await call(page, path, key));
  assert.deepEqual(statuses, [200, 200, 200, 429]);
  await page.reload();
  const card = (name) => page.locator(".quota", { has: page.getByRole("heading", { name }) }).innerText();
  assert.match(await card("cups"), /1 of 1 requests this month\s+Limit reached/);
  assert.match(await card("teas"), /2 of 1 requests this month\s+Requests above this amount are allowed/);
});

test("the search recovers from network failures, and fits a phone's screen", async (t) => {
  const page = await open(t, "", PHONE);
  await page.route("**/*.json", (route) => route.abort(), { times: 2 });
  await page.getByRole("searchbox").fill("t");
  await page.getByText("The search could not be loaded").waitFor();
  await page.getByRole("searchbox").fill("teas");
  await page.getByRole("link", { name: "List teas" }).waitFor();
  await assertOnScreen(page.locator("#results"));
});

test("the keys page works in a layout without the header's controls", async (t) => {
  const page = await open(t, "");
  const html = readFileSync(file("public/developer-portal/keys.html"), "utf8").replace(/<header.*<\/header>/s, "");
  writeFileSync(file("public/developer-portal/bare.html"), html);
  gateway.run("apply", "-f", "developer-portal.yaml");
  await page.goto(`${portal}bare`);
  await page.getByRole("link", { name: "Log in" }).waitFor();
});
