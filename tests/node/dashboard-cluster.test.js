// The dashboards of three nodes edit one configuration, and keep working when the leader stops.

import assert from "node:assert/strict";
import { test } from "node:test";
import { converge, leaderOf, startCluster, until } from "./cluster.js";
import { open } from "./dashboard.js";

const press = (scope, name) => scope.getByRole("button", { name, exact: true }).click();
const see = (scope, text) => scope.getByText(text).first().waitFor();

test("edits on two followers are merged, and a drain outlasts the leader", async (t) => {
  const nodes = await startCluster(t);
  const leader = await leaderOf(nodes);
  const followers = nodes.filter((node) => node !== leader);
  const urls = [{ url: "http://a.invalid", weight: 3 }, "http://b.invalid"];
  await leader.api("POST", "apply", { services: [{ name: "api", urls }] });
  await converge(nodes);

  const at = "#/resources/service/default/api";
  const [first, second] = await Promise.all(followers.map(({ admin }) => open(t, `${admin}/${at}`)));
  const endpoint = (page) => page.getByRole("table", { name: "Endpoints" }).getByRole("row", { name: /a\.invalid/ });
  await second.getByRole("link", { name: "Edit" }).click();
  await press(second, "YAML");
  const yaml = second.getByRole("textbox", { name: "YAML" });
  await yaml.fill(`${await yaml.inputValue()}tags: [edited]\n`);
  await press(endpoint(first), "Drain…");
  await press(first, "Drain");
  await see(endpoint(first), "drained");
  await press(second, "Save…");
  await see(second, "do not overlap");
  await press(second, "Merge and review");
  await press(second, "Save");
  await see(second, "Saved service");
  await converge(nodes);
  for (const node of nodes) {
    const { urls, tags } = await node.api("GET", "service/default/api");
    assert.deepEqual([urls[0].weight, tags], [0, ["edited"]]);
  }

  await leader.stop();
  for (const node of followers) {
    await until("a new leader", async () => followers.includes(nodes[(await node.api("GET", "cluster")).leader - 1]));
  }
  await press(endpoint(second), "Restore…");
  await press(second, "Restore");
  await see(second, "Restored");
  await converge(followers);
  assert.deepEqual((await followers[0].api("GET", "service/default/api")).urls, urls);
  await first.getByRole("link", { name: "Overview" }).click();
  await see(first, new RegExp(`^${nodes.indexOf(followers[0]) + 1}, (leader|follower)$`));
  await see(first, "2 of 3");
});
