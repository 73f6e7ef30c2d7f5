// The dashboard shows what is left of each quota.

import assert from "node:assert/strict";
import { test } from "node:test";
import { accessible, dashboard } from "./dashboard.js";

const PROVIDER = "export const requestHandler = () => ({ model: 'm', usage: { prompt_tokens: 400000 } });";
const keyOf = (name) => `${name}-0123456789abcdef`;

async function prepare(gateway) {
  const plans = Object.entries({ ann: 50, bob: 3, cy: 4.5 });
  const consumers = plans.map(([name, plan]) => ({ name, credentials: [{ key: keyOf(name) }], metadata: { plan } }));
  const plugins = [
    "key-auth",
    { name: "token-usage", config: { prices: { m: { input: 10, output: 10 } } } },
    { name: "rate-limit", config: { count: "cost", limit: 1, window: "30d", by: "consumer", limit_from: "plan" } },
    { name: "rate-limit", config: { count: "tokens", limit: 50_000_000, window: "30d", by: "global" } },
  ];
  const routes = [{ name: "chat", paths: ["/**"], modules: ["provider"], plugins }];
  await gateway.api("POST", "apply", { consumers, routes, modules: [{ name: "provider", source: PROVIDER }] });
  for (const { name } of consumers) {
    await (await fetch(gateway.proxy, { method: "POST", headers: { apikey: keyOf(name) } })).text();
  }
}

test("the overview has the lowest quotas first, and a consumer has its own, also on a phone", async (t) => {
  const viewport = { width: 360, height: 700 };
  const { page } = await dashboard(t, { prepare, viewport });
  const table = page.getByRole("table", { name: "Quotas" });
  assert.match(await table.innerText(), /bob.*used up.*cy.*ann.*46.*50 in 30d.*Shared by all/s);
  const { x, width } = await table.boundingBox();
  assert.ok(x + width <= viewport.width);
  await accessible(page);
  await page.evaluate(() => location.assign("#/resources/consumer/default/ann"));
  await table.getByText("bob").waitFor({ state: "detached" });
  assert.match(await table.locator("tbody tr").innerText(), /^ann.*46/s);
});

test("the overview and a consumer's page show the plan, including an unlimited one", async (t) => {
  async function prepare(gateway) {
    const quota = { name: "rate-limit", config: { limit: 1, period: "month", plans: { pro: 4, enterprise: "none" } } };
    const routes = [{ name: "api", paths: ["/**"], plugins: ["key-auth", quota, "mock"] }];
    const member = (name, group) => ({ name, groups: [group], credentials: [{ key: keyOf(name) }] });
    await gateway.api("POST", "apply", { consumers: [member("ann", "pro"), member("eve", "enterprise")], routes });
    await (await fetch(gateway.proxy, { headers: { apikey: keyOf("eve") } })).text();
  }
  const { page } = await dashboard(t, { prepare });
  const table = page.getByRole("table", { name: "Quotas" });
  assert.match(await table.innerText(), /ann.*4 requests per month \(pro\).*eve.*Unlimited \(enterprise\)/s);
  await page.evaluate(() => location.assign("#/resources/consumer/default/eve"));
  await page.getByRole("img", { name: "1 requests (enterprise)" }).waitFor();
});

test("a consumer's page shows its quota and usage, and resets and disables it", async (t) => {
  let send;
  async function prepare(gateway) {
    const quota = { name: "rate-limit", config: { limit: 2, period: "month", by: "consumer" } };
    const routes = [{ name: "api", paths: ["/**"], plugins: ["key-auth", quota, "mock"] }];
    await gateway.api("POST", "apply", { consumers: [{ name: "ann", credentials: [{ key: keyOf("ann") }] }], routes });
    send = async () => (await fetch(gateway.proxy, { headers: { apikey: keyOf("ann") } })).status;
    assert.deepEqual([await send(), await send(), await send()], [200, 200, 429]);
  }
  const { page } = await dashboard(t, { prepare });
  async function confirm(name, answer) {
    await page.getByRole("button", { name }).click();
    await page.getByRole("dialog").getByRole("button", { name: answer }).click();
    await page.getByRole("dialog").waitFor({ state: "detached" });
  }
  await page.evaluate(() => location.assign("#/resources/consumer/default/ann"));
  await page.getByRole("img", { name: "2 of 2 requests" }).waitFor();
  await page.getByText("2 requests per month").waitFor();
  await accessible(page);
  await confirm("Reset quotas…", "Reset");
  assert.equal(await send(), 200);
  await confirm("Disable…", "Disable");
  assert.equal(await send(), 403);
  await confirm("Enable…", "Enable");
  assert.equal(await send(), 200);
  await page.getByRole("main").getByRole("link", { name: "Logs" }).click();
  await page.getByRole("table", { name: "Log lines" }).getByText("429", { exact: true }).waitFor();
  await page.getByLabel("Minimum latency").selectOption("5s");
  await page.getByText("No line matches").waitFor();
});
