import { afterEach, expect, gateway, mockFetch, test, upstream, vi } from "dgate/test";

const url = "https://id.example.com/introspect";
const active = { active: true, sub: "ann", aud: ["orders"], scope: "read write" };

function setUp(respond: () => Response, settings = {}) {
  const provider = mockFetch(url, respond);
  const service = upstream();
  const config = { url, client_id: "gateway", client_secret: "pass:word+1", audience: "orders", ...settings };
  const gw = gateway({ plugins: [{ name: "module/oauth2-introspection", config }], service, limits: { cpu: "10s" } });
  const send = (authorization = "Bearer abc") => gw.fetch("/", { headers: { authorization } });
  return { provider, service, send };
}

afterEach(() => vi.useRealTimers());

test("identifies the consumer with one call for concurrent and later requests", async () => {
  const { provider, service, send } = setUp(() => Response.json(active));
  await Promise.all([send(), send(), send()]);
  expect((await send()).status).toBe(200);
  expect(provider.requests).toHaveLength(1);
  expect(provider.requests[0].headers.get("authorization")).toBe(`Basic ${btoa("gateway:pass%3Aword%2B1")}`);
  expect(service.requests[3].headers.get("x-consumer-username")).toBe("ann");
  expect(service.requests[3].headers.has("authorization")).toBe(false);
});

test.each<[object, string]>([
  [{ sub: "1", username: "ann", token_type: "JWT" }, "1"],
  [{ sub: 0 }, "0"],
  [{ username: "ann" }, "ann"],
  [{ sub: "", user_name: "ann" }, "ann"],
  [{ username: "developer", aut: "APPLICATION" }, "shop"],
  [{}, "shop"],
])("the consumer of %j is %s", async (claims, name) => {
  const { service, send } = setUp(() => Response.json({ active: true, aud: "orders", client_id: "shop", ...claims }));
  await send();
  expect(service.requests[0].headers.get("x-consumer-username")).toBe(name);
});

test("challenges a request without a bearer token", async () => {
  const { provider, send } = setUp(() => Response.json(active));
  expect((await send("Basic abc")).headers.get("www-authenticate")).toBe("Bearer");
  expect(provider.requests).toHaveLength(0);
});

test.each<object>([
  { active: false },
  { aud: "orders-admin" },
  { aud: null },
  { exp: 1 },
  { nbf: 9e9 },
  { sub: "" },
  { token_use: "refresh_token" },
  { token_type: "Refresh" },
  { typ: "ID" },
  { cnf: { jkt: "key" } },
])("rejects a token with %j", async (claims) => {
  const { send } = setUp(() => Response.json({ ...active, ...claims }));
  expect((await send()).status).toBe(401);
});

test.each<[object, number]>([
  [{ aud: undefined, token_type: "Bearer" }, 200],
  [{ aud: [], token_type: "Bearer" }, 200],
  [{ aud: undefined }, 401],
  [{ aud: undefined, typ: "JWT" }, 401],
  [{ aud: undefined, sub: undefined, client_id: "shop", username: "ann", exp: 9e9 }, 200],
  [{ aud: undefined, sub: undefined, client_id: "shop", iat: 1, exp: 9e9 }, 401],
  [{ aud: "billing", token_type: "Bearer" }, 401],
])("with allow_missing_audience, %j gets %d", async (claims, status) => {
  const settings = { audience: undefined, allow_missing_audience: true };
  expect((await setUp(() => Response.json({ ...active, ...claims }), settings).send()).status).toBe(status);
});

test("audience is required without allow_missing_audience", async () => {
  const send = async () => setUp(() => Response.json(active), { audience: undefined }).send();
  await expect(send()).rejects.toThrow(/audience/);
});

test.each([
  ["nbf", 600],
  ["exp", -600],
])("leeway_seconds tolerates an %s that is off by %d s", async (claim, offset) => {
  const respond = () => Response.json({ ...active, [claim]: Date.now() / 1000 + offset });
  expect((await setUp(respond).send()).status).toBe(401);
  expect((await setUp(respond, { leeway_seconds: 900 }).send()).status).toBe(200);
});

test("forward_token passes the token to the upstream", async () => {
  const { service, send } = setUp(() => Response.json(active), { forward_token: true });
  await send();
  expect(service.requests[0].headers.get("authorization")).toBe("Bearer abc");
});

test("requires every scope, including for a cached token", async () => {
  const { send } = setUp(() => Response.json(active), { scopes: ["read", "admin"] });
  expect([(await send()).status, (await send()).status]).toEqual([403, 403]);
});

test("does not cache a token beyond its expiry", async () => {
  const { provider, send } = setUp(() => Response.json({ ...active, exp: Date.now() / 1000 + 0.9 }));
  await send();
  await send();
  expect(provider.requests).toHaveLength(2);
});

test.each([
  [500, ""],
  [401, '{"error":"invalid_client"}'],
  [200, "<html>"],
  [200, '{"active":"false"}'],
])("returns 503 while the provider responds with %d %s", async (status, body) => {
  let isDown = true;
  const { send } = setUp(() => (isDown ? new Response(body, { status }) : Response.json(active)));
  expect((await send()).status).toBe(503);
  isDown = false;
  expect((await send()).status).toBe(200);
});

test("a revoked token is rejected after cache_seconds, however often it was used", async () => {
  vi.useFakeTimers();
  let isActive = true;
  const { send } = setUp(() => Response.json({ ...active, active: isActive }));
  await send();
  isActive = false;
  expect([(await send()).status, (await send()).status]).toEqual([200, 200]);
  await vi.advanceTimersByTimeAsync(61_000);
  expect([(await send()).status, (await send()).status]).toEqual([401, 401]);
});
