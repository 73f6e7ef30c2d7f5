import { afterEach, expect, gateway, mockFetch, spyOn, test, upstream, vi } from "dgate/test";
import { requestHandler } from "./oauth2-client-credentials";

const url = "https://id.example.com/token";
const credentials = { url, client_id: "gateway", client_secret: "top-secret" };

/** The provider issues the tokens t1, t2 and so on. The upstream rejects those that match `rejected`. */
function setUp({ rejected = /^$/, status = 200, settings = {}, plugins = [] as string[] } = {}) {
  let issued = 0;
  const provider = mockFetch(url, () => Response.json({ access_token: `t${++issued}` }, { status }));
  const service = upstream((request) => {
    const authorization = request.headers.get("authorization") ?? "";
    return new Response(authorization, { status: rejected.test(authorization) ? 401 : 200 });
  });
  const entry = { name: "module/oauth2-client-credentials", config: { ...credentials, ...settings } };
  return { provider, service, gw: gateway({ plugins: [entry, ...plugins], service, limits: { cpu: "10s" } }) };
}

afterEach(() => vi.restoreAllMocks());

test("concurrent requests share one token, and one replacement after a 401", async () => {
  const { provider, gw } = setUp({ rejected: /t1/ });
  const send = async () => (await gw.fetch("/", { headers: { authorization: "Bearer client" } })).text();
  expect(await Promise.all(Array.from({ length: 20 }, send))).toEqual(Array(20).fill("Bearer t2"));
  expect(provider.requests).toHaveLength(2);
});

test("a request with a body is not repeated, and the next one gets a new token", async () => {
  const { service, gw } = setUp({ rejected: /t1/ });
  const post = async () => (await gw.fetch("/", { method: "POST", body: "order" })).status;
  expect([await post(), await post()]).toEqual([401, 200]);
  expect(await service.requests[1].text()).toBe("order");
});

test("an upstream that rejects every token does not flood the provider", async () => {
  const { provider, gw } = setUp({ rejected: /t/ });
  for (let count = 0; count < 4; count++) expect((await gw.fetch("/")).status).toBe(401);
  expect(provider.requests).toHaveLength(2);
});

test("an unauthenticated client causes no token request", async () => {
  const { provider, gw } = setUp({ plugins: ["key-auth"] });
  expect((await gw.fetch("/")).status).toBe(401);
  expect(provider.requests).toHaveLength(0);
});

test("nothing is sent upstream without a token", async () => {
  const { service, gw } = setUp({ status: 500 });
  expect((await gw.fetch("/")).status).toBe(503);
  expect(service.requests).toHaveLength(0);
});

test("sends credentials, scopes and parameters in the form", async () => {
  const settings = { auth_method: "client_secret_post", scopes: ["a", "b"], parameters: { audience: "api" } };
  const { provider, gw } = setUp({ settings });
  await gw.fetch("/");
  expect(await provider.requests[0].text()).toBe(
    "audience=api&grant_type=client_credentials&scope=a+b&client_id=gateway&client_secret=top-secret",
  );
});

// The hook is called directly, so that the test controls its clock.
test("renews early, and keeps the old token until it expires while the provider is down", async () => {
  const tokens = ["first", "second"];
  spyOn(globalThis, "fetch").mockImplementation(async () =>
    Response.json({ access_token: tokens.shift(), expires_in: "100" }),
  );
  spyOn(console, "error").mockImplementation(() => {});
  const now = spyOn(Date, "now");
  const background: unknown[] = [];
  const ctx = {
    config: { ...credentials, scopes: [], timeout_ms: 3000 },
    request: new Request("http://localhost/"),
    waitUntil: (work: unknown) => background.push(work),
    next: (_: Request, init: ResponseInit) => new Response(null, init),
  };
  const sent = [];
  for (const seconds of [0, 80, 81, 160, 165, 180]) {
    now.mockReturnValue(seconds * 1000);
    const response = await requestHandler(ctx as never).catch((error) => expect(error.status).toBe(503));
    sent.push(response?.headers.get("authorization")?.slice("Bearer ".length));
    await Promise.all(background);
  }
  expect(sent).toEqual(["first", "first", "second", "second", "second", undefined]);
});

test.each([5, 2_000_000])("a streamed body of %d bytes is not repeated", async (length) => {
  const { service, gw } = setUp({ rejected: /t1/ });
  const body = new Blob([new Uint8Array(length)]).stream();
  expect((await gw.fetch("/", { method: "POST", body })).status).toBe(401);
  expect(service.requests).toHaveLength(1);
});
