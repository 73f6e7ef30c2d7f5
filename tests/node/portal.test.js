// Follows the tutorial "Publish an API" with FastAPI, a real OpenID provider and Chromium.
// With SCREENSHOTS set to a folder, it also writes the tutorial's images.

import assert from "node:assert/strict";
import { delimiter, join } from "node:path";
import { test } from "node:test";
import { accessible, assertNoMarkup, MARKUP } from "./dashboard.js";
import { reservePort } from "./ports.js";
import { reader } from "./reader.js";
import * as world from "./world.js";

const PYTHON_PACKAGES = [process.env.PYTHONPATH, join(import.meta.dirname, "../../target/ci-tools/python")];

/** Follows steps 1 to 3, with the installed packages instead of downloads. */
async function publish(t) {
  const port = await reservePort();
  const replacements = {
    "pip install fastapi uvicorn": `export PYTHONPATH='${PYTHON_PACKAGES.filter(Boolean).join(delimiter)}'`,
    "npm install": "npm run --no-update-notifier postinstall",
    "--port 3000": `--port ${port}`,
    ":3000/": `:${port}/`,
  };
  const operator = reader(t, "docs/start/publish-api.md", replacements);
  const { background, block, folder, run, serve } = operator;
  folder.link("node_modules/swagger-ui-dist", join(import.meta.dirname, "node_modules/swagger-ui-dist"));
  folder.write({ "shop.py": block("FastAPI("), "api.yaml": block("require_auth").replace(":3000", `:${port}`) });
  // The portal has its own manifest, and must not need esbuild.
  await run("rm package.json node_modules/.bin");
  background(block("uvicorn"));
  const site = await serve(block("dgate serve"));
  const provider = await world.provider(site, "your-client-secret");
  t.after(provider.close);
  replacements["https://id.example.com"] = provider.url;
  await run("curl -sSf --retry 90 --retry-delay 1 --retry-connrefused http://127.0.0.1:3000/openapi.json");
  assert.doesNotMatch(await run(block("module new") + block("-f api.yaml")), /warning/);
  return { ...operator, site };
}

async function screenshot(page, name) {
  if (process.env.SCREENSHOTS) await page.screenshot({ path: `${process.env.SCREENSHOTS}/portal-${name}.png` });
}

test("a customer reads the reference, creates a key, reaches the quota and revokes the key", async (t) => {
  const { block, run, serve, site, stop } = await publish(t);
  const browser = await world.browser();
  t.after(() => browser.close());
  const page = await browser.newPage({ viewport: { width: 1000, height: 580 } });
  const pageErrors = [];
  page.on("pageerror", (error) => pageErrors.push(error.stack));
  page.on("console", (line) => /Content.Security.Policy/.test(line.text()) && pageErrors.push(line.text()));
  page.on("dialog", (dialog) => dialog.accept());
  const press = (name) => page.getByRole("button", { name }).first().click();
  const follow = (name) => page.getByRole("link", { name }).click();
  const call = (key, limit = 2) => run(`KEY=${key}\n${block("$KEY").replace("limit=2", `limit=${limit}`)}`);
  async function createKey(name) {
    await page.getByLabel("Key name").fill(name);
    await press("Create key");
    await page.getByRole("cell", { name, exact: true }).waitFor();
    return page.getByLabel("Your new key").inputValue();
  }

  await page.goto(`${site}/portal`);
  await page.getByText("List Teas").waitFor();
  await screenshot(page, "reference");
  assert.match(await call(""), /^HTTP\S+ 401/);

  await follow("API keys");
  await follow("Log in");
  await page.fill("[name=login]", "ann");
  await page.fill("[name=password]", "any");
  await press("Sign-in");
  await press("Continue");
  const key = await createKey("Laptop");
  await screenshot(page, "keys");
  const secondKey = await createKey(MARKUP);
  await assertNoMarkup(page);
  await accessible(page);
  const crossSite = { headers: { origin: "https://other.example", "x-requested-with": "fetch" }, data: { name: "a" } };
  assert.equal((await page.request.post(`${site}/portal/api/keys`, crossSite)).status(), 403);

  await follow("API reference");
  await press("Authorize");
  await page.locator(".auth-container input").fill(key);
  await press("Apply credentials");
  await page.locator(".auth-container").getByText("Close").click();
  await page.getByText("List Teas").click();
  const [sent] = await Promise.all([page.waitForRequest(`${site}/v1/**`), press("Execute")]);
  await page.getByText("Sencha").waitFor();
  assert.equal(await sent.headerValue("cookie"), null);

  assert.match(await call(key, 0), /^HTTP\S+ 400.*"name":"limit"/s);
  assert.match(await call(key), /\["Assam","Oolong"\]/);
  assert.match(await call(secondKey), /^HTTP\S+ 200/);
  assert.match(await call(key), /^HTTP\S+ 429/);
  await run("dgate plugin add route shop acl allow=pro");
  assert.match(await run(block("plan=pro").replace("=pro", "=por"), 78), /"por" is not one of/);
  assert.match(await run(block("plan=pro")), /ann +module\/portal-keys/);
  assert.match(await call(key), /^HTTP\S+ 200/);

  const passphrase = "DGATE_BACKUP_PASSPHRASE=passphrase-for-the-portal-test";
  await run(`${passphrase} dgate backup portal.backup`);
  await follow("API keys");
  await press("Revoke Laptop");
  await page.getByText("Laptop").waitFor({ state: "detached" });
  assert.equal(await page.getByLabel("Your new key").inputValue(), "");
  assert.match(await call(key), /^HTTP\S+ 401/);
  assert.deepEqual(pageErrors, []);
  await page.close();

  await run(`${passphrase} dgate restore --prune portal.backup`);
  assert.match(await call(key), /^HTTP\S+ 401/);
  assert.match(await call(secondKey), /^HTTP\S+ 200/);

  // Revision 2 precedes the sign-up, the revocation and the suspension.
  await run(`${block("suspended")}dgate rollback 2`);
  await stop();
  await serve(block("dgate serve"));
  assert.match(await call(key), /^HTTP\S+ 401/);
  assert.match(await call(secondKey), /^HTTP\S+ 403.*suspended/s);
});
