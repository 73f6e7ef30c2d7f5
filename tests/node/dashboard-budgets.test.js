// The dashboard shows what is left of each budget.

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

test("the overview has the lowest budgets first, and a consumer has its own, also on a phone", async (t) => {
  const viewport = { width: 360, height: 700 };
  const { page } = await dashboard(t, { prepare, viewport });
  const table = page.getByRole("table", { name: "Budgets" });
  assert.match(await table.innerText(), /bob.*refused for.*cy.*ann.*46.*50 in 30d.*Shared by all/s);
  const { x, width } = await table.boundingBox();
  assert.ok(x + width <= viewport.width);
  await accessible(page);
  await page.evaluate(() => location.assign("#/resources/consumer/default/ann"));
  await table.getByText("bob").waitFor({ state: "detached" });
  assert.match(await table.locator("tbody tr").innerText(), /^ann.*46/s);
});
