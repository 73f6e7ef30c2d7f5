// Checks the metrics of a real gateway, and the files of `examples/monitoring`, with Prometheus and its tools.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { examples, rules, run, site, until } from "./prometheus.js";
import { listen } from "./world.js";

const TRACE = "0af7651916cd43dd8448eb211c80319c";
const dashboard = JSON.parse(readFileSync(join(examples, "dashboard.json"), "utf8"));
const alerts = [...rules.matchAll(/alert: (\w+)/g)].map(([, name]) => name);

const MODULE = `export function requestModifier(ctx) {
  if (ctx.request.url.endsWith("throw")) throw new Error("on purpose");
}`;

/** A node of a cluster with everything that the dashboard shows. */
async function everything(t, here) {
  const upstream = await listen((req, res) => res.writeHead(req.url === "/fail" ? 503 : 200).end("hello"));
  t.after(upstream.close);
  await here.certificate("ca", 900);
  await here.certificate("shop", 900, "ca");
  const files = { cert_file: "shop.pem", key_file: "shop.key" };
  const service = {
    name: "app",
    urls: [upstream.url.replace("127.0.0.1", "localhost")],
    health_check: { active: {} },
    circuit_breaker: { min_requests: 100000 },
    max_inflight: { limit: 100, queue: 10 },
  };
  const gateway = await here.gateway("all", {
    storage: { path: "storage" },
    backups: { path: "backups", passphrase: "a passphrase for tests" },
    proxy: { tls: { listen: "127.0.0.1:0" } },
    cluster: { listen: await here.address(), bootstrap: true, tls: { ca_cert_file: "ca.pem", ...files } },
    resources: {
      domains: [{ name: "shop", patterns: ["shop.test"], ...files }],
      services: [service],
      collections: [{ name: "jobs", queue: true }],
      modules: [{ name: "guard", source: MODULE, limits: { cpu: "5s" } }],
      routes: [{ name: "all", paths: ["/**"], service: "app", modules: ["guard"] }],
    },
  });
  await until(
    () => `the route:\n${gateway.log.slice(0, 30).join("\n")}`,
    async () => (await gateway.get("/")) === "hello",
  );
  const traffic = async () => {
    for (const path of ["/fail", "/throw", "/"])
      await gateway.get(path, { traceparent: `00-${TRACE}-b7ad6b7169203331-01` });
  };
  await traffic();
  here.keep(traffic, 200);
  return gateway;
}

test("the rules are valid and pass their tests", async () => {
  await run("promtool", ["check", "rules", "--lint-fatal", "alerts.yaml"], { cwd: examples });
  await run("promtool", ["test", "rules", "alerts.test.yaml"], { cwd: examples });
});

test("each alert has a test and a section in the manual", () => {
  const tests = readFileSync(join(examples, "alerts.test.yaml"), "utf8");
  const manual = readFileSync(join(examples, "../../docs/operate/alerts.md"), "utf8");
  for (const name of alerts) {
    assert.ok(tests.includes(`alertname: ${name}\n`), name);
    assert.ok(manual.includes(`### ${name}\n`), name);
  }
});

test("a gateway", async (t) => {
  const here = site(t);
  const gateway = await everything(t, here);
  const prometheus = await here.prometheus({ dgate: [gateway] });
  const metrics = (headers) => fetch(`http://${gateway.admin}/metrics`, { headers });

  await t.test("has metrics that promtool accepts", async () => {
    const input = await (await metrics()).text();
    const { status, stdout, stderr } = spawnSync("promtool", ["check", "metrics"], { input, encoding: "utf8" });
    assert.equal(status, 0, stdout + stderr);
  });

  await t.test("gives Prometheus compressed OpenMetrics with exemplars", async () => {
    const response = await metrics({ accept: "application/openmetrics-text", "accept-encoding": "gzip" });
    assert.equal(response.headers.get("content-encoding"), "gzip");
    assert.match(await response.text(), /# EOF\n$/);
    // On a busy machine, a scrape can exceed its timeout of one second. All series are then stale until the next scrape.
    const isScraped = ({ health, lastError }) => health !== "unknown" && !lastError.includes("deadline exceeded");
    const target = await until("a scrape", async () => (await prometheus.api("targets")).activeTargets.find(isScraped));
    assert.equal(target.lastError, "");
    const query = 'dgate_request_duration_seconds_bucket{route="all"}';
    await until("an exemplar", async () =>
      JSON.stringify(await prometheus.api("query_exemplars", { query })).includes(TRACE),
    );
    const bucket = `${query.slice(0, -1)}, le=~"1|1.0"}`;
    assert.equal(await until("the bucket", async () => (await prometheus.query(bucket)).length), 1);
  });

  await t.test("has data for each query of the dashboard", async () => {
    const fill = (query) => query.replaceAll("$__rate_interval", "1m").replace(/\$(job|instance|namespace)/g, ".*");
    const variables = dashboard.templating.list.filter(({ type }) => type === "query");
    let empty = [
      ...variables.map(({ query }) => query.replace(/^label_values\((.+), (\w+)\)$/, "count by ($2) ($1)")),
      // Without `> 0`, counters that are still 0 have a result too.
      ...dashboard.panels.flatMap(({ targets = [] }) => targets.map(({ expr }) => expr.replace(/ > 0$/, ""))),
    ];
    await until(
      () => `results of:\n${empty.join("\n")}`,
      async () => {
        const results = await Promise.all(empty.map((query) => prometheus.query(fill(query))));
        empty = empty.filter((_, i) => results[i].length === 0);
        return empty.length === 0;
      },
    );
  });

  await t.test("has the metrics and labels that the rules select", async () => {
    const { groups } = await prometheus.api("rules");
    const loaded = groups.flatMap((group) => group.rules);
    assert.equal(loaded.length, alerts.length);
    for (const { query } of loaded) await prometheus.query(query);
    const selectors = new Set(loaded.flatMap(({ query }) => query.match(/\b(dgate|process)_\w+(\{.*?\})?/g)));
    // These need `cluster.expect`, an automatic certificate, a scheduled job and a rate limit.
    const elsewhere = /expected_voters|name!=""|"scheduled"|"rate_limited"/;
    for (const selector of selectors) {
      if (!elsewhere.test(selector)) await until(selector, async () => (await prometheus.query(selector)).length > 0);
    }
  });

  await t.test("writes a log that lnav reads", { skip: spawnSync("lnav", ["-V"]).error && "no lnav" }, async () => {
    here.write("dgate.log", `${gateway.log.join("\n")}\n`);
    const options = { cwd: here.folder, env: { PATH: process.env.PATH, HOME: here.folder } };
    await run("lnav", ["-i", join(examples, "lnav.json")], options);
    const query =
      ";SELECT DISTINCT route, status, log_level FROM dgate_log WHERE target = 'dgate::access' AND status = 503";
    const { stdout } = await run("lnav", ["-n", "-c", query, "-c", ":write-json-to -", "dgate.log"], options);
    assert.ok(
      JSON.parse(stdout).some(({ route }) => route === "all"),
      stdout,
    );
  });
});
