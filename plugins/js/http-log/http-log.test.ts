import { sleep } from "dgate";
import { expect, gateway, type Handler, mockFetch, test, upstream } from "dgate/test";

const url = "https://logs.example.com/ingest";

function setUp(settings = {}, collect: Handler = () => new Response(), plugins: string[] = []) {
  const collector = mockFetch(url, collect);
  const gw = gateway({
    plugins: [{ name: "module/http-log", config: { url, flush_ms: 1, ...settings } }, ...plugins],
    consumers: [{ name: "ann", credentials: [{ key: "key-of-ann-0123456789" }] }],
    service: upstream(() => new Response("hello")),
    limits: { cpu: "10s" },
  });
  const send = async (path = "/", init: RequestInit = {}) => (await gw.fetch(path, init)).text();
  const bodies = async () => {
    await gw.settled();
    return Promise.all(collector.requests.map((request) => request.text()));
  };
  const counted = (result: string) => gw.counted("http_log_records", { result });
  return { gw, collector, send, bodies, counted };
}

test("records successes and rejections without credentials", async () => {
  const { send, bodies } = setUp({}, undefined, ["key-auth"]);
  await send("/a?token=key-of-bob", { headers: { apikey: "key-of-ann-0123456789" } });
  await send("/b");
  const batches = await bodies();
  const [served, rejected] = batches.flatMap((body) => JSON.parse(body));
  expect(served).toMatchObject({ method: "GET", path: "/a", status: 200, consumer: "ann", bytesOut: 5, attempts: 1 });
  expect(rejected).toMatchObject({ path: "/b", status: 401, error: "unauthorized", attempts: 0 });
  expect(batches.join()).not.toContain("key-of");
});

test(
  "sends full batches, and then the rest",
  async () => {
    const { send, bodies, counted } = setUp({ batch_size: 2, flush_ms: 2000 });
    await Promise.all([send(), send(), send()]);
    expect((await bodies()).map((body) => JSON.parse(body).length)).toEqual([2, 1]);
    expect(counted("sent")).toBe(3);
  },
  { timeout: "20s" },
);

test("sends NDJSON with the collector's credential", async () => {
  const { send, bodies, collector } = setUp({ format: "ndjson", auth_header: "x-key", auth_value: "collector-key" });
  await send();
  expect((await bodies())[0]).toMatch(/^\{.*\}\n$/);
  expect(collector.requests[0].headers.get("x-key")).toBe("collector-key");
});

test("retries the same batch after an outage", async () => {
  const statuses = [503, 200];
  const { send, bodies, counted } = setUp({}, () => new Response(null, { status: statuses.shift() }));
  await send();
  const [first, second] = await bodies();
  expect(second).toBe(first);
  expect([counted("sent"), counted("failed")]).toEqual([1, 0]);
});

test(
  "waits for Retry-After before it retries",
  async () => {
    const times: number[] = [];
    const { send, bodies, counted } = setUp({}, () => {
      times.push(performance.now());
      return new Response(null, times.length > 1 ? {} : { status: 429, headers: { "retry-after": "2" } });
    });
    await send();
    await bodies();
    expect(times[1] - times[0]).toBeGreaterThan(1900);
    expect(counted("sent")).toBe(1);
  },
  { timeout: "20s" },
);

test.each(["120", "Fri, 01 Jan 2100 00:00:00 GMT"])("sends no batch before %s", async (time) => {
  const { gw, send, bodies, counted } = setUp(
    {},
    () => new Response(null, { status: 503, headers: { "retry-after": time } }),
  );
  await send();
  await gw.settled();
  await send();
  expect(await bodies()).toHaveLength(1);
  expect(counted("failed")).toBe(2);
});

test.each([302, 401])("reports a %i without retrying", async (status) => {
  const { gw, send, bodies, counted } = setUp({}, () => new Response(null, { status, headers: { location: url } }));
  await send();
  expect(await bodies()).toHaveLength(1);
  expect(counted("failed")).toBe(1);
  expect(gw.logs[0].message).toContain(`responded with ${status}`);
});

test("drops batches while the collector is stalled, and recovers", async () => {
  let isStalled = true;
  const { gw, send, counted } = setUp({ batch_size: 1, max_pending_batches: 1 }, async () => {
    while (isStalled) await sleep(5);
    return new Response();
  });
  expect([await send(), await send(), await send()]).toEqual(["hello", "hello", "hello"]);
  while (counted("dropped") < 2) await sleep(5);
  isStalled = false;
  await gw.settled();
  await send();
  await gw.settled();
  expect([counted("sent"), counted("dropped"), gw.logs.length]).toEqual([2, 2, 1]);
});
