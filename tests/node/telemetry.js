// A collector that decodes OTLP with the official Python packages (tests/python), and gateways that export to it.

import assert from "node:assert/strict";
import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { delimiter, join } from "node:path";
import { createInterface } from "node:readline";
import { site, until } from "./prometheus.js";
import { listen } from "./world.js";

const sources = join(import.meta.dirname, "../python");
const packages = [process.env.PYTHONPATH, join(import.meta.dirname, "../../target/ci-tools/python")];
const python = { env: { PATH: process.env.PATH, PYTHONPATH: packages.filter(Boolean).join(delimiter) } };

/** Why the tests cannot run here, or false. */
export const skip =
  spawnSync("python3", ["-c", "import opentelemetry.proto"], python).status !== 0 &&
  "run `python3 -m pip install --target target/ci-tools/python -r tests/python/requirements.txt`";

const plain = ({ intValue, ...other }) => (intValue === undefined ? Object.values(other)[0] : Number(intValue));
const hex = (id) => id && Buffer.from(id, "base64").toString("hex");
const attributes = (of) => Object.fromEntries((of.attributes ?? []).map(({ key, value }) => [key, plain(value)]));

/** The spans, log records or data points of an export, with their ids in hex and their attributes as an object. */
function itemsOf(message) {
  const [{ resource, scopeSpans, scopeLogs, scopeMetrics }] = Object.values(message)[0];
  const [{ spans, logRecords, metrics }] = scopeSpans ?? scopeLogs ?? scopeMetrics;
  const points = ({ name, unit, sum, gauge, histogram }) => {
    const { dataPoints, ...kind } = sum ?? gauge ?? histogram;
    return dataPoints.map((point) => ({ name, unit, ...kind, ...point }));
  };
  return (spans ?? logRecords ?? metrics.flatMap(points)).map((item) => ({
    ...item,
    traceId: hex(item.traceId),
    spanId: hex(item.spanId),
    parentSpanId: hex(item.parentSpanId),
    exemplars: item.exemplars?.map(({ traceId }) => hex(traceId)),
    body: item.body && plain(item.body),
    attributes: attributes(item),
    resource: attributes(resource),
  }));
}

/** Starts a collector for the test `t`. collector.py describes the options. */
export async function collector(t, options = {}) {
  const words = [join(sources, "collector.py"), JSON.stringify(options)];
  const child = spawn("python3", words, { ...python, stdio: ["ignore", "pipe", "pipe"] });
  t.after(() => child.kill("SIGKILL"));
  let errors = "";
  child.stderr.on("data", (text) => (errors += text));
  const lines = createInterface(child.stdout);
  const [first] = await Promise.race([once(lines, "line"), once(child, "close")]);
  assert.equal(typeof first, "string", errors);
  const ports = JSON.parse(first);
  const exports = [];
  lines.on("line", (line) => {
    const { message, ...facts } = JSON.parse(line);
    exports.push({ ...facts, items: itemsOf(message) });
  });
  const of = (signal) => exports.filter((one) => one.signal === signal);
  const items = (signal) => of(signal).flatMap((one) => one.items);
  const wait = (what, found) => until(() => `${what} in ${JSON.stringify(exports).slice(-3000)}\n${errors}`, found);
  return {
    exports,
    of,
    items,
    url: (protocol = "http/protobuf") => `${options.tls ? "https" : "http"}://127.0.0.1:${ports[protocol]}`,
    /** Waits for an export of a signal. */
    first: (signal) => wait(signal, () => of(signal)[0]),
    /** Waits for an item, and returns the newest that matches. */
    find: (signal, matches) => wait(matches, () => items(signal).findLast(matches)),
  };
}

const MODULE = `export function requestModifier(ctx) {
  if (ctx.request.url.endsWith("/talk")) console.warn("a" + "é".repeat(20000));
}`;

/** Variables with which nothing waits long for its export. */
const QUICK = { OTEL_BSP_SCHEDULE_DELAY: "50", OTEL_BLRP_SCHEDULE_DELAY: "50", OTEL_METRIC_EXPORT_INTERVAL: "300" };

/** A gateway with the route `/orders/{id}`. Its upstream returns the `traceparent` that it gets. */
export async function gateway(t, telemetry, { env, here = site(t), ...settings } = {}) {
  const upstream = await listen((req, res) =>
    res.writeHead(req.url.endsWith("/fail") ? 500 : 200).end(req.headers.traceparent),
  );
  t.after(upstream.close);
  const config = {
    version: 1,
    log: { format: "json" },
    admin: { listen: "127.0.0.1:0" },
    proxy: { listen: "127.0.0.1:0", workers: 1 },
    resources: {
      services: [{ name: "shop", urls: [upstream.url] }],
      modules: [{ name: "guard", source: MODULE, limits: { cpu: "5s" } }],
      routes: [{ name: "orders", paths: ["/orders/{id}"], service: "shop", modules: ["guard"] }],
    },
    ...settings,
  };
  const started = await here.gateway("dgate", { ...config, telemetry }, { env: { ...QUICK, ...env } });
  const count = (pattern) => started.log.filter((line) => pattern.test(line)).length;
  return {
    ...started,
    upstream,
    count,
    /** The sum of the series whose line matches. */
    async metric(pattern) {
      const lines = (await (await fetch(`http://${started.admin}/metrics`)).text()).split("\n");
      const matching = lines.filter((line) => !line.startsWith("#") && pattern.test(line));
      return matching.reduce((sum, line) => sum + Number(line.split(" ").pop()), 0);
    },
    async reload(telemetry) {
      const pattern = /configuration file (reloaded|is invalid)/;
      const before = count(pattern);
      here.write("dgate.json", { ...config, telemetry });
      started.child.kill("SIGHUP");
      await until("the reload", () => count(pattern) > before);
    },
    /** Ends it gracefully, and returns its exit code. */
    async stop() {
      started.child.kill("SIGTERM");
      return (await once(started.child, "close"))[0];
    },
  };
}
