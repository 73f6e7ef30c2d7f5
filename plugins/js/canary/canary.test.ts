import { beforeEach, expect, type Gateway, gateway, test, type Upstream, upstream } from "dgate/test";
import { bucket } from "./canary";

let stable: Upstream;
let canary: Upstream;
let gw: Gateway;
beforeEach(() => {
  stable = upstream(() => new Response("stable"));
  canary = upstream(() => new Response("canary"));
  gw = gateway({ plugins: ["module/canary"], service: [stable, canary] });
});

test(
  "the configured share of new clients gets the canary, and each keeps its version",
  async () => {
    let canaryClients = 0;
    // The choice is random, so on rare occasions none of the first 100 clients gets the canary.
    for (let i = 0; i < 100 || (canaryClients === 0 && i < 200); i++) {
      const first = await gw.fetch("/");
      const version = await first.text();
      if (version === "canary") canaryClients++;
      const cookie = first.headers.getSetCookie()[0].split(";")[0];
      const second = await gw.fetch("/", { headers: { cookie: `a=b; ${cookie}` } });
      expect(await second.text()).toBe(version);
      expect(second.headers.getSetCookie()).toEqual([]);
    }
    expect(canaryClients).toBeGreaterThan(0);
    expect(canaryClients).toBeLessThan(35);
  },
  { timeout: "30s" },
);

test("buckets are evenly distributed", () => {
  const counts = new Array<number>(100).fill(0);
  for (let i = 0; i < 20_000; i++) counts[bucket(`client ${i}`)]++;
  expect(Math.min(...counts)).toBeGreaterThan(120);
  expect(Math.max(...counts)).toBeLessThan(280);
});

test("consumers need no cookie", async () => {
  const name = Array.from({ length: 500 }, (_, i) => `consumer-${i}`).find((name) => bucket(name) < 10)!;
  const known = gateway({ plugins: ["module/canary"], service: [stable, canary], consumer: { name } });
  const response = await known.fetch("/");
  expect(await response.text()).toBe("canary");
  expect(response.headers.getSetCookie()).toEqual([]);
});

test("testers choose with a header", async () => {
  for (const [override, version] of [
    ["always", "canary"],
    ["never", "stable"],
  ]) {
    const response = await gw.fetch("/", { headers: { "x-canary": override } });
    expect(await response.text()).toBe(version);
    expect(response.headers.get("x-version")).toBe(version);
  }
});

test("requests do not fail if the canary is down", async () => {
  const broken = gateway({ plugins: ["module/canary"], service: [stable, upstream.down()] });
  const response = await broken.fetch("/", { headers: { "x-canary": "always" } });
  expect(response.status).toBe(200);
  expect(await response.text()).toBe("stable");
});

test("ignores invalid cookies", async () => {
  const response = await gw.fetch("/", { headers: { cookie: "canary=<script>" } });
  expect(response.headers.getSetCookie()).toHaveLength(1);
});

test("a backup is not the canary, and serves if both versions are down", async () => {
  const backup = { url: upstream(() => new Response("backup")), backup: true };
  for (const { versions, expected } of [
    { versions: [stable, canary], expected: "canary" },
    { versions: [upstream.down(), upstream.down()], expected: "backup" },
  ]) {
    const withBackup = gateway({ plugins: ["module/canary"], service: { urls: [...versions, backup] } });
    const response = await withBackup.fetch("/", { headers: { "x-canary": "always" } });
    expect(await response.text()).toBe(expected);
  }
});
