import { afterEach, expect, type GatewayOptions, gateway, test, upstream, vi } from "dgate/test";

const BANS = "ip-ban-list";

/** Two failures cause a ban. The upstream responds with the status in the path. */
function start(settings = {}, { plugins = [], ...options }: GatewayOptions = {}) {
  return gateway({
    plugins: [{ name: "module/ip-ban", config: { max_failures: 2, ...settings } }, ...plugins],
    service: upstream((request) => new Response(null, { status: Number(request.url.slice(-3)) })),
    collections: [BANS],
    limits: { cpu: "10s" },
    ...options,
  });
}

const setUp = (settings = {}, plugins: string[] = []) => sender(start(settings, { plugins }));

function sender(gw: ReturnType<typeof gateway>, init: RequestInit = { headers: { apikey: "wrong" } }) {
  return async (ip: string, ...statuses: number[]) => {
    const received = [];
    for (const status of statuses) {
      const response = await gw.fetch(`/${status}`, { ...init, client: { ip } });
      await response.text();
      await gw.settled();
      received.push(response.status);
    }
    return received;
  };
}

afterEach(() => void vi.useRealTimers());

test("bans only the address that an authentication plugin rejects repeatedly", async () => {
  const send = setUp({}, ["key-auth"]);
  expect(await send("192.0.2.1", 200, 200, 200)).toEqual([401, 401, 429]);
  expect(await send("192.0.2.2", 200)).toEqual([401]);
});

test.each([
  ["key-auth", { key_names: ["x-token"] }, { "x-token": "wrong" }],
  ["jwt", { cookie_names: ["session"] }, { cookie: "session=wrong" }],
  ["hmac-auth", {}, { signature: "a=:AA==:", "signature-input": "wrong" }],
])("counts the wrong credentials of %s under any name, but not missing ones", async (name, config, headers) => {
  const gw = start({}, { plugins: [{ name, config }] });
  expect(await sender(gw, {})("192.0.2.1", 200, 200, 200)).toEqual([401, 401, 401]);
  expect(await sender(gw, { headers })("192.0.2.1", 200, 200, 200)).toEqual([401, 401, 429]);
});

test("does not count an upstream's 401 that calls a missing token invalid", async () => {
  const headers = { "www-authenticate": 'Bearer error="invalid_token"' };
  const send = sender(start({}, { service: upstream(() => new Response(null, { status: 401, headers })) }), {});
  expect(await send("192.0.2.1", 401, 401, 401)).toEqual([401, 401, 401]);
});

test("counts the upstream's 401s, and other responses neither count nor reset", async () => {
  expect(await setUp()("192.0.2.1", 401, 404, 200, 401, 200)).toEqual([401, 404, 200, 401, 429]);
});

test.each([
  ["GET", 401, 200],
  ["HEAD", 401, 200],
  ["OPTIONS", 401, 200],
  ["POST", 401, 429],
  ["GET", 404, 429],
])("without a credential, %s with %d is followed by %d", async (method, status, expected) => {
  const send = sender(start({ statuses: [401, 404] }), { method });
  expect(await send("192.0.2.1", status, status, 200)).toEqual([status, status, expected]);
});

test("a ban is a document, which an operator can delete or write", async () => {
  const gw = start({ group: "shop" });
  const send = sender(gw);
  const bans = gw.collection(BANS);
  await send("2001:db8::1", 401, 401);
  expect((await bans.list()).items.map(({ id }) => id)).toEqual(["2001:db8::@shop"]);
  await bans.delete("2001:db8::@shop");
  await bans.put("192.0.2.1@shop", { reason: "abuse" });
  expect(await send("192.0.2.1", 200)).toEqual([429]);
  while ((await send("2001:db8::1", 200))[0] === 429);
  expect(await send("2001:db8::1", 200)).toEqual([200]);
});

test("a ban that cannot be stored still applies", async () => {
  const send = sender(start({}, { collections: [] }));
  expect(await send("192.0.2.1", 401, 401, 200)).toEqual([401, 401, 429]);
});

test("durations can exceed a lifetime", async () => {
  const send = setUp({ ban_seconds: 9_999_999_999, window_seconds: 9_999_999_999 });
  expect(await send("192.0.2.1", 401, 401, 200)).toEqual([401, 401, 429]);
});

test("bans an IPv6 client with its /64 network", async () => {
  const send = setUp();
  await send("2001:db8::1", 401, 401);
  expect(await send("2001:db8::a:b:c:d", 200)).toEqual([429]);
  expect(await send("2001:db8:0:1::1", 200)).toEqual([200]);
});

test.each([
  ["192.0.2.1", "192.0.2.1", "192.0.2.10"],
  ["172.16.0.0/12", "172.31.255.255", "172.32.0.0"],
  ["2001:DB8::/33", "2001:db8:7fff::1", "2001:db8:8000::1"],
  ["2001:0db8:0:0:0:0:0:1", "2001:db8::1", "2001:db8::2"],
  ["0.0.0.0/0", "192.0.2.1", "2001:db8::1"],
])("exempt %s covers %s, but not %s", async (range, inside, outside) => {
  const send = setUp({ exempt: [range] });
  expect(await send(outside, 401, 401, 200)).toEqual([401, 401, 429]);
  expect(await send(inside, 401, 401, 200)).toEqual([401, 401, 200]);
});

test.each(["10.0.0", "10.0.0.256", "10.0.0.0/33", "1::2::3", "::/129"])("exempt %s is invalid", async (range) => {
  const send = async () => setUp({ exempt: [range] })("192.0.2.1", 200);
  await expect(send()).rejects.toThrow(/exempt/);
});

test.each<[string, Record<string, string>, number]>([
  ['Basic realm="git"', {}, 401],
  ['Basic realm="git"', { authorization: "Basic YTpi" }, 429],
  ['Basic realm="git"', { cookie: "a=b; apikey=wrong" }, 429],
  ['Bearer realm="https://registry.test/token"', {}, 401],
  ["Bearer", {}, 429],
  ["NTLM TlRMTVNTUAACAAAA", { authorization: "NTLM TlRMTVNTUAAB" }, 401],
  ["NTLM", { authorization: "NTLM TlRMTVNTUAAD" }, 429],
  ['Digest nonce="2", stale=true', { authorization: 'Digest nonce="1"' }, 401],
])("the challenge %s for %j is followed by %d", async (challenge, headers, status) => {
  const gw = gateway({
    plugins: [{ name: "module/ip-ban", config: { max_failures: 1 } }],
    service: upstream(() => new Response(null, { status: 401, headers: { "www-authenticate": challenge } })),
    limits: { cpu: "10s" },
  });
  const send = () => gw.fetch("/", { method: "POST", headers, client: { ip: "192.0.2.1" } });
  await (await send()).text();
  await gw.settled();
  expect((await send()).status).toBe(status);
});

test("bans and counts expire", async () => {
  const shortBan = setUp({ ban_seconds: 1 });
  const shortWindow = setUp({ window_seconds: 1 });
  await shortBan("192.0.2.1", 401, 401);
  await shortWindow("192.0.2.2", 401);
  await new Promise((resolve) => setTimeout(resolve, 1100));
  expect(await shortBan("192.0.2.1", 401, 200)).toEqual([401, 200]);
  expect(await shortWindow("192.0.2.2", 401, 200)).toEqual([401, 200]);
});

test.each([1, 150])(
  "with many clients, %d stored bans apply, and so does a later one",
  async (count) => {
    vi.useFakeTimers();
    const gw = start();
    const send = sender(gw);
    const bans = gw.collection(BANS);
    for (let i = 1; i < count; i++) await bans.put(`10.0.0.${i}`, {});
    await bans.put("192.0.2.1", {});
    for (let i = 0; i < 110; i++) expect(await send(`198.51.100.${i}`, 200)).toEqual([200]);
    expect(await send("192.0.2.1", 200)).toEqual([429]);
    expect(await send("192.0.2.2", 401, 401, 200)).toEqual([401, 401, 429]);
    await bans.put("192.0.2.3", {});
    vi.advanceTimersByTime(251);
    expect(await send("192.0.2.3", 200)).toEqual([429]);
  },
  { timeout: "60s" },
);

test.each([
  ["apikey", 429],
  ["page", 401],
])("a 401 for the query parameter %s is followed by %d", async (name, status) => {
  const gw = start({ max_failures: 1 });
  const send = () => gw.fetch(`/?${name}=401`, { client: { ip: "192.0.2.1" } });
  await (await send()).text();
  await gw.settled();
  expect((await send()).status).toBe(status);
});
