import { expect, gateway, test } from "dgate/test";
import { NetworkSet, PathSet, parseDuration, parseSize, toNetwork } from "dgate/values";

test("a NetworkSet contains the addresses of its networks", () => {
  const set = new NetworkSet(["10.0.0.0/8", "2001:db8::/32", "::ffff:192.0.2.7"]);
  const inside = ["10.1.2.3", "::ffff:10.0.0.1", "2001:DB8::1", "192.0.2.7"];
  const outside = ["11.0.0.0", "::1", "10.0.0.0/8", "", null, undefined];
  expect([...inside, ...outside].filter((ip) => set.has(ip))).toEqual(inside);
  expect(() => new NetworkSet(["10.0.0.0/33"])).toThrow("invalid network `10.0.0.0/33`");
  expect(() => new NetworkSet("10.0.0.0/8" as never)).toThrow("array of strings");
});

test.each([
  ["/public/a", "yes"],
  ["https://example.com/users/7?a=/b", "yes"],
  ["https://example.com?/public", "no"],
  ["/users/7/orders", "no"],
  ["/Public", "ambiguous"],
  ["http://example.com/private/../public", "ambiguous"],
])("a PathSet matches %s: %s", (path, expected) => {
  expect(new PathSet(["/public/**", "/users/{id}"]).match(path)).toBe(expected);
});

test("a PathSet rejects invalid patterns and relative paths", () => {
  expect(() => new PathSet(["/a/**/b"])).toThrow("nothing can follow `**`");
  expect(() => new PathSet([]).match("public")).toThrow(TypeError);
});

test("toNetwork returns one spelling for each network", () => {
  expect(toNetwork("10.1.2.3")).toBe("10.1.2.3/32");
  expect(toNetwork("::FFFF:10.1.2.3/104")).toBe("10.0.0.0/8");
  expect(toNetwork("::ffff:10.1.2.3", { ipv4: 24, ipv6: 64 })).toBe("10.1.2.0/24");
  expect(toNetwork("2001:DB8:0:0:1::1", { ipv6: 64 })).toBe("2001:db8::/64");
  expect([toNetwork("10.1.2"), toNetwork(null)]).toEqual([null, null]);
  expect(() => toNetwork("10.1.2.3", { ipv4: 33 })).toThrow(TypeError);
});

test("sizes and durations have the syntax of the configuration", () => {
  expect([parseSize("1.5KiB"), parseSize("3mb"), parseSize(7)]).toEqual([1536, 3_000_000, 7]);
  expect([parseDuration("1m30s"), parseDuration("500us"), parseDuration("7d")]).toEqual([90_000, 0.5, 604_800_000]);
  expect(() => parseSize("10 MiB")).toThrow("invalid size");
  expect(() => parseDuration("5")).toThrow("needs a unit");
});

test.each([
  "new NetworkSet(Array(1000).fill('10.0.0.1'))",
  "new PathSet(Array(100).fill('/a/b'))",
  "new PathSet(['~a{1000}'])",
])("%s counts toward the memory limit", async (expression) => {
  const source = `import { NetworkSet, PathSet } from "dgate/values";
    export const requestHandler = (ctx) => String(Array.from({ length: ctx.query.get("n") }, () => ${expression}).length);`;
  const gw = gateway({ modules: [{ source }], limits: { memory: "8MiB", cpu: "30s" } });
  expect(await (await gw.fetch("/?n=1")).text()).toBe("1");
  expect((await gw.fetch("/?n=100")).status).toBe(500);
});
