// Streams, queries and parts of `ctx` are created on first use. Modules must not notice that.

import * as cache from "dgate/cache";
import { describe, expect, gateway, test, upstream } from "dgate/test";

const bodyOf = (response: Response) => response.body as ReadableStream<Uint8Array>;

function chain(...sources: string[]) {
  const modules = sources.map((source, index) => ({ name: `m${index}`, source }));
  return gateway({ modules, plugins: modules.map(({ name }) => ({ name: `module/${name}` })), service: upstream() });
}

describe("the stream of a body", () => {
  test("stays the same unused object in a new response", async () => {
    const first = new Response("tea");
    const second = new Response(first.body, first);
    expect(second.body).toBe(first.body);
    expect([first.bodyUsed, second.bodyUsed, bodyOf(first).locked]).toEqual([false, false, false]);
    expect(await second.text()).toBe("tea");
  });

  test("is usable again after a reader that read nothing", async () => {
    const response = new Response("tea");
    const reader = bodyOf(response).getReader();
    expect(response.bodyUsed).toBe(false);
    expect(() => new Response(response.body)).toThrow(TypeError);
    reader.releaseLock();
    expect(await new Response(response.body).text()).toBe("tea");
  });

  test("is used up by a cancellation or a read", async () => {
    const cancelled = new Response("tea");
    await bodyOf(cancelled).cancel();
    const read = new Response("tea");
    const reader = bodyOf(read).getReader();
    await reader.read();
    reader.releaseLock();
    for (const response of [cancelled, read]) {
      expect(response.bodyUsed).toBe(true);
      expect(() => new Response(response.body)).toThrow(TypeError);
    }
  });

  test("cannot be replaced by a proxy", () => {
    expect(() => new Response(new Proxy(bodyOf(new Response("tea")), {}))).toThrow("not a ReadableStream");
  });

  test("can be split, also for a blob", async () => {
    const streams = [...bodyOf(new Response("tea")).tee(), new Blob(["tea"]).stream()];
    for (const stream of streams) expect(await new Response(stream).text()).toBe("tea");
    expect(await new Blob(["tea"]).stream().cancel()).toBeUndefined();
  });
});

test("a plugin sees the query and the headers that an earlier one has changed", async () => {
  const gw = chain(
    `export function requestModifier(ctx) {
       const old = ctx.query.get("?q");
       ctx.request = new Request("http://a.test/?q=new#?q=fragment", ctx.request).clone();
       ctx.request.headers.set("x-seen", old + " " + ctx.query.get("q"));
     }`,
    `export const requestModifier = (ctx) =>
       Response.json([ctx.query.get("q"), Object.fromEntries(ctx.request.headers)["x-seen"]]);`,
  );
  expect(await (await gw.fetch("/??q=old")).json()).toEqual(["new", "old new"]);
});

test("changing the objects of one request does not affect later ones", async () => {
  const gw = chain(
    `export const authenticate = () => ({ name: "ann", groups: ["a"], metadata: { since: new Date(0) } });`,
    `export function requestModifier({ consumer, route }) {
       const response = Response.json([consumer, Object.keys(route)]);
       consumer.groups.push("b");
       delete route.tags;
       Object.freeze(consumer);
       return response;
     }`,
  );
  // An engine starts to keep the shape of an object after 16 requests.
  for (let request = 0; request < 20; request++) {
    expect(await (await gw.fetch("/")).json()).toEqual([
      { name: "ann", groups: ["a"], metadata: { since: "1970-01-01T00:00:00.000Z" } },
      ["name", "tags", "paths"],
    ]);
  }
});

test("the cache returns exactly what JSON.parse would", async () => {
  for (const value of [null, "", "\ud83d", "\ufeff\0", 1e21, JSON.parse('{"__proto__":[1]}')]) {
    await cache.set("key", value);
    expect(JSON.stringify(await cache.get("key"))).toBe(JSON.stringify(value));
  }
  expect(await cache.get("absent")).toBeUndefined();
});

test("a query parameter has the same value before and after the query is parsed", () => {
  const queries = ["a=1&a=2", "a", "=1&&a=", "a+b=c+d&%61=%zz", "%ff=%ff&\ud83d=1", "a==%3D;b", `a=${"x".repeat(300)}`];
  for (const query of queries) {
    const parsed = new URLSearchParams(query);
    expect(parsed.size).toBeGreaterThan(0);
    for (const name of ["a", "", "a b", "a+b", "A", "\ufffd", "\ud83d", "b"]) {
      expect(new URLSearchParams(query).get(name)).toBe(parsed.get(name));
    }
  }
  const url = new URL("http://a.test/?a=1");
  expect(url.searchParams.get("a")).toBe("1");
  url.search = "a=2";
  expect(url.searchParams.get("a")).toBe("2");
  url.searchParams.set("a", "3");
  expect(url.searchParams.get("a")).toBe("3");
});
