import { beforeEach, expect, gateway, mockFetch, test } from "dgate/test";

const gw = gateway({ plugins: ["module/merge-responses"], path: "/profile/{id}" });

beforeEach(() => {
  mockFetch("http://users.internal:8080/*", () => Response.json({ name: "Ann" }));
  mockFetch("http://orders.internal:8080/*", () => Response.json([1, 2]));
  mockFetch("http://recommender.internal:8080/*", () => Response.json(["tea"]));
});

test("merges the three responses", async () => {
  const response = await gw.fetch("/profile/7");
  expect(response.status).toBe(200);
  expect(await response.json()).toEqual({
    data: { user: { name: "Ann" }, orders: [1, 2], recommended: ["tea"] },
    errors: [],
  });
});

test("omits a part that fails twice", async () => {
  const broken = mockFetch("http://recommender.internal:8080/*", () => new Response("sorry", { status: 500 }));
  const response = await gw.fetch("/profile/7");
  expect(response.status).toBe(200);
  expect(await response.json()).toMatchObject({ data: { user: { name: "Ann" } }, errors: ["recommended"] });
  expect(broken.requests).toHaveLength(2);
});

test("does not wait for slow parts", async () => {
  mockFetch(
    "http://orders.internal:8080/*",
    () => new Promise<Response>((resolve) => setTimeout(() => resolve(Response.json([])), 3000)),
  );
  const startedAt = performance.now();
  expect((await (await gw.fetch("/profile/7")).json()).errors).toEqual(["orders"]);
  expect(performance.now() - startedAt).toBeLessThan(2500);
});

test("responds with 502 and without the reason if all parts fail", async () => {
  mockFetch(/internal/, () => {
    throw new Error("connection refused at 10.0.0.7");
  });
  const response = await gw.fetch("/profile/7");
  expect(response.status).toBe(502);
  expect(await response.text()).not.toMatch("10.0.0.7");
});

test("forwards the client's Authorization header but not its cookies", async () => {
  const users = mockFetch("http://users.internal:8080/*", () => Response.json({}));
  await gw.fetch("/profile/a%2Fb", { headers: { authorization: "Bearer t", cookie: "secret=1" } });
  const [request] = users.requests;
  expect(request.url).toBe("http://users.internal:8080/users/a%2Fb");
  expect(request.headers.get("authorization")).toBe("Bearer t");
  expect(request.headers.get("cookie")).toBeNull();
});
