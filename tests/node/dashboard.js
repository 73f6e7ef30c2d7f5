// Opens the dashboard of a real gateway in Chromium. A test fails if its page throws, violates its policy, opens an
// alert or asks another server.

import assert from "node:assert/strict";
import { after } from "node:test";
import axe from "axe-core";
import { configured } from "./gateway.js";
import * as world from "./world.js";

/** Text that makes an element and runs a script if a page takes it for HTML. */
export const MARKUP = `"'><img src=x onerror=alert(1) data-markup>`;

let browser;
after(async () => (await browser)?.close());

/** Starts a gateway with `config`, and opens the view `at`. `prepare` gets the gateway before that. */
export async function dashboard(t, { config, at = "", prepare, ...options } = {}) {
  const gateway = await configured(config);
  t.after(gateway.close);
  await prepare?.(gateway);
  return { gateway, page: await open(t, `${gateway.admin}/${at}`, options) };
}

/** Opens a URL in a new browser context with the `options` of Playwright. */
export async function open(t, url, options = {}) {
  browser ??= world.browser();
  const context = await (await browser).newContext({ viewport: { width: 1280, height: 800 }, ...options });
  const page = await context.newPage();
  const faults = [];
  page.on("pageerror", (error) => faults.push(error.stack));
  page.on("console", (line) => /Content.Security.Policy|Trusted/.test(line.text()) && faults.push(line.text()));
  page.on("request", (sent) => sent.url().startsWith(new URL(url).origin) || faults.push(sent.url()));
  page.on("dialog", (dialog) => {
    if (dialog.type() !== "beforeunload") faults.push(`${dialog.type()}: ${dialog.message()}`);
    return dialog.accept();
  });
  t.after(async () => {
    await context.close();
    assert.deepEqual(faults, []);
  });
  await page.goto(url);
  return page;
}

/** Fails if axe finds a serious or critical fault. */
export async function accessible(page) {
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(axe.source);
  const { violations } = await page.evaluate(() => window.axe.run({ resultTypes: ["violations"] }));
  const serious = violations.filter(({ impact }) => impact === "serious" || impact === "critical");
  const faults = serious.flatMap(({ id, nodes }) => nodes.map((node) => `${id}: ${node.html} ${node.failureSummary}`));
  assert.deepEqual(faults, [], page.url());
}

export async function assertNoMarkup(page) {
  assert.equal(await page.locator("[data-markup]").count(), 0, page.url());
}
