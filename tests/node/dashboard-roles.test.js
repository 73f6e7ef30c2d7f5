// The dashboard for people who are no admins: it offers what they may do, and asks for nothing that they may not read.

import assert from "node:assert/strict";
import { test } from "node:test";
import { accessible, dashboard } from "./dashboard.js";

const keyOf = (name) => `key-of-${name}-1234567890`;
const keys = [
  { name: "ops" },
  { name: "guest", role: "viewer" },
  { name: "ann", namespaces: ["shop"] },
  { name: "bob", namespaces: ["shop"], hosts: ["*.shop.test"] },
  { name: "sign-up", role: "data", namespaces: ["shop"] },
];
const config = { admin: { auth: { type: "key", keys: keys.map((one) => ({ ...one, key: keyOf(one.name) })) } } };
const module = (namespace, text) => ({ namespace, name: "app", source: `export const requestHandler = () => ${text}` });

async function prepare(gateway) {
  gateway.key = keyOf("ops");
  for (const namespace of ["shop", "blog"]) {
    await gateway.api("POST", "apply", {
      namespaces: [{ name: namespace }],
      domains: [{ namespace, name: "app", patterns: [`${namespace}.test`] }],
      modules: [module(namespace, "'one'")],
      routes: [{ namespace, name: "app", paths: ["/**"], modules: ["app"] }],
    });
    const changes = { modules: [module(namespace, "'two'")] };
    await gateway.api("POST", "rollout", { namespace, steps: ["10%"], interval: "1h", changes });
  }
}

/** Logs in. `offers` opens a view, and returns the names of its buttons once it shows a text. */
async function visitor(t, name, firstView = "Overview") {
  const { gateway, page } = await dashboard(t, { config, prepare });
  await page.getByLabel("Key").fill(keyOf(name));
  await page.getByRole("button", { name: "Log in" }).click();
  await page.getByRole("heading", { level: 1, name: firstView }).waitFor();
  const failed = [];
  page.on("response", (response) => response.status() >= 400 && failed.push(`${response.status()} ${response.url()}`));
  const main = page.getByRole("main");
  async function offers(view, text) {
    await page.evaluate((view) => {
      document.querySelector("main").replaceChildren();
      location.hash = `#/${view}`;
    }, view);
    await main.getByText(text).first().waitFor();
    assert.deepEqual(failed, []);
    return (await main.locator("button:visible, a.button:visible").allTextContents()).join("|");
  }
  return { gateway, page, main, offers, failed };
}

test("a viewer sees all namespaces, and is offered no change", async (t) => {
  const { page, offers } = await visitor(t, "guest");
  assert.match(await page.getByRole("banner").innerText(), /Read-only\s*guest\s*viewer/i);
  for (const [view, text] of [
    ["resources", "blog"],
    ["resources/route/blog/app", "paths"],
    ["modules/blog/app", "Logs"],
    ["revisions/1", "shop/app"],
    ["rollouts/2", "Statistics for this step"],
  ]) {
    assert.doesNotMatch(await offers(view, text), /New|Edit|Delete|Save|Send|Roll|Undo|Promote|Record/, view);
  }
});

test("a team works in its namespace, and sees no other", async (t) => {
  const { gateway, page, main, offers } = await visitor(t, "ann");
  assert.match(await page.getByRole("banner").innerText(), /ann\s*editor of shop/i);
  await accessible(page);
  for (const [view, text, wanted, unwanted] of [
    ["resources", "shop.test", /New/],
    ["overview", "Rollout 1"],
    ["resources?kind=namespace", "shop", /all/, /New/],
    ["resources/namespace/-/shop", "name", /^/, /Edit|Delete/],
    ["resources/domain/shop/app", "patterns", /^/, /Edit|Delete/],
    ["resources/route/shop/app", "paths", /Delete.*Edit/],
    ["modules/shop/app", "Logs", /Record profile.*Send/],
    ["logs", "Minimum level"],
    ["revisions", "ops", /^/, /Roll back/],
    ["revisions/1", "shop/app", /^/, /Roll back/],
    ["rollouts", "shop/app"],
    ["rollouts/1", "Statistics for this step", /Promote/],
    ["explain", "Client IP", /Explain.*debug token/],
  ]) {
    const buttons = await offers(view, text);
    if (wanted) assert.match(buttons, wanted, view);
    if (unwanted) assert.doesNotMatch(buttons, unwanted, view);
    assert.doesNotMatch(await main.innerText(), /blog/, view);
  }
  await offers("resources/new?kind=consumer", "Valid");
  await main.getByRole("button", { name: "Save" }).click();
  await page
    .getByRole("dialog")
    .getByRole("button", { name: /Save|Create/ })
    .click();
  await page.getByRole("heading", { level: 1, name: "consumer shop/my-consumer" }).waitFor();
  assert.equal((await gateway.api("GET", "consumer/shop/my-consumer")).updated_by, "ann");
});

test("a team's new domain starts with its own host, and another host is an error in the form", async (t) => {
  const { main, offers } = await visitor(t, "bob");
  await offers("resources/new?kind=domain", /^Valid$/);
  await main.getByRole("combobox", { name: "patterns 1" }).fill("other.test");
  await main.getByText("1 error").waitFor();
  await main.locator(".form > .notes").getByText("not within your hosts").waitFor();
});

test("the role `data` manages consumers and documents, and is offered nothing else", async (t) => {
  const { gateway, page, main, offers, failed } = await visitor(t, "sign-up", "Consumers");
  await gateway.api("PUT", "collection/shop/orders", {});
  await gateway.api("PUT", "document/shop/orders/first-order", { data: {} });
  const links = await page.getByRole("navigation").getByRole("link").allTextContents();
  assert.deepEqual(links, ["Consumers", "Documents"]);
  assert.match(await offers("documents", "first-order"), /New document/);
  await accessible(page);
  assert.match(await offers("resources/document/shop/orders/first-order", "Details"), /Delete.*Edit/);
  await offers("resources/new?kind=consumer", "Valid");
  await main.getByRole("button", { name: "Save" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Create" }).click();
  await page.getByRole("heading", { level: 1, name: "consumer shop/my-consumer" }).waitFor();
  // The editor has checked that the name is free.
  assert.match(failed.splice(0).join(), /^404 [^,]*\/consumer\/shop\/my-consumer$/);
  assert.match(await offers("consumers", "my-consumer"), /New consumer/);
  const buttons = await offers("resources/consumer/shop/my-consumer", "Details");
  assert.match(buttons, /Disable.*Delete.*Edit/);
  assert.doesNotMatch(buttons, /Logs|Trace|Reset/);
});
