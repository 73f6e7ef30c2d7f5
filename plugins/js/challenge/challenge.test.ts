import { createHash, createHmac } from "dgate/crypto";
import { afterEach, expect, gateway, test, upstream, vi } from "dgate/test";

const SECRET = "0123456789abcdef0123456789abcdef";
const NETWORK = "v4:110000000000000000000010";
const PAGE = { accept: "text/html" };

function setUp(settings = {}, plugins: (string | { name: string; config: object })[] = []) {
  const service = upstream(() => new Response("content", { headers: { "cache-control": "public, max-age=60" } }));
  const gw = gateway({
    plugins: [{ name: "module/challenge", config: { secret: SECRET, difficulty: 4, ...settings } }, ...plugins],
    consumers: [{ name: "guest" }, { name: "ann", groups: ["api"], credentials: [{ key: "the-key-of-ann" }] }],
    service,
    client: { ip: "192.0.2.1" },
    limits: { cpu: "10s" },
  });
  async function status(path: string, headers = {}, ip = "192.0.2.1") {
    const response = await gw.fetch(path, { headers, client: { ip } });
    await response.text();
    return response.status;
  }
  async function puzzle(ip = "192.0.2.1") {
    const page = await (await gw.fetch("/", { headers: PAGE, client: { ip } })).text();
    return /data-puzzle="(.*?)"/.exec(page)?.[1] ?? "";
  }
  return { gw, puzzle, service, status };
}

/** Returns a pass whose hash starts with a match of `start`. */
function solve(puzzle: string, start = /^0/): string {
  for (let nonce = 0; ; nonce++) {
    if (start.test(createHash("sha256").update(`${puzzle}${nonce}`).digest("hex"))) return `${puzzle}${nonce}`;
  }
}

const cookie = (...passes: string[]) => ({ cookie: `a=b; dgate_challenge=${passes.join(".")}` });

afterEach(() => void vi.useRealTimers());

test("a browser gets the page, and other clients a problem document", async () => {
  const { gw, service } = setUp({ title: "<b>Wait</b>" });
  const page = await gw.fetch("/", { headers: PAGE });
  expect([page.status, page.headers.get("cache-control")]).toEqual([403, "no-store"]);
  expect(await page.text()).toContain("<h1>&#60;b&#62;Wait&#60;/b&#62;</h1>");
  expect(await (await gw.fetch("/")).json()).toMatchObject({ status: 403 });
  expect(gw.counted("challenges")).toBe(2);
  expect(service.requests).toHaveLength(0);
});

test("the signature has a stable format", async () => {
  const { puzzle } = setUp();
  for (const [ip, network] of [
    ["192.0.2.1", NETWORK],
    ["2001:0:0:1::7", `v6:0010000000000001${"0".repeat(47)}1`],
    ["2001::7", `v6:0010000000000001${"0".repeat(48)}`],
    ["::1", `v6:${"0".repeat(64)}`],
  ]) {
    const [issued, signature] = (await puzzle(ip)).split("-");
    const expected = createHmac("sha256", SECRET).update(`challenge ${issued} ${network}`).digest("hex");
    expect(signature).toBe(expected.slice(0, 24));
  }
});

test("a pass needs the work, the signature and the network", async () => {
  const { puzzle, status } = setUp();
  const issued = await puzzle();
  expect(await status("/", cookie(solve(issued)))).toBe(200);
  expect(await status("/", cookie(solve(issued)), "192.0.2.200")).toBe(200);
  expect(await status("/", cookie(solve(issued)), "192.0.3.1")).toBe(403);
  expect(await status("/", cookie(solve(issued, /^1/)))).toBe(403);
  expect(await status("/", cookie(solve(`9${issued}`)))).toBe(403);
  expect(await status("/", cookie("", "-", "1-2-3"))).toBe(403);
  expect(await setUp({ secret: `other ${SECRET}` }).status("/", cookie(solve(issued)))).toBe(403);
  expect(await setUp().status("/", cookie(solve(issued)))).toBe(200);
});

test("a cookie holds the passes of several networks", async () => {
  const { puzzle, status } = setUp();
  const both = cookie(solve(await puzzle("2001:db8::1")), solve(await puzzle()));
  expect([await status("/", both), await status("/", both, "2001:db8::a:b")]).toEqual([200, 200]);
  expect(await status("/", both, "2001:db8:0:1::1")).toBe(403);
});

test.each([
  [5300, 200],
  [5400, 403],
])("with a ttl of 1h30m, a pass from %d s ago gives %d", async (age, expected) => {
  const issued = Math.floor(Date.now() / 1000) - age - 1;
  const signature = createHmac("sha256", SECRET).update(`challenge ${issued} ${NETWORK}`).digest("hex");
  const pass = solve(`${issued}-${signature.slice(0, 24)}-`);
  expect(await setUp({ ttl: "1h30m" }).status("/", cookie(pass))).toBe(expected);
});

test("exempt paths pass, unless an upstream could read them as another path", async () => {
  const { status } = setUp({ exempt_paths: ["/api/**", "/**/*.atom", "/a+b", "/café"] });
  const exempt = [
    "/robots.txt",
    "/.well-known/a/b",
    "/feed/",
    "/index.xml?a=b",
    "/api",
    "/api/a/b",
    "/a/b.atom",
    "/a+b",
    "/café",
  ];
  for (const path of exempt) expect([path, await status(path)]).toEqual([path, 200]);
  const others = ["/apis", "/a/index.xml", "/?/api/", "/aab", "/api/..%2Fa", "/api/..;/a", "/a;.xml", "/robots-txt"];
  for (const path of others) expect(await status(path)).toBeGreaterThanOrEqual(400);
  expect(await setUp({ exempt_feeds: false }).status("/feed")).toBe(403);
});

test("long lists of exempt paths and long request paths work", async () => {
  const lists = Array.from({ length: 300 }, (_, i) => [`/project-${i}/**`, `/**/releases-${i}/**/*.zip`]);
  const { status } = setUp({ exempt_paths: [...lists.flat(), "/users/{id}/avatar", "/(é)%20*", "/100%"] });
  const exempt = ["/project-299/a", "/a/releases-299/b/c.zip", "/users/7/avatar", "/(é)%20"];
  for (const path of exempt) expect([path, await status(path)]).toEqual([path, 200]);
  expect(await status("/releases-1/a".repeat(500))).toBe(403);
});

test.each([{ exempt: ["10.0.0.0/33"] }, { exempt_paths: ["/{a}/**/b"] }, { exempt_paths: ["/{a:b+}"] }])(
  "%j is invalid",
  async (settings) => {
    await expect(setUp(settings).status("/")).rejects.toThrow(/exempt/);
  },
);

test("web app manifests need no pass", async () => {
  const { status } = setUp();
  const asManifest = { "sec-fetch-dest": "manifest" };
  expect([await status("/manifest.json"), await status("/site.webmanifest")]).toEqual([200, 200]);
  expect([await status("/-/manifest.json", asManifest), await status("/-/manifest.json")]).toEqual([200, 403]);
  expect(await status("/manifest/page", asManifest)).toBe(403);
});

test.each([
  ["POST", { "sec-fetch-site": "same-origin" }, "reload"],
  ["POST", { "sec-fetch-site": "none", origin: "null" }, "reload"],
  ["POST", { origin: "http://shop.test" }, "reload"],
  ["POST", { "sec-fetch-site": "cross-site" }, "never"],
  ["POST", { "sec-fetch-site": "same-site" }, "never"],
  ["POST", { origin: "null", referer: "http://shop.test/" }, "never"],
  ["POST", {}, "never"],
  ["GET", { "sec-fetch-site": "none" }, "navigate"],
  ["GET", { referer: "http://shop.test/a" }, "navigate"],
  ["GET", { "sec-fetch-site": "cross-site" }, "navigate-cross-site"],
  ["GET", { referer: "http://other.test/" }, "navigate-cross-site"],
])("%s with %j is repeated by: %s", async (method, headers, expected) => {
  const page = await setUp().gw.fetch("http://shop.test/", { method, headers: { ...PAGE, ...headers } });
  expect(await page.text()).toContain(`data-repeat="${expected}"`);
});

test("a new solution replaces the weakest pass for the client's network", async () => {
  const { gw, puzzle } = setUp({ difficulty: 24 });
  const weakest = solve(await puzzle(), /^1/);
  const headers = { ...PAGE, ...cookie(solve(await puzzle("192.0.3.1"), /^f/), solve(await puzzle()), weakest) };
  expect(await (await gw.fetch("/", { headers })).text()).toContain(`data-weakest="${weakest}"`);
});

test("exempt addresses, user agents and groups pass, but not the anonymous consumer", async () => {
  const settings = { exempt: ["10.0.0.0/8"], exempt_user_agents: ["Git/"], exempt_groups: ["api"] };
  const { status } = setUp(settings, [{ name: "key-auth", config: { anonymous: "guest" } }]);
  expect(await status("/", {}, "10.1.2.3")).toBe(200);
  expect(await status("/", { "user-agent": "git/2.47" })).toBe(200);
  expect(await status("/", { apikey: "the-key-of-ann" })).toBe(200);
  expect(await status("/")).toBe(403);
});

test("the cache serves only clients with a pass, and never the page", async () => {
  const { puzzle, service, status } = setUp({}, ["cache"]);
  const pass = cookie(solve(await puzzle()));
  expect([await status("/", pass), await status("/"), await status("/", pass)]).toEqual([200, 403, 200]);
  expect(service.requests).toHaveLength(1);
});

test("error-pages does not replace the page", async () => {
  const { puzzle } = setUp({}, [{ name: "error-pages", config: { pages: { "4xx": { body: "sorry" } } } }]);
  expect(await puzzle()).not.toBe("");
});

test("an accepted pass still expires", async () => {
  vi.useFakeTimers();
  const { puzzle, status } = setUp({ ttl: "1m" });
  const pass = cookie(solve(await puzzle()));
  expect([await status("/", pass), await status("/", pass)]).toEqual([200, 200]);
  vi.advanceTimersByTime(60_000);
  expect(await status("/", pass)).toBe(403);
});

test.each([{ difficulty: 5 }, { secret: `other ${SECRET}` }])(
  "a pass that one entry has accepted does not satisfy an entry with %j",
  async (settings) => {
    const second = { name: "module/challenge", config: { secret: SECRET, difficulty: 4, ...settings } };
    const { puzzle, status } = setUp({}, [second]);
    expect(await status("/", cookie(solve(await puzzle(), /^0f/)))).toBe(403);
  },
);

test("only the first cookie with the exact name counts", async () => {
  const { puzzle, status } = setUp();
  const pass = solve(await puzzle());
  expect(await status("/", { cookie: `dgate_challenge=${pass};a=b` })).toBe(200);
  expect(await status("/", { cookie: `a=dgate_challenge=${pass}; x_dgate_challenge=${pass}` })).toBe(403);
  expect(await status("/", { cookie: `dgate_challenge=; dgate_challenge=${pass}` })).toBe(403);
});
