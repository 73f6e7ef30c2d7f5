import { expect, type GatewayOptions, gateway, test, upstream } from "dgate/test";

const FILE = "0123456789".repeat(400);
const HEADERS = {
  etag: '"v1"',
  "last-modified": "Tue, 01 Dec 2026 00:00:00 GMT",
  "accept-ranges": "bytes",
  "cache-control": "max-age=60",
};

function serveFile(request: Request): Response {
  if (request.headers.get("if-none-match") === HEADERS.etag)
    return new Response(null, { status: 304, headers: HEADERS });
  if (!request.headers.has("range")) return new Response(FILE, { headers: HEADERS });
  return new Response(FILE.slice(1000), {
    status: 206,
    headers: { ...HEADERS, "content-range": "bytes 1000-3999/4000" },
  });
}

function setUp(config: object, { plugins = [], ...options }: GatewayOptions = {}) {
  const service = upstream(serveFile);
  const entry = { name: "module/bandwidth-limit", config };
  return { service, gw: gateway({ plugins: [entry, ...plugins], service, limits: { cpu: "10s" }, ...options }) };
}

const TWICE = { plugins: [{ name: "module/bandwidth-limit", config: { limit: 30_000 } }] };

test.each<[string, GatewayOptions]>([
  ["one entry", {}],
  ["two entries", TWICE],
  ["the cache", { plugins: ["cache"] }],
])("keeps the validators and ranges, with %s", async (_, options) => {
  const { gw } = setUp({ limit: "20KB" }, options);
  const whole = await gw.fetch("/");
  expect(Object.fromEntries(whole.headers)).toMatchObject(HEADERS);
  expect(await whole.text()).toBe(FILE);

  const part = await gw.fetch("/", { headers: { range: "bytes=1000-", "if-range": HEADERS.etag } });
  expect([part.status, await part.text()]).toEqual([206, FILE.slice(1000)]);
  expect(Object.fromEntries(part.headers)).toMatchObject({ ...HEADERS, "content-range": "bytes 1000-3999/4000" });

  expect((await gw.fetch("/", { headers: { "if-none-match": HEADERS.etag } })).status).toBe(304);
});

test("a later module that changes the body still gets the whole body and a new ETag", async () => {
  const source =
    "export const responseModifier = async ({ response }) => new Response(await response.text() + '!', response);";
  const { gw } = setUp({ limit: "20KB" }, { plugins: ["module/append"], modules: [{ name: "append", source }] });
  const response = await gw.fetch("/", { headers: { range: "bytes=1000-" } });
  expect([response.status, await response.text()]).toEqual([200, `${FILE}!`]);
  expect(response.headers.get("etag")).not.toBe(HEADERS.etag);
  expect(response.headers.has("last-modified")).toBe(false);
});

test("a body that is compressed despite Accept-Encoding arrives decoded and complete", async () => {
  const compressed = await new Response(new Blob([FILE]).stream().pipeThrough(new CompressionStream("gzip"))).bytes();
  const service = upstream(() => new Response(compressed, { headers: { ...HEADERS, "content-encoding": "gzip" } }));
  const response = await setUp({ limit: "20KB" }, { service }).gw.fetch("/");
  expect(await response.text()).toBe(FILE);
  expect(response.headers.get("etag")).not.toBe(HEADERS.etag);
  expect(service.requests[0].headers.get("accept-encoding")).toBe("identity");
});

/** The time for concurrent downloads from these addresses. */
async function duration(config: object, addresses: string[], options?: GatewayOptions): Promise<number> {
  const { gw } = setUp({ burst: 0, ...config }, options);
  const start = performance.now();
  const bodies = await Promise.all(addresses.map(async (ip) => (await gw.fetch("/", { client: { ip } })).text()));
  for (const body of bodies) expect(body).toBe(FILE);
  return performance.now() - start;
}

test.each([
  ["request", ["192.0.2.1"], 200],
  ["client_ip", ["192.0.2.1", "192.0.2.1"], 400],
  ["client_ip", ["2001:db8::1", "2001:db8::2"], 400],
  ["consumer", ["192.0.2.1", "192.0.2.2"], 400],
  ["route", ["192.0.2.1", "192.0.2.2"], 400],
])("by %s, downloads from %j take at least %d ms", async (by, addresses, expected) => {
  expect(await duration({ limit: "20KB", by }, addresses, { consumer: { name: "ann" } })).toBeGreaterThan(
    expected - 10,
  );
});

// Without its burst, a download would take 40 s and exceed the test's timeout.
test.each(["request", "client_ip"])(
  "by %s, each client has its own burst",
  async (by) => {
    await duration({ limit: 100, burst: 4000, by }, ["192.0.2.1", "192.0.2.2"]);
  },
  { timeout: "30s" },
);

test("limit_from overrides the limit, unless the value is invalid", async () => {
  const withSpeed = (speed: unknown) => ({ consumer: { name: "ann", metadata: { speed } } });
  expect(await duration({ limit: "1GiB", limit_from: "speed" }, ["192.0.2.1"], withSpeed("20KB"))).toBeGreaterThan(190);
  expect(await duration({ limit: "20KB", limit_from: "speed" }, ["192.0.2.1"], withSpeed("fast"))).toBeGreaterThan(190);
});

test("an invalid limit of a consumer is reported", async () => {
  const { gw } = setUp(
    { limit: "1GiB", limit_from: "speed" },
    { consumer: { name: "ann", metadata: { speed: "fast" } } },
  );
  await (await gw.fetch("/")).text();
  expect(gw.logs[0].message).toContain('`speed` in the metadata of "ann"');
});

test("limit_from counts by consumer", async () => {
  const addresses = ["192.0.2.1", "192.0.2.2"];
  const options = { consumer: { name: "ann" } };
  expect(await duration({ limit: "20KB", limit_from: "speed" }, addresses, options)).toBeGreaterThan(390);
});

test.each([0, "0KiB", "fast"])("the limit %j is invalid", async (limit) => {
  await expect(duration({ limit }, ["192.0.2.1"])).rejects.toThrow(/limit/);
});
