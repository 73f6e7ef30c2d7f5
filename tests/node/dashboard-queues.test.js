// The dashboard's page of a queue, and the editor with the fields of queues.

import assert from "node:assert/strict";
import { test } from "node:test";
import { accessible, assertNoMarkup, dashboard, MARKUP } from "./dashboard.js";

const press = (scope, name) => scope.getByRole("button", { name, exact: true }).click();
const shows = (scope, text) => scope.getByText(text).first().waitFor();
const rows = (page) => page.getByRole("table", { name: "Messages" }).locator("tbody tr");
const tile = (page, text) =>
  page
    .locator(".tiles > div")
    .filter({ hasText: new RegExp(`^${text}$`) })
    .waitFor();

const dead = { dead: true, attempts: 11, error: MARKUP };
const MESSAGES = { "a/1": dead, b: dead, c: dead, d: dead, later: { due: "2999-01-01T00:00:00Z" }, now: undefined };

async function queuePage(t, query = "") {
  const prepare = async (gateway) => {
    await gateway.api("PUT", "collection/default/jobs", { queue: true });
    for (const [id, delivery] of Object.entries(MESSAGES))
      await gateway.api("PUT", `document/default/jobs/${encodeURIComponent(id)}`, { data: id, delivery });
  };
  const { gateway, page } = await dashboard(t, { at: `#/resources/collection/default/jobs${query}`, prepare });
  const ids = async (state) => {
    const { items } = await gateway.api("GET", `document?namespace=default&collection=jobs&state=${state}`);
    return items.map(({ id }) => id);
  };
  return { gateway, page, ids };
}

test("an operator filters messages, and replays or deletes them", async (t) => {
  const { gateway, page, ids } = await queuePage(t);
  await tile(page, "Dead letters4");
  await tile(page, "Delayed1");
  assert.equal(await rows(page).count(), 6);
  assert.doesNotMatch(await page.getByRole("group", { name: "YAML" }).innerText(), /backlog/);
  await accessible(page);
  await assertNoMarkup(page);

  await page.getByLabel("State").selectOption("dead");
  await page.getByRole("button", { name: "Delete these 4…" }).waitFor();
  await press(rows(page).first(), "Replay…");
  await press(page.getByRole("dialog"), "Replay");
  await tile(page, "Ready2");
  assert.deepEqual(await ids("ready"), ["a/1", "now"]);

  // Another operator replays a message that this page still lists as dead.
  await press(page, "Delete these 3…");
  await gateway.api("PATCH", "document/default/jobs/c", { delivery: null });
  await press(page.getByRole("dialog"), "Delete");
  await shows(page, "Deleted 2 messages. Skipped 1 that changed meanwhile.");
  await shows(page, "There are no dead messages.");
  assert.deepEqual(await ids("ready"), ["a/1", "c", "now"]);

  await page.reload();
  await shows(page, "There are no dead messages.");
});

async function save(page) {
  await press(page, "Save…");
  await press(page.getByRole("dialog"), "Save");
  await page.getByRole("link", { name: "Edit", exact: true }).waitFor();
}

test("a queue is edited while its backlog changes", async (t) => {
  const { gateway, page } = await queuePage(t, "?edit=1");
  const editor = page.getByRole("textbox", { name: "YAML" });
  const yaml = await editor.inputValue();
  assert.doesNotMatch(yaml, /backlog/);
  await editor.fill(`${yaml}max_messages: 20\n`);
  await gateway.api("DELETE", "document/default/jobs/b");
  await save(page);
  const { queue, max_messages } = await gateway.api("GET", "collection/default/jobs");
  assert.deepEqual([queue, max_messages], [true, 20]);
});

test("the form edits a queue binding with a delay", async (t) => {
  const entry = (delay) => ({ name: "api", env: { JOBS: { queue: "jobs", delay } } });
  const bundle = {
    collections: [{ name: "jobs", queue: true }],
    modules: [{ name: "api", source: "export const requestHandler = () => 'ok';" }],
    routes: [{ name: "api", paths: ["/**"], modules: [entry("5s")] }],
  };
  const prepare = (gateway) => gateway.api("POST", "apply", bundle);
  const { gateway, page } = await dashboard(t, { at: "#/resources/route/default/api?edit=1", prepare });
  await page.getByLabel("delay", { exact: true }).fill("1m");
  await save(page);
  assert.deepEqual((await gateway.api("GET", "route/default/api")).modules, [entry("1m")]);
});
