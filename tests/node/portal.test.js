// Follows the tutorial "Publish an API" with FastAPI, a real OpenID provider and Chromium.
// With SCREENSHOTS set to a folder, it also writes the tutorial's images.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { delimiter, join } from "node:path";
import { test } from "node:test";
import { accessible, assertNoMarkup, MARKUP } from "./dashboard.js";
import { reservePort } from "./ports.js";
import { addReleasePackages } from "./project.js";
import { reader } from "./reader.js";
import * as world from "./world.js";

const PYTHON_PACKAGES = [process.env.PYTHONPATH, join(import.meta.dirname, "../../target/ci-tools/python")];

/** Follows steps 1 to 3, with the installed packages instead of downloads. */
async function publish(t) {
  const port = await reservePort();
  const replacements = {
    "pip install fastapi uvicorn": `export PYTHONPATH='${PYTHON_PACKAGES.filter(Boolean).join(delimiter)}'`,
    "--port 3000": `--port ${port}`,
    ":3000/": `:${port}/`,
  };
  const operator = reader(t, "docs/start/publish-api.md", replacements);
  const { background, block, folder, run, serve } = operator;
  folder.write({ "shop.py": block("FastAPI("), "api.yaml": block("require_auth").replace(":3000", `:${port}`) });
  addReleasePackages(folder);
  // The portal must not need esbuild, and npm must not write to the linked folder.
  await run("rm node_modules/.bin");
  background(block("uvicorn"));
  const site = await serve(block("dgate serve"));
  const provider = await world.provider(site, "your-client-secret");
  t.after(provider.close);
  replacements["https://id.example.com"] = provider.url;
  await run("curl -sSf --retry 90 --retry-delay 1 --retry-connrefused http://127.0.0.1:3000/openapi.json");
  assert.doesNotMatch(await run(block("npm install") + block("-f api.yaml")), /warning/);
  return { ...operator, site };
}

async function screenshot(page, name) {
  if (process.env.SCREENSHOTS) await page.screenshot({ path: `${process.env.SCREENSHOTS}/portal-${name}.png` });
}

test("a customer reads the reference, creates a key, reaches the quota and revokes the key", async (t) => {
  const { block, folder, run, serve, site, stop } = await publish(t);
  const browser = await world.browser();
  t.after(() => browser.close());
  const permissions = ["clipboard-read", "clipboard-write"];
  const page = await browser.newPage({ viewport: { width: 1200, height: 680 }, permissions });
  const pageErrors = [];
  page.on("pageerror", (error) => pageErrors.push(error.stack));
  page.on("console", (line) => /Content.Security.Policy/.test(line.text()) && pageErrors.push(line.text()));
  page.on("dialog", (dialog) => dialog.accept());
  const press = (name) => page.getByRole("button", { name }).first().click();
  const follow = (name) => page.getByRole("link", { name }).first().click();
  const call = (key, limit = 2) => run(`KEY=${key}\n${block("Key: $KEY").replace("limit=2", `limit=${limit}`)}`);
  async function createKey(name) {
    await page.getByLabel("Key name").fill(name);
    await press("Create key");
    await page.getByRole("cell", { name, exact: true }).waitFor();
    return page.getByLabel("Your new key").inputValue();
  }

  async function sendFromConsole() {
    await press("Test Request");
    const [sent] = await Promise.all([page.waitForRequest(`${site}/v1/**`), press(/^Send/)]);
    await page.getByText("Sencha").first().waitFor();
    return sent;
  }

  assert.equal((await page.goto(`${site}/portal/no/such/page`))?.status(), 404);
  await follow("home page");
  await follow("Quickstart →");
  await press("Copy");
  await page.getByRole("button", { name: "Copied" }).waitFor();
  assert.equal(await page.evaluate("navigator.clipboard.readText()"), "X-API-Key: key_…");

  await page.goto(`${site}/portal`);
  await page.getByRole("heading", { name: "Build with our API" }).waitFor();
  await accessible(page);
  await page.getByRole("searchbox").fill("retry-after");
  await follow(/^Quotas/);
  await page.getByRole("heading", { name: "Errors and limits" }).waitFor();
  await page.getByRole("searchbox").fill("teas");
  await follow(/^List Teas/);
  await page.getByRole("heading", { name: "List Teas" }).first().waitFor();
  await page.getByText("Python").first().waitFor();
  await screenshot(page, "reference");
  assert.match(await call(""), /^HTTP\S+ 401/);

  await follow("API keys");
  await follow("Log in");
  await page.fill("[name=login]", "ann");
  await page.fill("[name=password]", "any");
  await press("Sign-in");
  await press("Continue");
  const secondKey = await createKey("Production server");
  await page.getByLabel("Expiry").selectOption("30");
  const key = await createKey("Laptop");
  assert.equal(await page.getByRole("cell", { name: "No expiry" }).count(), 1);
  await press("Copy");
  await page.getByRole("button", { name: "Copied" }).waitFor();
  assert.equal(await page.evaluate("navigator.clipboard.readText()"), key);
  await accessible(page);
  const crossSite = { headers: { origin: "https://other.example", "x-requested-with": "fetch" }, data: { name: "a" } };
  assert.equal((await page.request.post(`${site}/portal/api/keys`, crossSite)).status(), 403);

  await follow("Try it in the console");
  await page.reload();
  const sent = await sendFromConsole();
  assert.deepEqual([await sent.headerValue("x-api-key"), await sent.headerValue("cookie")], [key, null]);

  assert.match(await call(key, 0), /^HTTP\S+ 400.*"name":"limit"/s);
  assert.match(await call(key), /\["Assam","Oolong"\]/);
  assert.match(await call(secondKey), /^HTTP\S+ 200/);
  assert.match(await call(key), /^HTTP\S+ 429/);
  await page.goto(`${site}/portal/keys`);
  await page.getByText("3 of 3 requests this month").waitFor();
  assert.equal(await page.getByRole("cell", { name: "Never" }).count(), 0);
  await screenshot(page, "keys");
  const leakedKey = await createKey(MARKUP);
  await press("Dark mode");
  await assertNoMarkup(page);
  await accessible(page);

  await run("dgate plugin add route shop acl allow=pro");
  assert.match(await run(block("plan=pro").replace("=pro", "=por"), 78), /data\/plan|data\.plan/);
  await run(block("plan=pro"));
  const lists = await run(block("--columns"));
  assert.match(lists, /^ann .*pro +Production server, Laptop/m);
  assert.match(lists, /ann +module\/portal-keys/);
  assert.match(await call(key), /^HTTP\S+ 200/);

  const passphrase = "DGATE_BACKUP_PASSPHRASE=passphrase-for-the-portal-test";
  await run(`${passphrase} dgate backup portal.backup`);
  await follow("API reference");
  await page.getByText(`…${leakedKey.slice(-4)}`).waitFor();
  const [, leakedId] = lists.match(new RegExp(`^(\\w+) +ann .* ${leakedKey.slice(-4)}\\b`, "m")) ?? [];
  await run(`KEY_ID=${leakedId}\n${block("revoked:=")}`);
  await follow("API keys");
  await page.getByText("4 of 100,000 requests this month").waitFor();
  assert.equal(await page.evaluate("sessionStorage.length"), 0, "the console forgets a revoked key");
  await press("Revoke Laptop");
  await page.getByText("Laptop").waitFor({ state: "detached" });
  assert.deepEqual(pageErrors, []);
  await page.close();

  await run(`${passphrase} dgate restore --prune portal.backup`);
  const statuses = await Promise.all([key, leakedKey, secondKey].map(async (one) => (await call(one)).split(" ")[1]));
  assert.deepEqual(statuses, ["401", "401", "200"]);

  // The API's file alone updates the reference.
  const document = readFileSync(join(folder.root, "openapi.json"), "utf8");
  folder.write({ "openapi.json": document.replace("List Teas", "List All Teas") });
  await run(block("-f api.yaml"));
  assert.match(await (await fetch(`${site}/portal/openapi.json`)).text(), /List All Teas/);

  await run("node_modules/.bin/dgate-portal");
  folder.write({
    "portal-pages/4-paging.md": "# Paging",
    "portal-pages/billing/1-invoices.md": "# Invoices",
    "portal-pages/terms.html": "<h1>Terms</h1>",
    "portal-pages/logo.svg": "<svg/>",
  });
  await run("node_modules/.bin/dgate-portal");
  // A failed build leaves the previous site intact.
  folder.write({ "portal-pages/draft.md": "No title" });
  assert.match(await run("node_modules/.bin/dgate-portal", 1), /^cannot build the portal: draft.md has no title.*\n$/);
  await run(`sed -i 's#node_modules/@dgate/developer-portal/public#portal-build/public#' portal.yaml`);
  await run(block("npm install").replace(/^(curl|npm|cp) .*/gm, ""));
  for (const path of ["paging", "billing/invoices", "terms", "logo.svg", "scalar.js"])
    assert.ok((await fetch(`${site}/portal/${path}`)).ok, path);

  // Revision 2 precedes the sign-up, the revocation and the suspension.
  await run(`${block("suspended:=")}dgate rollback 2`);
  await stop();
  await serve(block("dgate serve"));
  assert.match(await call(leakedKey), /^HTTP\S+ 401/);
  assert.match(await call(secondKey), /^HTTP\S+ 403.*suspended/s);

  await run(`dgate delete document portal-customers/ann\n${passphrase} dgate restore portal.backup`);
  assert.match(await call(secondKey), /^HTTP\S+ 401/);
});
