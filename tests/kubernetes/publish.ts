// The manual's example of a published API, which uses nothing but manifests. It runs on an existing release with two stateless pods.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { setTimeout } from "node:timers/promises";
import { apply } from "./kubernetes.js";
import { type Objects, startApplication } from "./objects.ts";
import { ask, binary, eventually, run, top } from "./world.js";

const valid = { apikey: "a-long-key-only-for-this-example", "x-tenant": "acme" };

const get = (node, path: string, headers) =>
  ask(`http://${node.address}:8080${path}`, { headers: { host: "api.example.com", ...headers } });

const check = (input: string) =>
  run(join(dirname(binary), "dgate-controller"), ["kubernetes", "--check", "-"], { input });

/** Waits until the Filter's current version has a condition with this reason, and returns its message. */
const verdict = (shop: Objects, name: string, reason: string) =>
  eventually(async () => {
    const { metadata, status } = await shop.get("filters", name);
    const [condition] = status.conditions;
    assert.deepEqual([condition.reason, condition.observedGeneration], [reason, metadata.generation]);
    return condition.message;
  });

async function createOrders(shop: Objects) {
  const { address } = await startApplication("orders");
  await shop.create("services", "orders", { spec: { ports: [{ port: 80 }] } });
  await shop.create("endpointslices", "orders", {
    metadata: { labels: { "kubernetes.io/service-name": "orders" } },
    addressType: "IPv4",
    ports: [{ port: 3000 }],
    endpoints: [{ addresses: [address] }],
  });
}

/** Sends requests until `dgate trace` has shown one, and returns its record. */
async function trace(node, route: string) {
  let isRunning = true;
  const traced = node.json("trace", "--route", route, "--for", "1m").finally(() => {
    isRunning = false;
  });
  const traffic = async () => {
    for (; isRunning; await setTimeout(100)) await get(node, "/orders", {});
  };
  const [record] = await Promise.all([traced, traffic()]);
  return record;
}

export async function publishApi(step, shop: Objects, nodes) {
  const page = readFileSync(join(top, "docs/traffic/kubernetes-filters.md"), "utf8");
  const example = page.match(/```yml\n(.*?)```/s)?.[1] ?? assert.fail("the page has no example");

  await step("the manual's example publishes an API with keys, a quota, validation and a plugin", async () => {
    await Promise.all([createOrders(shop), apply(example)]);
    await verdict(shop, "api", "Accepted");
    await verdict(shop, "orders-backend", "Accepted");
    assert.equal(nodes.length, 2);
    for (const node of nodes) {
      const services = async () => JSON.stringify(await node.json("list", "services"));
      await eventually(async () => assert.match(await services(), /healthz/));
      const status = async (path: string, headers) => (await get(node, path, headers)).status;
      await eventually(async () => assert.equal(await status("/orders?limit=five", valid), 400));
      assert.equal(await status("/orders", {}), 401);
      assert.equal(await status("/orders", { apikey: valid.apikey }), 403);
      // Without Redis, each pod has its own counters.
      for (let count = 0; count < 3; count++) {
        assert.deepEqual(await get(node, "/orders", valid), { status: 200, text: "orders" });
      }
      assert.equal(await status("/orders", valid), 429);
    }
    assert.match((await trace(nodes[0], "shop/orders")).route, /^shop\.orders\./);
  });

  await step("the check and the status of an unused Filter report a wrong setting", async () => {
    await Promise.all([check(example), assert.rejects(check(example.replace("1000", "many")), /have 1 error/)]);
    await shop.create("filters", "unused", { spec: { plugins: [{ name: "rate-limit", config: { limit: "many" } }] } });
    assert.match(await verdict(shop, "unused", "Invalid"), /^spec\.plugins\[0\]\.config\.limit: .*expected a number/);
    await shop.change("filters", "unused", { spec: { plugins: ["compress"] } });
    await verdict(shop, "unused", "Accepted");
  });

  await step("the API server rejects a misspelt field of a Filter, instead of dropping it", async () => {
    for (const fields of [
      { spec: {}, plugins: ["key-auth"] },
      { spec: { plugin: ["key-auth"] } },
      { spec: { modules: [{ source: "", evn: {} }] } },
      { spec: { consumers: [{ name: "ann", disable: true }] } },
      { spec: { targetRefs: [{ kind: "HTTPRoute", name: "orders", namespace: "blog" }] } },
      { spec: { targetRefs: [{ kind: "HttpRoute", name: "orders" }] } },
      { spec: { backend: { healthCheck: {} } } },
    ]) {
      await assert.rejects(shop.create("filters", "misspelt", fields), /is invalid/, JSON.stringify(fields));
    }
    const plugins = [{ name: "acl", confg: {} }];
    await assert.rejects(shop.create("filters", "misspelt", { spec: { plugins } }), /plugins\[0\]/);
  });
}
