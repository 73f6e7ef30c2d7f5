// What people do with the dashboard, in a real browser. dashboard-editing.test.js has the views that edit.

import assert from "node:assert/strict";
import { exec } from "node:child_process";
import { readdirSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { SignJWT } from "jose";
import { accessible, assertNoMarkup, dashboard, MARKUP, open } from "./dashboard.js";
import { configured } from "./gateway.js";
import { listen } from "./world.js";

const KEY = "key-of-ann-1234567890";
const keyOf = (name, key = KEY) => ({ type: "key", keys: [{ name, key }] });

const answering = (text) => ({
  name: "shop",
  source: `export const requestHandler = () => ${JSON.stringify(text)};\n`,
});
const SHOP = { modules: [answering("one")], routes: [{ name: "shop", paths: ["/shop/**"], modules: ["shop"] }] };

/** Revisions 1 and 2, in which the shop responds with `one` and `two`. */
async function twoRevisions(gateway) {
  await gateway.api("POST", "apply?message=first", SHOP);
  await gateway.api("POST", "apply?message=second", { modules: [answering("two")] });
}

const visit = async (gateway, path, init) => (await fetch(gateway.proxy + path, init)).text();
const click = (scope, name) => scope.getByRole("button", { name, exact: true }).click();
const follow = (scope, name) => scope.getByRole("link", { name }).first().click();
const shows = (scope, text) => scope.getByText(text).first().waitFor();
const titled = (page, name) => page.getByRole("heading", { level: 1, name }).waitFor();
const goTo = (page, hash) => page.evaluate((hash) => location.assign(hash), hash);

test("the binary has every file of the page, and they are below 400 KB", async (t) => {
  const gateway = await configured();
  t.after(gateway.close);
  const html = await (await fetch(gateway.admin)).text();
  const folder = /dashboard\/\w+\//.exec(html)[0];
  const files = readdirSync(join(import.meta.dirname, "../../dgate/manage/admin/src/dashboard/page"), {
    recursive: true,
  });
  let bytes = html.length;
  for (const file of files.filter((name) => /\.(ts|css|svg)$/.test(name))) {
    const response = await fetch(`${gateway.admin}/${folder}${file}`);
    const body = Buffer.from(await response.arrayBuffer());
    assert.equal(response.status, 200, `is ${file} in files.rs? ${body}`);
    bytes += body.length;
  }
  t.diagnostic(`${bytes} bytes without compression`);
  assert.ok(bytes > 50_000 && bytes < 400_000, `${bytes} bytes`);
});

test("a failing request leads from the chart to the log, its explanation and its timing", async (t) => {
  const upstream = await listen((req) => req.destroy());
  t.after(upstream.close);
  const resources = {
    services: [{ name: "orders", urls: [upstream.url] }],
    routes: [
      { name: "order", paths: ["/orders/{id}"], methods: ["GET"], service: "orders" },
      { name: "cancel", paths: ["/orders/{id}"], methods: ["DELETE"], service: "orders" },
    ],
  };
  const { gateway, page } = await dashboard(t, { config: { resources } });
  await visit(gateway, "/unknown");
  await visit(gateway, "/orders/it's", { headers: { "x-request-id": "../a/b?c#%41" } });
  await shows(page.getByRole("table", { name: "Failing routes" }), "order");
  const bar = page.getByRole("region", { name: "Requests per second" }).locator(".bars.red");
  await bar.waitFor();
  // The bar moves with each new point, so nothing may happen between its measurement and the click.
  await bar.evaluate((path) => {
    const { x, width } = path.getBoundingClientRect();
    path.dispatchEvent(new MouseEvent("click", { bubbles: true, clientX: x + width / 2 }));
  });

  const line = page.getByRole("link", { name: /^GET .*orders/ });
  await line.waitFor();
  assert.equal(await page.getByLabel("Status").inputValue(), "5xx");
  assert.equal(await page.getByText("/unknown").count(), 0);
  await line.click();
  await titled(page, "502 GET /orders/it's");
  await shows(page, "request failed");

  await follow(page, "Explain this request");
  await shows(page, "id = it's");
  await shows(page, `${upstream.url}/orders/it's`);
  await shows(page.getByRole("table", { name: "Why other routes lost" }), "cancel");

  await click(page, "Create a debug token");
  const { stdout } = await promisify(exec)(`${await page.getByText(/^curl /).innerText()} --noproxy '*'`);
  assert.match(stdout, /server-timing: .*total;dur=/i);
  await follow(page, "open its timing");
  await shows(page.getByRole("table", { name: "Timing" }), "attempt");
});

test("the log is live, keeps its filters in the URL, and searches beyond its first page", async (t) => {
  const prepare = async (gateway) => {
    await visit(gateway, "/shop/needle");
    // Workers hand over their records in batches, so only a read makes this one the oldest.
    while (!JSON.stringify(await gateway.api("GET", "logs")).includes("needle"));
    for (let round = 0; round < 12; round++) {
      await Promise.all(Array.from({ length: 10 }, () => visit(gateway, "/shop/hay")));
    }
  };
  const { gateway, page } = await dashboard(t, { config: { resources: SHOP }, prepare, at: "#/logs?route=shop" });
  await shows(page, "/shop/hay");
  assert.equal(await page.getByText("/shop/needle").count(), 0);
  await click(page, "Show older lines");
  await shows(page, "/shop/needle");

  await page.getByLabel("Text").fill("NEEDLE");
  await page.getByText("/shop/hay").first().waitFor({ state: "detached" });
  await page.mouse.move(0, 0);
  await page.reload();
  await shows(page, "/shop/needle");
  await visit(gateway, "/shop/needle-new");
  await shows(page, "/shop/needle-new");
  assert.equal(await page.locator("tbody tr").count(), 2);

  await goTo(page, "#/logs?status=teapot");
  await shows(page.getByRole("alert"), "status");
  await page.getByLabel("Status").selectOption("4xx");
  await shows(page, "No line matches");
});

test("a rollout is watched, paused and promoted", async (t) => {
  const prepare = async (gateway) => {
    await gateway.api("POST", "apply", SHOP);
    const changes = { modules: [answering("two")] };
    await gateway.api("POST", "rollout", { steps: ["10%", "50%"], interval: "1h", sticky: "none", changes });
  };
  const { gateway, page } = await dashboard(t, { prepare });
  await follow(page, "Rollout 1");
  await shows(page, /in (59m|1h).* at the earliest/);
  await shows(page.getByLabel("Changes of module default/shop"), '"two"');
  await page.getByRole("button", { name: "Pause" }).focus();
  for (let number = 0; number < 7; number++) await visit(gateway, "/shop/");
  await page.waitForFunction(() => {
    const cells = document.querySelectorAll("table[aria-label=Statistics] tbody tr:nth-child(-n+2) td:nth-child(3)");
    return [...cells].reduce((sum, cell) => sum + Number(cell.textContent), 0) === 7;
  });
  // The focus has survived the updates.
  await page.keyboard.press("Enter");
  await titled(page, "Rollout 1 paused");
  await click(page, "Resume");
  await titled(page, "Rollout 1 running");
  await click(page, "Next step");
  await click(page.getByRole("dialog"), "End step 1");
  await shows(page.locator("[aria-current=step]"), "50%");
  await click(page, "Promote");
  await click(page.getByRole("dialog"), "Promote rollout 1");
  await titled(page, "Rollout 1 completed");
  assert.equal(await visit(gateway, "/shop/"), "two");

  await gateway.api("POST", "rollout", { steps: ["shadow", "50%"], changes: { modules: [answering("three")] } });
  await goTo(page, "#/rollouts/2");
  await shows(page, "Differences in shadow responses");
  await click(page, "Abort");
  await click(page.getByRole("dialog"), "Abort rollout 2");
  await titled(page, "Rollout 2 aborted");
});

test("a rollback has a preview, and is refused if the preview is out of date", async (t) => {
  const { gateway, page } = await dashboard(t, { prepare: twoRevisions, at: "#/revisions" });
  const dialog = page.getByRole("dialog");
  await click(page, "Roll back to 1");
  await shows(dialog.getByLabel("Changes of module default/shop"), '"one"');
  await gateway.api("POST", "apply", { routes: [{ name: "late", paths: ["/late"], modules: ["shop"] }] });
  await click(dialog, "Roll back");
  await shows(dialog, "has changed since this preview");
  assert.equal(await visit(gateway, "/late"), "two");
  await click(dialog, "Cancel");

  await click(page, "Roll back to 1");
  await shows(dialog, "delete route default/late");
  await dialog.getByLabel("Message").fill("two was wrong");
  await click(dialog, "Roll back");
  await titled(page, "Revision 4 current");
  await shows(page, "two was wrong");
  assert.equal(await visit(gateway, "/shop/"), "one");

  await follow(page, "Revisions");
  await page.getByLabel("From revision").fill("1");
  await click(page, "Compare");
  await shows(page, "No difference");
  await page.getByLabel("From revision").fill("3");
  await page.getByLabel("To revision").fill("1");
  await click(page, "Compare");
  await shows(page, "delete route default/late");
});

test("a revision shows a bundled module without its source map", async (t) => {
  const bundled = (text, map) => {
    const { name, source } = answering(text);
    return { modules: [{ name, source: `${source}//# sourceMappingURL=data:application/json;base64,${map}\n` }] };
  };
  const prepare = async (gateway) => {
    await gateway.api("POST", "apply", bundled("one", "AAAA"));
    await gateway.api("POST", "apply", bundled("two", "CAAC"));
    await gateway.api("POST", "apply", bundled("two", "EAAE"));
  };
  const { page } = await dashboard(t, { prepare, at: "#/revisions/2" });
  const changes = page.getByLabel("Changes of module default/shop");
  await shows(changes, '"two"');
  assert.doesNotMatch(await changes.textContent(), /base64/);
  await goTo(page, "#/revisions/3");
  await shows(page, "Only the source map differs.");
});

test("an undo reverts one revision, and a resource shows its author and its owner", async (t) => {
  const prepare = async (gateway) => {
    await twoRevisions(gateway);
    await gateway.api("POST", "apply?owner=late-repo", {
      routes: [{ name: "late", paths: ["/late"], modules: ["shop"] }],
    });
  };
  const { gateway, page } = await dashboard(t, { prepare, at: "#/revisions/2" });
  const dialog = page.getByRole("dialog");
  await click(page, "Undo 2");
  await shows(dialog.getByLabel("Changes of module default/shop"), '"one"');
  await click(dialog, "Undo");
  await titled(page, "Revision 4 current");
  assert.equal(await visit(gateway, "/late"), "one");

  await goTo(page, "#/revisions/2");
  await click(page, "Undo 2");
  await shows(page, "has changed in revision 4");
  await goTo(page, "#/resources/route/default/late");
  await shows(page, "Changed by");
  await shows(page, "late-repo");
});

test("every view keeps markup as text, hides secrets, fits a phone and passes axe", async (t) => {
  const source = `export function requestHandler() { console.warn(${JSON.stringify(MARKUP)}); throw new Error(${JSON.stringify(MARKUP)}); }`;
  const prepare = async (gateway) => {
    gateway.key = KEY;
    await gateway.api("POST", `apply?message=${encodeURIComponent(MARKUP)}`, {
      secrets: [{ name: "token", data: "never-shown" }],
      modules: [{ name: "shop", source }],
      routes: [{ name: "a".repeat(60), paths: ["/{item}"], modules: ["shop"], tags: [MARKUP] }],
    });
    await gateway.api("POST", "apply", { secrets: [{ name: "token", data: "never-shown-either" }] });
    await gateway.api("POST", "rollout", { message: MARKUP, steps: ["0%"], changes: { modules: [answering(MARKUP)] } });
    const headers = { "x-request-id": "marked", "user-agent": MARKUP, referer: MARKUP };
    await visit(gateway, `/${encodeURIComponent(MARKUP)}`, { headers });
  };
  const { page } = await dashboard(t, { config: { admin: { auth: keyOf(MARKUP) } }, prepare });
  await page.getByLabel("Key").fill(KEY);
  await accessible(page);
  await click(page, "Log in");
  await shows(page.getByRole("banner"), MARKUP);
  await titled(page, "Overview");
  const marked = encodeURIComponent(MARKUP);
  const views = [
    ["overview", "Busiest routes"],
    ["logs", MARKUP],
    ["logs?request=marked", MARKUP],
    ["revisions", MARKUP],
    ["revisions/1", MARKUP],
    ["revisions/2", "Only sensitive fields differ"],
    ["rollouts", MARKUP],
    ["rollouts/1", MARKUP],
    [`explain?url=${encodeURIComponent(`http://localhost/${marked}`)}`, MARKUP],
    [`revisions/${marked}`, MARKUP],
    [`${marked}/%`, "does not exist"],
  ];
  for (const [at, [view, text]] of views.entries()) {
    // Half of the views are checked in the dark on a phone, because axe takes its time.
    await page.emulateMedia({ colorScheme: at % 2 ? "dark" : "light" });
    await page.setViewportSize({ width: 360, height: 700 });
    const before = await page.$("main > div");
    await goTo(page, `#/${view}`);
    await page.waitForFunction((before) => !before.isConnected, before);
    await shows(page.getByRole("main"), text);
    await assertNoMarkup(page);
    assert.doesNotMatch(await page.content(), /never-shown/);
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= 360), `${view} is too wide`);
    if (at % 2 === 0) await page.setViewportSize({ width: 1280, height: 800 });
    await accessible(page);
  }
});

test("an empty gateway shows how to start, and the page follows a restart with other settings", async (t) => {
  const { gateway, page } = await dashboard(t);
  await page.getByRole("link", { name: "Add a service" }).waitFor();
  await twoRevisions(gateway);
  await follow(page, "Revisions");
  await page.getByRole("button", { name: "Roll back to 1" }).waitFor();
  await gateway.stop();
  await follow(page, "Overview");
  await shows(page, "Reconnecting");
  await gateway.restart({ admin: { watch_only: true } });
  await shows(page, "1 route");
  await shows(page, "Read-only");
  assert.equal(await page.getByText("Reconnecting").count(), 0);
  await follow(page, "Revisions");
  await shows(page, "second");
  assert.equal(await page.getByRole("button", { name: "Roll back" }).count(), 0);
  await goTo(page, "#/explain?url=/shop/a");
  await shows(page, "in revision 2");
  await click(page, "Create a debug token");
  await shows(page, `http://localhost:${new URL(gateway.proxy).port}/shop/a`);
});

test("a token that is no longer valid is asked for again, and the input stays", async (t) => {
  const auth = (secret) => ({ admin: { auth: { type: "jwt", algorithm: "HS256", secret } } });
  const token = (secret, expiry = "1h") =>
    new SignJWT({ sub: "ann" })
      .setProtectedHeader({ alg: "HS256" })
      .setExpirationTime(expiry)
      .sign(Buffer.from(secret));
  const [first, second] = ["1".repeat(32), "2".repeat(32)];
  const prepare = async (gateway) => {
    gateway.key = await token(first);
    await twoRevisions(gateway);
  };
  const { gateway, page } = await dashboard(t, { config: auth(first), prepare, at: "#/revisions/1" });
  await page.getByLabel("Token").fill(await token(first, 1));
  await page.keyboard.press("Enter");
  await shows(page, "invalid or has expired");
  await page.getByLabel("Token").fill(` Bearer ${gateway.key} `);
  await page.keyboard.press("Enter");
  await click(page, "Roll back to 1");
  await page.getByLabel("Message").fill("typed before the login");
  await gateway.reload(auth(second));
  await click(page.getByRole("dialog"), "Roll back");
  await shows(page, "no longer valid");
  await page.getByLabel("Token").fill(await token(second));
  await click(page, "Log in");
  await titled(page, "Revision 3 current");
  await shows(page, "typed before the login");
});

test("a password lasts for the tab, and until the logout", async (t) => {
  const password_hash = "$2b$04$6otyxLJztePVV2Qakyou2eOOTrjOSy5jA5mJG7oM0OViLeIaZRM1S";
  const auth = { type: "basic", users: [{ username: "Łukasz", password_hash }] };
  const { gateway, page } = await dashboard(t, { config: { admin: { auth } } });
  await page.getByLabel("User name").fill("Łukasz");
  await page.getByLabel("Password").fill("wrong");
  await click(page, "Log in");
  await shows(page, "password is wrong");
  await page.getByLabel("Password").fill("open sesame");
  await click(page, "Log in");
  await titled(page, "Overview");
  await page.reload();
  await titled(page, "Overview");
  const other = await page.context().newPage();
  await other.goto(gateway.admin);
  await other.getByLabel("Password").waitFor();
  await other.close();
  await click(page, "Log out");
  await page.getByLabel("Password").waitFor();
});

test("behind a proxy with a path prefix, writes work once its address is configured", async (t) => {
  const gateway = await configured();
  t.after(gateway.close);
  const front = await configured();
  t.after(front.close);
  await front.api("POST", "apply", {
    services: [{ name: "admin", urls: [gateway.admin] }],
    routes: [{ name: "admin", paths: ["/ops/dgate/**"], service: "admin", strip_path: true }],
  });
  await gateway.api("POST", "apply", { namespaces: [{ name: "ops" }] });
  await twoRevisions(gateway);
  const public_url = `${front.proxy}/ops/dgate/`;
  const page = await open(t, `${public_url}#/revisions/2/`);
  await click(page, "Roll back to 2");
  await shows(page, "set admin.public_url");
  await gateway.reload({ admin: { public_url } });
  await click(page, "Roll back to 2");
  await click(page.getByRole("dialog"), "Roll back");
  await titled(page, "Revision 4 current");

  await page.route("**/api/**", (route) => route.fulfill({ status: 302, headers: { location: "/login" } }));
  await follow(page, "Revisions");
  await shows(page, "asks for a login");
  await page.unrouteAll();
  await shows(page, "second");
});

test("the overview reads no list of routes, and a hidden tab reads nothing", async (t) => {
  const routes = Array.from({ length: 200 }, (_, at) => ({ name: `r${at}`, paths: [`/${at}`], modules: ["shop"] }));
  const { page } = await dashboard(t, { prepare: (gateway) => gateway.api("POST", "apply", { ...SHOP, routes }) });
  await page.clock.install();
  await page.addInitScript(() => {
    const send = fetch;
    window.asked = [];
    window.fetch = (url, init) => asked.push(url.pathname) && send(url, init);
    window.hide = (value) => {
      Object.defineProperty(document, "hidden", { value, configurable: true });
      document.dispatchEvent(new Event("visibilitychange"));
      return asked.splice(0);
    };
  });
  await page.reload();
  await shows(page, "200 routes");
  const asked = await page.evaluate(() => hide(true));
  assert.deepEqual(new Set(asked), new Set(["/api/v1/status", "/api/v1/stats/figures", "/api/v1/budgets"]));
  await page.clock.runFor(10_000);
  assert.deepEqual(await page.evaluate(() => hide(false)), []);
  await page.waitForFunction(() => asked.length > 0);

  await goTo(page, "#/revisions/1");
  await page.getByRole("button", { name: /Show more \(18\d left\)/ }).waitFor();
});

test("a view of a release that is gone offers a reload", async (t) => {
  const { page } = await dashboard(t);
  await page.route("**/rollouts/view.ts", (route) => route.fulfill({ status: 404 }));
  await page.reload();
  await follow(page, "Rollouts");
  await shows(page, "it was upgraded");
  await page.unrouteAll();
  await click(page, "Reload");
  await shows(page, "No rollouts yet");
});
