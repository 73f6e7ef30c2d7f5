// Cluster nodes that fall behind, or that cannot call their leader.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { converge, leaderOf, startCluster, until } from "./cluster.js";
import { recordingService } from "./recording-service.js";

/** Blocks syncs while the file `$HANG` exists. */
const HANGING_DISK = `#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>
int fdatasync(int fd) {
  while (access(getenv("HANG"), F_OK) == 0) usleep(50000);
  return syscall(SYS_fdatasync, fd);
}`;

const CREDENTIALS = "consumer/default/ann/credential";
const readiness = (node) => fetch(`${node.admin}/readyz`);
const apply = (node, bundle) => until("a change", () => node.api("POST", "apply", bundle));

test("a node whose disk hangs is not ready, and runs no outdated jobs when it recovers", async (t) => {
  const folder = mkdtempSync(join(tmpdir(), "dgate-"));
  t.after(() => rmSync(folder, { recursive: true }));
  const LD_PRELOAD = join(folder, "hang.so");
  execFileSync("cc", ["-shared", "-fPIC", "-o", LD_PRELOAD, "-xc", "-"], { input: HANGING_DISK });
  const nodes = await startCluster(t, (index) => ({ LD_PRELOAD, HANG: join(folder, `${index}`) }));
  const [healthy, , stalled] = nodes;
  const service = await recordingService(t);
  const job = (name, ...schedule) => ({
    name,
    schedule,
    source: `export default { scheduled: (e, _, ctx) => ctx.next("http://a/${name}/" + e.scheduledTime, { service: "a" }) }`,
  });
  const runs = (name) =>
    service.requests.filter(({ url }) => url.includes(name)).map(({ url }) => Number(url.split("/")[2]));
  const often = "*/2 * * * * *";
  await apply(healthy, {
    consumers: [{ name: "ann" }],
    services: [{ name: "a", urls: [service.url] }],
    modules: [job("removed", often), job("edited", often)],
  });
  await converge(nodes);
  await until("a run", () => runs("removed").length);

  writeFileSync(join(folder, "2"), "");
  await apply(healthy, { modules: [job("removed"), job("edited", "0 0 29 2 *", often)] });
  const changedAt = Date.now();
  const key = await until("a key", () => healthy.api("POST", CREDENTIALS, { generate: "key" }));
  await until("503", async () => (await readiness(stalled)).status === 503);
  assert.match(await (await readiness(stalled)).text(), /applies no changes/);
  await until("the status", async () => /1 voter is unavailable/.test((await healthy.api("GET", "status")).summary));
  await assert.rejects(stalled.api("DELETE", `${CREDENTIALS}/${key.id}`), /"status":503/);

  rmSync(join(folder, "2"));
  await until("readiness", async () => (await readiness(stalled)).ok);
  await sleep(3000);
  assert.ok(Math.max(...runs("removed")) < changedAt + 1000);
  assert.deepEqual(runs("edited"), [...new Set(runs("edited"))]);
});

/** Starts a cluster with a module that increments a counter, or reads it with `?list`. */
async function counterCluster(t) {
  const nodes = await startCluster(t);
  const source = `import { collection } from "dgate/state";
    const items = collection("items");
    export const requestHandler = (ctx) => (ctx.query.has("list") ? items.list({ consistent: true }) : items.increment("n"))
      .then(() => "ok", (error) => error.code + " " + error.outcome);`;
  await apply(nodes[0], {
    collections: [{ name: "items" }],
    modules: [{ name: "m", source, limits: { wall: "2m" } }],
    routes: [{ name: "m", paths: ["/"], modules: ["m"] }],
  });
  await converge(nodes);
  const leader = await leaderOf(nodes);
  const [follower, other] = nodes.filter((node) => node !== leader);
  const call = async (query = "") => (await fetch(`${follower.proxy}/?${query}`)).text();
  return { leader, follower, other, call };
}

test("a leader reports a follower that cannot call it, and that follower's requests are not applied", async (t) => {
  const { leader, follower, other, call } = await counterCluster(t);
  // Two followers would elect another leader.
  await other.stop();
  leader.blockInbound(true);
  await until("the report", async () => /cannot reach this leader/.test(await (await readiness(leader)).text()));
  assert.equal(await call("list"), "unavailable not_applied");
  await assert.rejects(follower.api("DELETE", `${CREDENTIALS}/unknown`), /no_quorum/);
  leader.blockInbound(false);
  await until("a write", async () => (await call()) === "ok");
});

test("errors say whether a write may have been applied when the leader cannot call a follower", async (t) => {
  const { leader, follower, call } = await counterCluster(t);
  await until("a write", async () => (await call()) === "ok");
  const count = async () =>
    (await until("the count", () => leader.api("GET", "document/default/items/n?consistent=true"))).data;
  const before = await count();
  follower.blockInbound(true);
  const result = await call();
  follower.blockInbound(false);
  // Usually the leader commits the write and cannot tell the follower, but an election may intervene.
  const isApplied = (await count()) > before;
  assert.ok(["unavailable unknown", isApplied ? "ok" : "unavailable not_applied"].includes(result), result);
  t.diagnostic(`${result}, applied: ${isApplied}`);
});
