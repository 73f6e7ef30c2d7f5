import { expect, gateway, type ProjectOptions, test, upstream } from "dgate/test";

const project = (options: Partial<ProjectOptions> = {}) => gateway({ project: "project", ...options });
const visit = async (options: Partial<ProjectOptions>) => (await project(options).fetch("/visits")).json();

test("a mock replaces the endpoints of a service, behind the declared plugins and settings", async () => {
  const orders = upstream();
  const gw = project({ services: { orders } });
  expect((await gw.fetch("/orders/7")).status).toBe(401);
  const response = await gw.fetch("/orders/7", { headers: { apikey: "key-of-ann-0123456789" } });
  expect([response.status, response.headers.get("x-edge")]).toEqual([200, "test"]);
  expect(orders.requests.map(({ url }) => new URL(url).pathname)).toEqual(["/v1/orders/7"]);
});

test("a service without a mock cannot be reached", async () => {
  const gw = project({ services: { orders: upstream() } });
  expect((await gw.fetch("/billing")).status).toBe(502);
  expect(gw.logs[0].message).toContain("without a mock (default/billing, shop/billing)");
});

test("a native plugin reaches only mocks", async () => {
  const blocked = project();
  expect((await blocked.fetch("/checked")).ok).toBe(false);
  expect(blocked.logs[0].message).toContain("auth.invalid:80 was blocked");
  const mocked = project({ variables: { TEST_AUTH_URL: upstream().url } });
  expect((await mocked.fetch("/checked")).status).toBe(202);
});

test("modules use the declared documents and secrets, and the test sees their writes", async () => {
  const gw = project();
  expect(await (await gw.fetch("/visits")).json()).toEqual({ greeting: "hello", region: "eu", token: "declared" });
  expect((await gw.collection("visits").get("last"))?.data).toBe("eu");
  expect(await project().collection("default/visits").get("last")).toBeNull();
});

test("a test can change the project's values", async () => {
  expect(await visit({ overlay: "project-staging.yaml" })).toMatchObject({ region: "staging" });
  expect(await visit({ variables: { TEST_REGION: "us" } })).toMatchObject({ region: "us" });
  expect(await visit({ env: { REGION: "ap" }, secrets: { token: "own" } })).toMatchObject({
    region: "ap",
    token: "own",
  });
});

test("the URL selects the domain, TLS and the port", async () => {
  const gw = project({ services: { "shop/billing": upstream() } });
  expect((await gw.fetch("http://shop.example.com/billing")).headers.get("location")).toBe(
    "https://shop.example.com/billing",
  );
  expect((await gw.fetch("https://shop.example.com/billing")).status).toBe(200);
  expect((await gw.fetch("/internal")).status).toBe(404);
  expect((await gw.fetch("http://localhost:8081/internal")).status).toBe(202);
});

test("mistakes in the options are explained", async () => {
  await expect(visit({ services: { order: upstream() } })).rejects.toThrow("did you mean `orders`?");
  await expect(visit({ services: { billing: upstream() } })).rejects.toThrow("write `NAMESPACE/billing`");
  await expect(visit({ project: "absent" })).rejects.toThrow("relative to the test file");
});
