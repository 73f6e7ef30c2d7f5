// The `ip-ban` plugin in a cluster.

import assert from "node:assert/strict";
import { test } from "node:test";
import { converge, startCluster, until } from "./cluster.js";
import { install } from "./ready-made.js";

const status = async (node) => (await fetch(node.proxy, { headers: { apikey: "wrong", connection: "close" } })).status;

test("a ban applies on all nodes and after a restart, until its document is deleted", async (t) => {
  const nodes = await startCluster(t);
  await install(nodes[0], "ip-ban");
  const plugins = [{ name: "module/ip-ban", config: { max_failures: 3 } }, "key-auth", "mock"];
  await nodes[0].api("PUT", "route/default/site", { paths: ["/**"], plugins });
  await converge(nodes);

  const ban = "document/default/ip-ban-list/127.0.0.1";
  await until("the ban", async () => (await status(nodes[1])) === 429);
  await until("its document", () => nodes[0].api("GET", ban));
  await nodes[1].restart();
  await converge(nodes);
  assert.deepEqual(await Promise.all(nodes.map(status)), [429, 429, 429]);

  await nodes[0].api("DELETE", ban);
  await converge(nodes);
  for (const node of nodes) await until("the lifted ban", async () => (await status(node)) === 401);
});
