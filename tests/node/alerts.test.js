// Causes the situation of each alert in `examples/monitoring`, and waits until a real Prometheus fires it.
//
// It runs only with DGATE_ALERTS=1, because it takes a minute and needs a free core. It also needs `cc`, and `unshare`
// with user namespaces.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { connect } from "node:net";
import { test } from "node:test";
import { rules, run, site, until } from "./prometheus.js";
import { listen } from "./world.js";

const skip = !process.env.DGATE_ALERTS && "set DGATE_ALERTS=1";

/** A library that delays each sync of a file. */
const SLOW_DISK = `
#include <sys/syscall.h>
#include <unistd.h>
int fsync(int file) { usleep(200000); return syscall(SYS_fsync, file); }
int fdatasync(int file) { usleep(200000); return syscall(SYS_fdatasync, file); }
`;

/** A library for a clock that is 30 s behind, and syncs that fail while the file `broken` exists. */
const BAD_MACHINE = `
#include <errno.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t id, struct timespec *time) {
  int result = syscall(SYS_clock_gettime, id, time);
  if (id == CLOCK_REALTIME) time->tv_sec -= 30;
  return result;
}
int fdatasync(int file) { if (access("broken", F_OK)) return fsync(file); errno = EIO; return -1; }
`;

/** Waits until each alert, given as its name and some of its labels, has fired. */
async function fire(t, prometheus, ...alerts) {
  let waiting = alerts;
  await until(
    () => JSON.stringify(waiting),
    async () => {
      const firing = await prometheus.firing();
      const fires = ([alertname, labels]) =>
        firing.some((alert) => Object.entries({ alertname, ...labels }).every(([key, value]) => alert[key] === value));
      for (const alert of waiting.filter(fires)) t.diagnostic(`fired: ${JSON.stringify(alert)}`);
      waiting = waiting.filter((alert) => !fires(alert));
      return waiting.length === 0;
    },
  );
}

const scraped = (prometheus) => until("a scrape", async () => (await prometheus.query("min(up) == 1")).length);

test("the alerts about traffic fire, and not for a healthy route", { skip }, async (t) => {
  const here = site(t);
  const good = await listen((req, res) => {
    if (req.url === "/failing") res.writeHead(500).end();
    else if (req.url === "/slow") setTimeout(() => res.end(), 1200);
    else if (req.url === "/broken") res.writeHead(200, { "content-length": 9 }).write("half", () => res.destroy());
    else if (req.url === "/events") res.write("data: 1\n\n", () => setTimeout(() => res.end(), 1500));
    else res.end("hello");
  });
  const dead = await listen((req) => req.socket.destroy());
  t.after(good.close);
  t.after(dead.close);
  const services = {
    healthy: {},
    events: {},
    failing: {},
    broken: {},
    slow: {},
    checked: { urls: [good.url, dead.url], health_check: { active: { interval: "200ms" } } },
    breaking: { urls: [dead.url], circuit_breaker: { consecutive_failures: 1, open_for: "3s", max_open_for: "3s" } },
    unchecked: { urls: [`unix:${here.folder}/missing.sock`] },
  };
  const routes = [
    ...Object.keys(services).map((name) => ({ name, service: name })),
    { name: "limited", service: "healthy", plugins: [{ name: "rate-limit", config: { limit: 1 } }] },
    { name: "ignored", service: "healthy", modules: ["throws"] },
  ];
  const gateway = await here.gateway("traffic", {
    resources: {
      services: Object.entries(services).map(([name, fields]) => ({ name, urls: [good.url], ...fields })),
      routes: routes.map((route) => ({ paths: [`/${route.name}`], ...route })),
      modules: [
        { name: "throws", on_error: "continue", source: "export function requestModifier() { throw new Error(); }" },
        { name: "job", source: "export default { scheduled() { throw new Error(); } }", schedule: ["0 0 1 1 *"] },
      ],
    },
  });
  const prometheus = await here.prometheus({ dgate: [gateway] });
  await scraped(prometheus);
  for (const name of [...routes.map(({ name }) => name), "slow", "events"])
    here.keep(() => gateway.get(`/${name}`), 200);
  await assert.rejects(gateway.api("POST", "module/default/job/run"));
  await fire(
    t,
    prometheus,
    ["DGateErrors", { route: "failing" }],
    ["DGateErrors", { route: "broken" }],
    ["DGateLatency", { service: "slow" }],
    ["DGateEndpointDown", { service: "checked" }],
    ["DGateEndpointDown", { service: "breaking" }],
    ["DGateEndpointDown", { service: "unchecked" }],
    ["DGateRateLimited", { route: "limited" }],
    ["DGateModuleFails", { module: "throws" }],
    ["DGateModuleFails", { module: "job" }],
  );
  const innocent = 'ALERTS{route=~"healthy|events|checked|ignored"} or ALERTS{service=~"healthy|events"}';
  assert.deepEqual(await prometheus.query(innocent), []);
});

test("the alerts about queues fire", { skip }, async (t) => {
  const here = site(t);
  const collections = [
    { name: "full", queue: true, max_messages: 2 },
    { name: "brief", queue: true, ttl: "1s" },
  ];
  const gateway = await here.gateway("queues", { storage: { path: "storage" }, resources: { collections } });
  await gateway.api("PUT", "document/default/full/dead", { data: 1, delivery: { dead: true } });
  await gateway.api("PUT", "document/default/full/old", { data: 2, delivery: { due: "2020-01-01T00:00:00Z" } });
  here.keep(() => gateway.api("PUT", `document/default/brief/${Date.now()}`, { data: 3 }));
  await fire(
    t,
    await here.prometheus({ dgate: [gateway] }),
    ["DGateQueueFillsUp", { queue: "full" }],
    ["DGateQueueStalled", { queue: "full" }],
    ["DGateQueueDeadLetters", { queue: "full" }],
    ["DGateQueueMessagesExpire", { queue: "brief" }],
  );
});

test("the alerts about the process fire", { skip }, async (t) => {
  const here = site(t);
  here.write("slow.c", SLOW_DISK);
  await run("cc", ["-shared", "-fPIC", "-o", "slow.so", "slow.c"], { cwd: here.folder });
  await here.certificate("ca", 900);
  await here.certificate("shop", 20, "ca");
  const mount = 'mkdir disk && mount -t tmpfs -o size=64m tmpfs disk && exec "$@"';
  here.write("resolv.conf", "nameserver 127.0.0.99\noptions timeout:1 attempts:1\n");
  const withoutDns = 'mount --bind resolv.conf /etc/resolv.conf && exec "$@"';
  const spin = "export function requestHandler() { for (const end = Date.now() + 3; Date.now() < end; ); return ''; }";
  const gateways = {
    full: await here.gateway(
      "full",
      { storage: { path: "disk/storage" } },
      { wrapper: ["unshare", "--user", "--map-root-user", "--mount", "sh", "-c", mount, "sh"] },
    ),
    slow: await here.gateway(
      "slow",
      { storage: { path: "slow" }, resources: { collections: [{ name: "notes" }] } },
      { env: { LD_PRELOAD: `${here.folder}/slow.so` } },
    ),
    lost: await here.gateway(
      "lost",
      { resources: { services: [{ name: "orders", urls: ["http://orders.test"] }] } },
      { wrapper: ["unshare", "--user", "--map-root-user", "--mount", "sh", "-c", withoutDns, "sh"] },
    ),
    crowded: await here.gateway("crowded", {}, { wrapper: ["sh", "-c", 'ulimit -n 256 && exec "$@"', "sh"] }),
    busy: await here.gateway("busy", {
      proxy: { tls: { listen: "127.0.0.1:0" } },
      resources: {
        domains: [{ name: "shop", patterns: ["shop.test"], cert_file: "shop.pem", key_file: "shop.key" }],
        modules: [{ name: "spin", source: spin, limits: { cpu: "5s" } }],
        routes: [{ name: "spin", paths: ["/**"], modules: ["spin"] }],
      },
    }),
  };
  const { full, slow, crowded, busy } = gateways;
  const prometheus = await here.prometheus({ edge: Object.values(gateways) });
  await scraped(prometheus);

  const filler = `/proc/${full.child.pid}/root${here.folder}/disk/filler`;
  assert.throws(() => writeFileSync(filler, Buffer.alloc(64 << 20)), { code: "ENOSPC" });
  here.keep(() => slow.api("PUT", "document/default/notes/one", { data: Date.now() }));
  const idle = Array.from({ length: 300 }, () => connect(new URL(crowded.url).port, "127.0.0.1").on("error", () => {}));
  t.after(() => idle.map((socket) => socket.destroy()));
  for (let client = 0; client < 30; client++) here.keep(() => busy.get("/"), 0);
  here.write("slow.json", { version: 1, misspelt: true });
  slow.child.kill("SIGHUP");
  await fire(
    t,
    prometheus,
    ["DGateStorageReadOnly", { instance: full.admin }],
    ["DGateDiskFillsUp", { instance: full.admin }],
    ["DGateDiskSlow", { instance: slow.admin }],
    ["DGateReloadRefused", { instance: slow.admin }],
    ["DGateDescriptors", { instance: crowded.admin }],
    ["DGateWorkerBusy", { instance: busy.admin }],
    ["DGateCertificateExpires", { domain: "shop" }],
    ["DGateNameUnresolved", { host: "orders.test" }],
  );
  for (const { child } of Object.values(gateways)) child.kill("SIGSTOP");
  await fire(t, prometheus, ["DGateDown", { instance: busy.admin }], ["DGateMetricsMissing"]);
});

test("the alerts of a cluster fire", { skip }, async (t) => {
  const here = site(t);
  await here.certificate("ca", 900);
  await here.certificate("node", 20, "ca");
  const tls = { ca_cert_file: "ca.pem", cert_file: "node.pem", key_file: "node.key" };
  here.write("bad.c", BAD_MACHINE);
  await run("cc", ["-shared", "-fPIC", "-o", "bad.so", "bad.c"], { cwd: here.folder });
  const seeds = await Promise.all([1, 2, 3].map(here.address));
  const nodes = await Promise.all(
    seeds.map((listen, i) =>
      here.gateway(
        `node${i}`,
        { storage: { path: `node${i}` }, cluster: { listen, seeds, expect: 3, tls } },
        { env: i === 1 ? { LD_PRELOAD: `${here.folder}/bad.so` } : {} },
      ),
    ),
  );
  // The limit of the log is scaled down like the times.
  const prometheus = await here.prometheus({ dgate: nodes }, rules.replace("64 * 1024 * 1024", "64 * 1024"));
  const complete =
    "count(dgate_cluster_reachable_voters == dgate_cluster_expected_voters and dgate_cluster_has_leader == 1) == 3";
  await until("the cluster", async () => (await prometheus.query(complete)).length);

  const [first, ...others] = nodes;
  const change = (...call) => until(call[1], () => first.api(...call).catch(() => false));
  await change("PUT", "collection/default/notes", {});
  await change("PUT", "document/default/notes/long", { data: "x".repeat(100_000) });
  for (let election = 0; election < 5; election++) {
    const { id } = JSON.parse(await first.api("GET", "cluster")).nodes.find(({ role }) => role === "follower");
    await change("POST", "cluster/transfer-leader", { id });
  }
  await fire(
    t,
    prometheus,
    ["DGateClusterLeaderChanges"],
    ["DGateClusterLogGrows"],
    ["DGateClusterCertificateExpires", { certificate: "node" }],
    ["DGateClockDiffers", { instance: others[0].admin }],
  );
  here.write("broken", "");
  here.keep(() => first.api("PUT", "document/default/notes/short", { data: Date.now() }));
  await fire(t, prometheus, ["DGateClusterNodeLags", { instance: others[0].admin }]);
  others[0].child.kill("SIGSTOP");
  await fire(t, prometheus, ["DGateClusterVoterMissing"]);
  others[1].child.kill("SIGSTOP");
  await fire(t, prometheus, ["DGateClusterNoLeader", { instance: first.admin }]);
});
