import { afterEach, expect, type GatewayOptions, gateway, test, upstream, vi } from "dgate/test";
import { publishedKeys } from "./upstream-jwt";

const SECRET = "0123456789abcdef0123456789abcdef";
const JWKS_PATH = "/.well-known/dgate/jwks.json";
const ANN = { headers: { apikey: "the-key-of-ann" } };

function setUp(settings = {}, plugins: GatewayOptions["plugins"] = ["key-auth"]) {
  const service = upstream((request) => {
    return new Response(request.headers.get("authorization"), { headers: { "cache-control": "max-age=60" } });
  });
  const gw = gateway({
    plugins: [{ name: "module/upstream-jwt", config: { secret: SECRET, audience: "orders", ...settings } }, ...plugins],
    consumers: [
      { name: "ann", groups: ["gold"], metadata: { plan: "é", pin: 1 }, credentials: [{ key: "the-key-of-ann" }] },
      { name: "bob", credentials: [{ key: "the-key-of-bob" }] },
    ],
    service,
    limits: { cpu: "10s" },
  });
  const keys = async () =>
    ((await (await gw.fetch(JWKS_PATH)).json()) as { keys: (JsonWebKey & { kid: string })[] }).keys;
  const token = async (init = ANN) => (await (await gw.fetch("/", init)).text()).replace("Bearer ", "");
  return { gw, keys, service, token };
}

const decode = (part: string) => JSON.parse(Buffer.from(part, "base64url").toString());

async function verifies(token: string, keys: (JsonWebKey & { kid: string })[]): Promise<boolean> {
  const [header, payload, signature] = token.split(".");
  const jwk = keys.find(({ kid }) => kid === decode(header).kid);
  if (!jwk) return false;
  const algorithm = { name: "ECDSA", namedCurve: "P-256", hash: "SHA-256" };
  const key = await crypto.subtle.importKey("jwk", jwk, algorithm, false, ["verify"]);
  return crypto.subtle.verify(algorithm, key, Buffer.from(signature, "base64url"), Buffer.from(`${header}.${payload}`));
}

afterEach(() => vi.useRealTimers());

test("signs the consumer's identity with a published key", async () => {
  const { keys, token } = setUp({ metadata: ["plan", "missing"], ttl: "10m" });
  const signed = await token();
  expect(await verifies(signed, await keys())).toBe(true);
  const { iat, exp, ...claims } = decode(signed.split(".")[1]);
  expect(claims).toEqual({ iss: "dgate", aud: "orders", sub: "ann", groups: ["gold"], metadata: { plan: "é" } });
  expect(exp - iat).toBe(630);
  expect(iat).toBeLessThan(Date.now() / 1000);
  expect(exp).toBeGreaterThan(Date.now() / 1000);
  for (const key of await keys()) expect(Object.keys(key)).toEqual(["kty", "crv", "x", "y", "kid", "alg", "use"]);
});

test("a client's own value never reaches the upstream", async () => {
  const open = setUp({}, []);
  await open.gw.fetch("/", { headers: { authorization: "Bearer forged" } });
  expect(open.service.requests[0].headers.has("authorization")).toBe(false);

  const { gw, keys, service } = setUp({ header: "X-Identity" });
  await gw.fetch("/", { headers: { ...ANN.headers, "x-identity": "forged" } });
  expect(await verifies(service.requests[0].headers.get("x-identity") ?? "", await keys())).toBe(true);
});

test("keys rotate daily, and are published from the day before until the day after", async () => {
  const ids = async (day: number) => (await publishedKeys({ secret: SECRET }, day)).map(({ jwk }) => jwk.kid);
  const [today, tomorrow, yesterday] = await ids(20_000);
  // Other releases in a cluster must derive this key too.
  expect(today).toBe("54rVSxZoUbvDutYNozSTjbAXxfavA8efUwuOexTucUU");
  expect(await ids(20_001)).toEqual([tomorrow, expect.any(String), today]);
  expect(await ids(20_001)).not.toContain(yesterday);
});

test("standby_secret keeps tokens valid while the secret is replaced", async () => {
  const next = `new ${SECRET}`;
  const before = setUp({ standby_secret: next });
  const after = setUp({ secret: next, standby_secret: SECRET });
  expect(await verifies(await after.token(), await before.keys())).toBe(true);
  expect(await verifies(await before.token(), await after.keys())).toBe(true);
  expect(await verifies(await before.token(), await setUp({ secret: next }).keys())).toBe(false);
});

test.each([false, true])("the cache keeps consumers apart, with per_consumer: %s", async (per_consumer) => {
  const { token } = setUp({}, ["key-auth", { name: "cache", config: { per_consumer } }]);
  await token();
  expect(decode((await token({ headers: { apikey: "the-key-of-bob" } })).split(".")[1]).sub).toBe("bob");
});

test.each([{ secret: "short" }, { ttl: "2d" }, { ttl: "1s" }])("%j is invalid", async (settings) => {
  await expect(setUp(settings).token()).rejects.toThrow(/secret|ttl/);
});

test("a token is reused for a fifth of its lifetime, but not after its key's day", async () => {
  const midnight = 20_000 * 86_400_000;
  // With this lifetime, midnight is not the start of a step.
  const { token } = setUp({ ttl: "7h" });
  vi.useFakeTimers().setSystemTime(midnight - 1000);
  const first = await token();
  expect(await token()).toBe(first);

  vi.setSystemTime(midnight + 1000);
  const second = await token();
  expect(second.split(".")[1]).toBe(first.split(".")[1]);
  expect(second.split(".")[0]).not.toBe(first.split(".")[0]);

  vi.setSystemTime(midnight + 84 * 60_000);
  expect((await token()).split(".")[1]).not.toBe(second.split(".")[1]);
});
