// The commands of docs/start/https.md, with a real provider and a real browser.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import * as world from "./world.js";

const SECRET = "a secret with +, % and :";
const started = [];
after(() => Promise.all(started.map((one) => one.close())));

async function start(promise) {
  started.push(await promise);
  return started.at(-1);
}

const app = await start(world.application());
const gateway = await start(world.gateway("--domain", "localhost:0", "--upstream", app.url));
const site = `https://localhost:${gateway.port}`;
const provider = await start(world.provider(site, SECRET));
const browser = await start(world.browser());

writeFileSync(join(gateway.cwd, "secret.txt"), `${SECRET}\n`);
gateway.run("put", "secret", "login", "data=@secret.txt");
const fields = [`issuer=${provider.url}`, "client_id=app", `client_secret=\${secret:login}`, "emails=*@example.com"];
gateway.run("plugin", "add", "route", "app", "oidc", ...fields);

async function open(context, path) {
  const page = await context.newPage();
  await page.goto(site + path);
  return page;
}

/** Fills in the forms of the provider. */
async function logIn(page, name) {
  await page.fill("[name=login]", name);
  await page.fill("[name=password]", "any");
  await page.click("text=Sign-in >> nth=-1");
  await page.click("text=Continue");
  await page.waitForURL(`${site}/**`);
}

async function loggedIn(name, path = "/") {
  const context = await browser.newContext({ ignoreHTTPSErrors: true });
  const page = await open(context, path);
  await logIn(page, name);
  return { context, page };
}

const shown = async (page) => JSON.parse(await page.innerText("pre"));
const statusOf = (page) => page.evaluate(async () => (await fetch("/data")).status);

/** Calls a function until it returns true. The time limit of the test ends it. */
async function until(condition) {
  while (!(await condition())) await sleep(200);
}

test("a login returns to the page, and the application gets the person", async () => {
  const { page } = await loggedIn("ann@example.com", "/orders?page=2&q=a%20b");
  const { url, headers } = await shown(page);
  assert.equal(url, "/orders?page=2&q=a%20b");
  assert.equal(headers["x-consumer-username"], "ann@example.com");
  assert.equal(headers["x-consumer-groups"], "staff");
  assert.equal(headers.host, `localhost:${gateway.port}`);
  assert.equal(headers.cookie, undefined);
  assert.equal(await page.evaluate(() => document.cookie), "");
});

test("another address gets 403", async () => {
  const { page } = await loggedIn("eve@other.test");
  assert.equal((await page.reload()).status(), 403);
});

test("several tabs log in side by side", async () => {
  const context = await browser.newContext({ ignoreHTTPSErrors: true });
  const tabs = [];
  for (const number of [0, 1, 2]) tabs.push(await open(context, `/tab/${number}`));
  for (const [number, tab] of tabs.entries()) {
    await tab.fill("[name=login]", "bob@example.com");
    await tab.fill("[name=password]", "any");
    await tab.click("text=Sign-in >> nth=-1");
    if (number === 0) await tab.click("text=Continue");
    await tab.waitForURL(`${site}/tab/${number}`);
    assert.equal((await shown(tab)).url, `/tab/${number}`);
  }
});

test("parallel requests survive refresh tokens that work once", async () => {
  const { page } = await loggedIn("cid@example.com");
  provider.grants.length = 0;
  await until(async () => {
    const statuses = await Promise.all(Array.from({ length: 8 }, () => statusOf(page)));
    assert.deepEqual(new Set(statuses), new Set([200]));
    return provider.grants.length >= 3;
  });
  assert.deepEqual(new Set(provider.grants), new Set(["refresh_token"]));
});

test("the logout ends the session here and at the provider", async () => {
  const { context, page } = await loggedIn("dan@example.com");
  const other = await open(context, "/oidc/logout");
  await other.click("text=Yes, sign me out");
  await other.waitForURL("**/session/end/success*");
  assert.equal(await statusOf(page), 401);
  await page.reload();
  assert.ok(await page.isVisible("[name=login]"));
});

test("after the session has expired, a script gets 401, and a page logs in again", async () => {
  gateway.run("plugin", "set", "route", "app", "oidc", "session=5s");
  const { page } = await loggedIn("eva@example.com", "/late");
  await until(async () => (await statusOf(page)) === 401);
  await page.reload();
  assert.equal((await shown(page)).url, "/late");
});
