import { expect, gateway, test, upstream } from "dgate/test";

const clients = Array.from({ length: 60 }, (_, i) => `198.51.100.${i}`);

test("clients keep their upstream, and all upstreams are used", async () => {
  const [a, b, c] = ["a", "b", "c"].map((name) => upstream(() => new Response(name)));
  const gw = gateway({ plugins: ["module/ip-hash"], service: [a, b, c] });
  const send = async (ip: string) => (await gw.fetch("/", { client: { ip } })).text();
  for (const ip of clients) expect(await send(ip)).toBe(await send(ip));
  for (const up of [a, b, c]) expect(up.requests.length).toBeGreaterThan(10);
});

test("retries use the second choice", async () => {
  const up = upstream(() => new Response("alive"));
  const gw = gateway({ plugins: ["module/ip-hash"], service: [upstream.down(), up] });
  for (const ip of clients.slice(0, 12)) expect((await gw.fetch("/", { client: { ip } })).status).toBe(200);
  expect(up.requests).toHaveLength(12);
});

test("any number of dead endpoints is skipped", async () => {
  const dead = Array.from({ length: 6 }, () => upstream.down());
  const gw = gateway({ plugins: ["module/ip-hash"], service: [...dead, upstream(() => new Response("alive"))] });
  for (const ip of clients.slice(0, 12)) expect((await gw.fetch("/", { client: { ip } })).status).toBe(200);
});

test("a backup gets clients only if all other upstreams fail", async () => {
  const working = () => upstream(() => new Response("primary"));
  const busy = () => upstream(() => new Response(null, { status: 503 }));
  const backup = { url: upstream(() => new Response("backup")), backup: true };
  for (const { primaries, expected } of [
    { primaries: [working()], expected: "primary" },
    { primaries: [busy(), busy()], expected: "backup" },
    { primaries: Array.from({ length: 4 }, () => upstream.down()), expected: "backup" },
  ]) {
    const gw = gateway({ plugins: ["module/ip-hash"], service: { urls: [...primaries, backup] } });
    for (const ip of clients.slice(0, 4)) expect(await (await gw.fetch("/", { client: { ip } })).text()).toBe(expected);
  }
});
