// Checks the export by OTLP against a collector that is made of the official Python packages.

import assert from "node:assert/strict";
import { join } from "node:path";
import { describe, test } from "node:test";
import { site, until } from "./prometheus.js";
import { collector, gateway, skip } from "./telemetry.js";
import { listen } from "./world.js";

const TRACE = "0af7651916cd43dd8448eb211c80319c";
const PARENT = "b7ad6b7169203331";
const SAMPLED = { traceparent: `00-${TRACE}-${PARENT}-01` };
const SIGNALS = ["traces", "metrics", "logs"];

const at = (path) => (item) => item.attributes["url.path"] === path;
const dropped = (reason) => new RegExp(`^dgate_telemetry_dropped_total.*reason="${reason}"`);
const has = (actual, expected) =>
  assert.deepEqual(Object.fromEntries(Object.keys(expected).map((key) => [key, actual[key]])), expected);

describe("telemetry", { skip, concurrency: 3 }, () => {
  test("a failed span has an event with its cause, and a link to the ignored parent", async (t) => {
    const otel = await collector(t);
    const otlp = { endpoint: otel.url(), sample: "100%", signals: ["traces"] };
    const proxy = { listen: "127.0.0.1:0", workers: 1, trace_context_from: "none" };
    const source = "export function requestHandler() { throw new RangeError('no such discount'); }";
    const resources = { modules: [{ name: "m", source }], routes: [{ name: "r", paths: ["/"], modules: ["m"] }] };
    const dgate = await gateway(t, { otlp }, { proxy, resources });
    await dgate.get("/", SAMPLED);
    const { events, links } = await otel.find("traces", at("/"));
    assert.equal(events[0].name, "exception");
    const texts = Object.fromEntries(events[0].attributes.map(({ key, value }) => [key, value.stringValue]));
    has(texts, { "exception.type": "RangeError", "exception.message": "no such discount" });
    assert.match(texts["exception.stacktrace"], /at requestHandler/);
    assert.equal(Buffer.from(links[0].traceId, "base64").toString("hex"), TRACE);
    assert.equal(otel.exports[0].unknown, 0);
  });

  test("a module's gauge and histogram are exported with its buckets", async (t) => {
    const otel = await collector(t);
    const source = `import { observe, setGauge } from "dgate/metrics";
      export function requestHandler() { setGauge("size", 1.5); observe("size", 70, {}, [10, 100]); return "ok"; }`;
    const resources = { modules: [{ name: "m", source }], routes: [{ name: "r", paths: ["/"], modules: ["m"] }] };
    const dgate = await gateway(t, { otlp: { endpoint: otel.url() } }, { resources });
    await dgate.get("/");
    const histogram = await otel.find("metrics", (point) => point.name === "dgate_function_observed_size" && point.sum);
    assert.deepEqual(
      [histogram.explicitBounds, histogram.bucketCounts],
      [
        [10, 100],
        ["0", "1", "0"],
      ],
    );
    await otel.find("metrics", (point) => point.name === "dgate_function_current_size" && point.asDouble === 1.5);
  });

  for (const protocol of ["http/protobuf", "grpc"]) {
    test(`${protocol}: a request appears in a trace, in the log and in the metrics`, async (t) => {
      const otel = await collector(t);
      const headers = { Authorization: "Bearer top-secret\n" };
      const otlp = { endpoint: otel.url(protocol), protocol, headers, compression: "gzip" };
      const dgate = await gateway(t, { otlp, resource: { "service.name": "edge" } });
      const forwarded = await dgate.get("/orders/7?token=hidden", { ...SAMPLED, tracestate: "a=b" });

      const server = await otel.find("traces", (span) => span.kind === "SPAN_KIND_SERVER");
      has(server, { name: "GET /orders/{id}", traceId: TRACE, parentSpanId: PARENT, traceState: "a=b", flags: 0x301 });
      has(server.attributes, { "http.route": "/orders/{id}", "http.response.status_code": 200 });
      assert.equal(server.resource["service.name"], "edge");
      const client = await otel.find("traces", (span) => span.kind === "SPAN_KIND_CLIENT");
      assert.equal(forwarded, `00-${TRACE}-${client.spanId}-01`);
      await otel.find("traces", (span) => span.name.startsWith("module guard"));

      const record = await otel.find("logs", at("/orders/7"));
      has(record, { body: "GET /orders/7 200", traceId: TRACE, spanId: server.spanId, severityText: "INFO" });
      has(record.attributes, {
        "http.request.method": "GET",
        "http.response.status_code": 200,
        "server.address": "127.0.0.1",
        "network.protocol.version": "1.1",
        "dgate.route": "orders",
      });
      assert.ok(record.attributes["dgate.latency_ms"] > 0);

      const duration = await otel.find("metrics", (point) => point.name === "http.server.request.duration");
      has(duration, { unit: "s", count: "1", aggregationTemporality: "AGGREGATION_TEMPORALITY_CUMULATIVE" });
      has(duration.attributes, { "http.route": "/orders/{id}", "dgate.route": "orders" });
      assert.equal(duration.bucketCounts.length, duration.explicitBounds.length + 1);
      await otel.find("metrics", (point) => point.exemplars?.includes(TRACE));
      const attempts = await otel.find("metrics", (point) => point.name === "http.client.request.duration");
      assert.equal(attempts.attributes["server.port"], dgate.upstream.server.address().port);
      has(await otel.find("metrics", (point) => point.name === "process.cpu.time"), { isMonotonic: true, unit: "s" });

      await dgate.get("/orders/fail", SAMPLED);
      assert.equal((await otel.find("traces", at("/orders/fail"))).status.code, "STATUS_CODE_ERROR");
      const failed = await otel.find("metrics", (point) => point.attributes["error.type"] === "500");
      has(failed.attributes, { "http.request.method": "GET", "url.scheme": "http", "http.response.status_code": 500 });
      await dgate.get("/orders/8");
      const later = await otel.find("metrics", (point) => point.name === duration.name && point.count === "2");
      assert.equal(later.startTimeUnixNano, duration.startTimeUnixNano);
      assert.equal(await dgate.metric(/^dgate_requests_total/), 3);

      for (const one of otel.exports) {
        has(one, { protocol, unknown: 0 });
        assert.equal(one.headers.authorization, "Bearer top-secret");
        assert.doesNotMatch(JSON.stringify(one.items), /top-secret|hidden/);
      }
      assert.doesNotMatch(dgate.log.join("\n"), /top-secret|"WARN".*telemetry/);
    });

    test(`${protocol}: HTTPS needs the private authority, and sends a client certificate`, async (t) => {
      const here = site(t);
      await here.certificate("ca", 9);
      await Promise.all([here.certificate("collector", 9, "ca"), here.certificate("client", 9, "ca")]);
      const [cert, key, ca] = ["collector.pem", "collector.key", "ca.pem"].map((name) => join(here.folder, name));
      const otel = await collector(t, { tls: { cert, key, ca } });
      const otlp = { protocol, cert_file: "client.pem", key_file: "client.key" };
      // For gRPC, an endpoint without a scheme uses TLS.
      const endpoint = protocol === "grpc" ? new URL(otel.url(protocol)).host : otel.url();
      const env = { OTEL_EXPORTER_OTLP_ENDPOINT: endpoint, OTEL_EXPORTER_OTLP_LOGS_CERTIFICATE: ca };
      const dgate = await gateway(t, { otlp }, { here, env });
      await otel.first("logs");
      await dgate.logs(/cannot export telemetry.*"metrics".*certificate/);
      assert.deepEqual(otel.of("metrics"), []);
      await dgate.reload({ otlp: { ...otlp, ca_cert_file: "ca.pem" } });
      await otel.first("metrics");
    });

    test(`${protocol}: a busy collector gets the same data again, after the time that it asks for`, async (t) => {
      const busy = protocol === "grpc" ? { code: "RESOURCE_EXHAUSTED", delay: 1 } : { status: 429, retryAfter: "1" };
      const otel = await collector(t, { replies: [busy, { hang: true }] });
      const otlp = { endpoint: otel.url(protocol), protocol, signals: ["traces"], timeout: "2s" };
      const dgate = await gateway(t, { otlp });
      await dgate.get("/orders/1", SAMPLED);
      await dgate.logs(/telemetry export has recovered/);
      const [first, second, third] = await until("three attempts", () => otel.exports[2] && otel.exports);
      assert.ok(second.time - first.time >= 1);
      assert.deepEqual(third.items, first.items);
      assert.equal(dgate.count(/cannot export telemetry/), 1);
      assert.equal(await dgate.metric(/^dgate_telemetry_exported_total/), first.items.length);
      assert.equal(await dgate.metric(/^dgate_telemetry_dropped_total/), 0);
    });

    test(`${protocol}: what a collector rejects is counted and not sent again`, async (t) => {
      const text = "unknown key top-secret";
      const refusal = protocol === "grpc" ? { code: "RESOURCE_EXHAUSTED", text } : { status: 500, text };
      const otel = await collector(t, { replies: [refusal, { rejected: 1, text: "too old" }] });
      const headers = { authorization: "Bearer top-secret" };
      const dgate = await gateway(t, {
        otlp: { endpoint: otel.url(protocol), protocol, headers, signals: ["traces"] },
      });
      for (const path of ["/orders/1", "/orders/2", "/orders/3"]) {
        await dgate.get(path, SAMPLED);
        await otel.find("traces", at(path));
      }
      assert.equal(otel.exports.length, 3);
      assert.equal(await dgate.metric(dropped("rejected")), otel.exports[0].items.length + 1);
      await dgate.logs(/has rejected telemetry.*unknown key \[redacted\]/);
    });
  }

  test("OTEL_* variables set what the file does not", async (t) => {
    const otel = await collector(t);
    const env = {
      OTEL_EXPORTER_OTLP_ENDPOINT: `${otel.url()}/tenant/`,
      OTEL_EXPORTER_OTLP_TRACES_ENDPOINT: `${otel.url()}/my-traces?v=2`,
      OTEL_EXPORTER_OTLP_LOGS_ENDPOINT: `${otel.url("grpc")}/v1/logs`,
      OTEL_EXPORTER_OTLP_LOGS_PROTOCOL: "grpc",
      OTEL_EXPORTER_OTLP_HEADERS: "authorization=Basic%20YTpiYw==, x-list = a%2Cb+c,x-team=variable,",
      OTEL_EXPORTER_OTLP_LOGS_HEADERS: "x-only=logs",
      OTEL_EXPORTER_OTLP_METRICS_COMPRESSION: "GZIP",
      OTEL_EXPORTER_OTLP_TIMEOUT: "10s",
      OTEL_EXPORTER_OTLP_CERTIFICATE: "",
      OTEL_SERVICE_NAME: "edge",
      OTEL_RESOURCE_ATTRIBUTES: "service.name=lost,city=S%C3%A3o Paulo,team=variable",
      OTEL_TRACES_SAMPLER: "traceidratio",
      OTEL_TRACES_SAMPLER_ARG: "1.0",
    };
    const dgate = await gateway(t, { otlp: { headers: { "x-team": "file" } }, resource: { team: "file" } }, { env });
    await dgate.get("/orders/1", { traceparent: `00-${TRACE}-${PARENT}-00` });
    const [traces, metrics, logs] = await Promise.all(SIGNALS.map(otel.first));
    assert.deepEqual([traces.path, metrics.path, logs.protocol], ["/my-traces?v=2", "/tenant/v1/metrics", "grpc"]);
    has(metrics.headers, { authorization: "Basic YTpiYw==", "x-list": "a,b+c", "content-encoding": "gzip" });
    has(traces.headers, { "x-team": "file", "content-encoding": undefined, "content-type": "application/x-protobuf" });
    has(logs.headers, { "x-only": "logs", authorization: undefined });
    has(logs.items[0].resource, { "service.name": "edge", city: "São Paulo", team: "file" });
    await dgate.logs(/OTEL_EXPORTER_OTLP_TIMEOUT` is ignored/);
  });

  test("a reload turns the export on, moves it with its backlog, and turns it off", async (t) => {
    const otel = await collector(t);
    const broken = await listen((_, res) => res.writeHead(503, { "retry-after": "200" }).end());
    t.after(broken.close);
    const env = { OTEL_EXPORTER_OTLP_ENDPOINT: otel.url(), OTEL_METRICS_EXPORTER: "none" };
    const dgate = await gateway(t, undefined, { env });
    await dgate.get("/orders/before", SAMPLED);
    await dgate.logs(/orders\/before/);
    await dgate.reload({ otlp: { endpoint: broken.url } });
    await dgate.logs(/telemetry is exported/);
    await dgate.get("/orders/waiting", SAMPLED);
    await dgate.logs(/cannot export telemetry.*"traces".*status 503/);
    assert.deepEqual(otel.exports, []);

    await dgate.reload({ otlp: { endpoint: `${otel.url()}/v1/traces` } });
    await otel.find("traces", at("/orders/waiting"));
    await dgate.reload({ otlp: { ca_cert_file: "missing.pem" } });
    await dgate.logs(/missing\.pem/);
    await dgate.get("/orders/still", SAMPLED);
    await otel.find("logs", at("/orders/still"));

    await dgate.reload(undefined);
    await until("the end", async () => (await dgate.metric(/^dgate_telemetry_exported_total/)) === 0);
    assert.equal(await dgate.get("/orders/after", SAMPLED), SAMPLED.traceparent);
    assert.equal(await dgate.stop(), 0);
    assert.deepEqual(new Set(otel.exports.map((one) => one.path)), new Set(["/v1/traces", "/v1/logs"]));
    assert.doesNotMatch(JSON.stringify(otel.exports), /orders\/(before|after)/);
  });

  test("invalid UTF-8 and long texts do not spoil a batch, and log.client applies", async (t) => {
    const otel = await collector(t);
    const log = { format: "json", client: "none" };
    const dgate = await gateway(t, { otlp: { endpoint: otel.url(), sample: "100%" } }, { log });
    await dgate.get("/orders/talk", { "user-agent": "caf\xe9\xff", traceparent: "broken" });
    const span = await otel.find("traces", at("/orders/talk"));
    for (const item of [span, await otel.find("logs", at("/orders/talk"))])
      has(item.attributes, { "user_agent.original": "caf\ufffd\ufffd", "client.address": undefined });
    const line = await otel.find("logs", (record) => record.attributes["dgate.module"] === "guard");
    has(line, { traceId: span.traceId, severityNumber: "SEVERITY_NUMBER_WARN" });
    assert.match(line.body, /^aé{1000,8192}[^é]*$/);
  });

  test("a shutdown sends what waits, with the last values of the metrics", async (t) => {
    const otel = await collector(t);
    const env = { OTEL_BSP_SCHEDULE_DELAY: "600000", OTEL_BLRP_SCHEDULE_DELAY: "600000" };
    const otlp = { endpoint: otel.url("grpc"), protocol: "grpc", interval: "1h" };
    const dgate = await gateway(t, { otlp }, { env, storage: { path: "storage" } });
    await dgate.get("/orders/last", SAMPLED);
    assert.equal(await dgate.stop(), 0);
    await otel.find("traces", at("/orders/last"));
    await otel.find("logs", at("/orders/last"));
    await otel.find("logs", (record) => record.body === "stopped");
    await otel.find("metrics", (point) => point.name === "dgate.requests" && point.asInt === "1");
    const writable = otel.items("metrics").filter((point) => point.name === "dgate.storage_writable");
    assert.deepEqual(
      writable.filter((point) => point.asDouble !== 1),
      [],
      "a closed store is not a disk failure",
    );
  });

  test("a collector that never answers fills a bounded queue, and holds up neither requests nor the end", async (t) => {
    const silent = await listen(() => {});
    t.after(silent.close);
    const dgate = await gateway(t, { otlp: { endpoint: silent.url, timeout: "1h" } });
    const long = { "user-agent": "a".repeat(15000), referer: "b".repeat(15000) };
    await until("dropped records", async () => {
      await Promise.all(Array.from({ length: 100 }, () => dgate.get("/nothing", long)));
      return (await dgate.metric(dropped("queue_full"))) > 0;
    });
    assert.match(await dgate.get("/orders/1"), /^00-/);
    assert.equal(await dgate.stop(), 0);
    const { dropped: left } = JSON.parse(dgate.log.find((line) => /stopped with unsent telemetry.*"logs"/.test(line)));
    assert.ok(left > 50 && left < (9 << 20) / 30000 + 20, `${left}`);
  });

  test("a backlog above the message size of gRPC arrives in parts", async (t) => {
    const otel = await collector(t, { replies: [{ code: "UNAVAILABLE", delay: 200 }] });
    const otlp = { endpoint: otel.url("grpc"), protocol: "grpc", signals: ["logs"] };
    const dgate = await gateway(t, { otlp });
    await dgate.logs(/gRPC status 14/);
    const long = { "user-agent": "a".repeat(15000), referer: "b".repeat(15000) };
    for (let i = 0; i < 150; i++) await dgate.get("/long", long);
    await dgate.reload({ otlp: { ...otlp, timeout: "20s" } });
    await until("all records", () => otel.items("logs").filter(at("/long")).length === 150);
    assert.ok(otel.exports.every(({ size }) => size < 1 << 20));
  });

  test("the metrics of many routes arrive in parts, and each series once", async (t) => {
    const otel = await collector(t);
    const upstream = await listen();
    t.after(upstream.close);
    const routes = Array.from({ length: 500 }, (_, i) => ({ name: `route-${i}`, paths: [`/${i}`], service: "shop" }));
    const resources = { services: [{ name: "shop", urls: [upstream.url] }], routes };
    const otlp = { endpoint: otel.url(), signals: ["metrics"], interval: "1h" };
    await gateway(t, { otlp }, { resources });
    await otel.find("metrics", (point) => point.name === "process.start_time");
    assert.ok(otel.exports.length > 1 && otel.exports.every(({ size }) => size < 1 << 20));
    const points = otel.items("metrics");
    assert.equal(new Set(points.map((point) => point.name + JSON.stringify(point.attributes))).size, points.length);
    const errors = points.filter((point) => point.name === "dgate.errors" && point.attributes["dgate.route"]);
    assert.equal(new Set(errors.map((point) => point.attributes["dgate.route"])).size, routes.length);
  });

  test("the port of the other protocol is reported with the setting that fits", async (t) => {
    const otel = await collector(t);
    const http = await gateway(t, { otlp: { endpoint: otel.url("grpc") } });
    await http.logs(/cannot export telemetry.*telemetry.otlp.protocol: grpc/);
    const grpc = await gateway(t, { otlp: { endpoint: otel.url(), protocol: "grpc" } });
    await grpc.logs(/cannot export telemetry.*telemetry.otlp.protocol: http\/protobuf/);
  });

  test("the export causes no records that it exports, and reports a web page as a mistake", async (t) => {
    const otel = await collector(t, { always: { status: 200, type: "text/html" } });
    const env = { OTEL_EXPORTER_OTLP_LOGS_ENDPOINT: otel.url("grpc"), OTEL_EXPORTER_OTLP_LOGS_PROTOCOL: "grpc" };
    env.OTEL_EXPORTER_OTLP_ENDPOINT = otel.url();
    const dgate = await gateway(t, {}, { env, log: { format: "json", level: "trace" } });
    await dgate.logs(/rejected telemetry.*web page/);
    await otel.find("logs", (record) => record.body === "Admin API listens");
    const rounds = (count) => {
      const end = otel.of("metrics").length + count;
      return until("more metrics", () => otel.of("metrics").length >= end);
    };
    await rounds(2);
    const before = otel.items("logs").length;
    await rounds(2);
    assert.deepEqual(otel.items("logs").slice(before), []);
    assert.doesNotMatch(JSON.stringify(otel.of("logs")), /web page/);
  });
});
