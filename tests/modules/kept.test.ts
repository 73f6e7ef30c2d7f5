// What a module keeps from one hook to a later one: messages, `ctx` and the values in `ctx.state`.
import { describe, expect, type GatewayOptions, gateway, mockFetch, test, upstream } from "dgate/test";

const limits = { cpu: "20s" } as const;
const shop = { headers: { "x-tenant": "shop" } };

/** A module that runs `first` on the way in, and responds with the value of `last` on the way out. */
const hooks = (first: string, last: string) => ({
  source: `let kept;
    const failure = async (use) => { try { return await use(); } catch (error) { return error.message; } };
    export async function requestModifier(ctx) { ${first} }
    export async function responseModifier(ctx) { return Response.json(await (${last})); }`,
});

const withModules = (...modules: NonNullable<GatewayOptions["modules"]>) =>
  gateway({ modules, limits, service: upstream(() => new Response("ok", { headers: { "x-from": "service" } })) });

async function result(first: string, last: string, init: RequestInit = shop) {
  const gw = withModules(hooks(first, last));
  const value = await (await gw.fetch("https://shop.example/a?b=1", init)).json();
  expect(gw.logs).toEqual([]);
  return value;
}

describe("a kept message", () => {
  test.each([
    ["kept = ctx.request.headers", "kept"],
    ["kept = ctx.request", "kept.headers"],
    ["kept = ctx", "kept.request.headers"],
    ["ctx.state.headers = ctx.request.headers", "ctx.state.headers"],
    ["return (kept = new Request('http://localhost/new', ctx.request))", "kept.headers"],
    ["ctx.request = new Request(ctx.request); kept = ctx.request.headers", "new Headers(kept)"],
  ])("has its headers after `%s`", async (first, headers) => {
    expect(await result(first, `${headers}.get("x-tenant")`)).toBe("shop");
  });

  test("has its URL", async () => {
    const url = expect.stringContaining("//shop.example/a?b=1");
    expect(await result("kept = ctx.request", "kept.url")).toEqual(url);
    expect(await result("kept = ctx", "[kept.url, kept.query.get('b')]")).toEqual([url, "1"]);
  });

  test("can be changed, which the upstream does not see", async () => {
    const source = `let kept;
      export function requestModifier(ctx) { kept = ctx.request.headers; kept.set("x-step", "first"); }
      export function requestHandler(ctx) {
        kept.set("x-step", "second");
        return [kept.get("x-step"), ctx.request.headers.get("x-step")];
      }`;
    expect(await (await withModules({ source }).fetch("/")).json()).toEqual(["second", "first"]);
  });

  test.each(["new Response('a', { headers: { 'x-from': 'service' } })", "await ctx.next()"])(
    "has its headers after the handler has returned `%s`",
    async (response) => {
      const source = `let kept;
        export async function requestHandler(ctx) { return (kept = ${response}); }
        export async function responseModifier() {
          return Response.json([kept.headers.get("x-from"), await kept.text().catch((error) => error.name)]);
        }`;
      expect(await (await withModules({ source }).fetch("/")).json()).toEqual(["service", "TypeError"]);
    },
  );

  test("has the headers of the response of an earlier request", async () => {
    const source = `let kept;
      export function responseModifier(ctx) {
        if (kept) return new Response(kept.headers.get("x-from"));
        kept = ctx.response;
      }`;
    const gw = withModules({ source });
    expect((await gw.fetch("/")).headers.get("x-from")).toBe("service");
    expect(await (await gw.fetch("/")).text()).toBe("service");
  });

  test("says that its body has been sent, unless it is a clone", async () => {
    const post = { method: "POST", body: "tea" };
    for (const first of ["kept = { request: ctx.request }", "kept = ctx"])
      expect(await result(first, "failure(() => kept.request.text())", post)).toContain("read or sent");
    expect(await result("kept = ctx.request.clone()", "kept.text()", post)).toBe("tea");
  });
});

describe("a kept ctx", () => {
  test("calls the service and starts work for a later hook", async () => {
    const source = `let kept;
      export function requestModifier(ctx) { kept = ctx; }
      export function requestHandler() {
        kept.waitUntil(scheduler.wait(1).then(() => console.log("later")));
        return kept.next();
      }`;
    const gw = withModules({ source });
    expect(await (await gw.fetch("/")).text()).toBe("ok");
    await gw.settled();
    expect(gw.logs.map((entry) => entry.message)).toEqual(["later"]);
  });

  test("has the state of the later hook", async () => {
    const last = "(ctx.state.b = 2, kept.state.c = 3, [ctx.state, kept.state === ctx.state])";
    expect(await result("kept = ctx; ctx.state.a = 1", last)).toEqual([{ a: 1, b: 2, c: 3 }, true]);
    expect(await result("kept = ctx", last)).toEqual([{ b: 2, c: 3 }, true]);
  });
});

describe("ctx.state", () => {
  test.each([
    ["new Map([['a', 1]])", "value.get('a')", 1],
    ["{ deep: [new Set([1])] }", "value.deep[0].has(1)", true],
    ["Promise.resolve(2)", "value", 2],
    ["new Date(3)", "value.getTime()", 3],
    ["ctx.url", "value.pathname", "/a"],
    ["new (class { #own = 4; read() { return this.#own; } })()", "value.read()", 4],
    ["() => ctx.request.method", "value()", "GET"],
    ["5n", "typeof value", "bigint"],
    ["Infinity", "String(value)", "Infinity"],
    ["new Uint8Array(5_000_000)", "value.length", 5_000_000],
    ["ctx.state", "value === ctx.state", true],
  ])("keeps `%s` for the same module", async (value, use, expected) => {
    expect(await result(`ctx.state.value = ${value}`, `((value) => ${use})(ctx.state.value)`)).toBe(expected);
  });

  test("keeps a symbol as a name", async () => {
    expect(await result("ctx.state[kept = Symbol()] = 1", "ctx.state[kept]")).toBe(1);
  });

  test("keeps a lookup that runs beside the service", async () => {
    mockFetch("https://rates.example/*", () => new Response("1.1"));
    const first = "ctx.state.rate = fetch('https://rates.example/eur').then((response) => response.text())";
    expect(await result(first, "ctx.state.rate")).toBe("1.1");
  });

  test("gets what a callback writes after its hook", async () => {
    const first = "const { state } = ctx; kept = scheduler.wait(1).then(() => { state.late = true; })";
    expect(await result(first, "kept.then(() => ctx.state.late)")).toBe(true);
  });

  test("passes plain values as copies, so that a later hook cannot change a shared object", async () => {
    expect(await result("ctx.state.user = kept = { n: 1 }", "(ctx.state.user.n++, kept.n)")).toBe(1);
  });

  test("keeps the values of a hook that throws", async () => {
    const source = `export function requestModifier(ctx) { ctx.state.seen = new Set(["a"]); throw new Error("no"); }
      export const errorHandler = (ctx) => Response.json([...ctx.state.seen]);`;
    expect(await (await withModules({ source }).fetch("/")).json()).toEqual(["a"]);
  });

  test.each(["shared", "request", "thread"] as const)(
    "is separate for each request with isolation %s",
    async (isolation) => {
      const first = "ctx.state.own = new Map([['path', ctx.url.pathname]]); await scheduler.wait(1)";
      const gw = withModules({ ...hooks(first, "ctx.state.own.get('path')"), isolation });
      const paths = ["/a", "/b", "/c", "/d", "/e", "/f"];
      expect(await Promise.all(paths.map(async (path) => (await gw.fetch(path)).json()))).toEqual(paths);
    },
  );

  test("is JSON for another module, with one warning, and takes over its changes", async () => {
    const first = "Object.assign(ctx.state, { map: new Map([[1, 2]]), run() {}, changed: new Set(), gone: 1 })";
    const outer = hooks(first, "{ ...ctx.state, map: ctx.state.map.get(1), run: typeof ctx.state.run }");
    const source = `export function requestModifier({ state }) {
      state.seen = [state.map, state.run];
      state.changed = "text";
      delete state.gone;
    }`;
    const gw = withModules(outer, { source });
    for (const path of ["/a", "/b"])
      expect(await (await gw.fetch(path)).json()).toEqual({
        map: 2,
        run: "function",
        changed: "text",
        seen: [{}, null],
      });
    expect(gw.logs.map((entry) => entry.message)).toEqual([expect.stringContaining("`map`, `run`, `changed`")]);
  });

  test("of an ended request leaves its memory to the next one", async () => {
    const first = "const bytes = new ArrayBuffer(20 << 20); ctx.state.bytes = bytes";
    const module = { ...hooks(first, "ctx.state.bytes.byteLength"), limits: { ...limits, memory: "32MiB" as const } };
    const gw = withModules(module);
    for (const path of ["/a", "/b", "/c"]) expect(await (await gw.fetch(path)).json()).toBe(20 << 20);
  });

  test("warns once if only others can read a value", async () => {
    const gw = withModules({ source: "export function requestModifier(ctx) { ctx.state.roles = new Set(); }" });
    for (const path of ["/a", "/b"]) await gw.fetch(path);
    expect(gw.logs.map((entry) => entry.message)).toEqual([expect.stringContaining("not JSON: `roles`")]);
  });
});
