import { beforeEach, describe, expect, type Gateway, gateway, test } from "dgate/test";
import type { Link } from "./url-shortener";

let gw: Gateway;
beforeEach(() => {
  gw = gateway({ plugins: ["module/url-shortener"], path: ["/s", "/s/{id}"], collections: ["links"] });
});

const shorten = (body: unknown) => gw.fetch("/s", { method: "POST", body: JSON.stringify(body) });

describe("POST", () => {
  test("creates a link", async () => {
    const response = await shorten({ url: "https://example.com/long?x=1" });
    expect(response.status).toBe(201);
    const { id, short } = await response.json();
    expect(id).toMatch(/^[\w-]{7}$/);
    expect(short).toBe(`http://localhost/s/${id}`);
  });

  test("returns the same link for the same URL", async () => {
    const [one, two] = await Promise.all([
      shorten({ url: "https://example.com/" }),
      shorten({ url: "https://EXAMPLE.com" }),
    ]);
    expect((await one.json()).id).toBe((await two.json()).id);
  });

  test("uses a longer id if the short one belongs to another URL", async () => {
    const { id } = await (await shorten({ url: "https://example.com/" })).json();
    await gw.collection<Link>("links").put(id, { url: "https://other.example/", hits: 0 });
    expect((await (await shorten({ url: "https://example.com/" })).json()).id).toHaveLength(8);
  });

  for (const body of [{}, { url: 5 }, { url: "/relative" }, { url: "javascript:alert(1)" }, null]) {
    test(`rejects ${JSON.stringify(body)}`, async () => {
      expect((await shorten(body)).status).toBe(400);
    });
  }
});

describe("GET", () => {
  test("redirects and counts", async () => {
    const { id } = await (await shorten({ url: "https://example.com/x" })).json();
    for (let i = 0; i < 2; i++) {
      const response = await gw.fetch(`/s/${id}`);
      expect(response.status).toBe(302);
      expect(response.headers.get("location")).toBe("https://example.com/x");
      await gw.settled();
    }
    expect((await gw.collection<Link>("links").get(id))?.data.hits).toBe(2);
  });

  test("responds with 404 to an unknown id", async () => {
    expect((await gw.fetch("/s/nothing")).status).toBe(404);
  });

  test("responds with 405 to other methods", async () => {
    const response = await gw.fetch("/s/nothing", { method: "DELETE" });
    expect(response.status).toBe(405);
    expect(response.headers.get("allow")).toBe("GET, HEAD");
  });
});
