// Handlers in the shape of Workers: `fetch`, `ctx.next`, `env` and the events of the global object.
import { describe, expect, gateway, mockFetch, test, upstream } from "dgate/test";

const limits = { cpu: "20s" } as const;
const worker = (body: string, before = "") => ({
  source: `${before}\nexport default { async fetch(request, env, ctx) { ${body} } };`,
  limits,
});
const LISTED = 'export const position = "listed";';
const echo = () =>
  upstream(async (request) => {
    const { pathname, search } = new URL(request.url);
    return new Response(`${request.method} ${pathname}${search} ${await request.text()}`.trim());
  });
const post = { method: "POST", body: "tea" };

/** The text of the response of one handler in front of an echo. */
async function through(body: string, init?: RequestInit, before?: string) {
  const gw = gateway({ modules: [worker(body, before)], service: [echo()] });
  return await (await gw.fetch("/a?b=1", init)).text();
}

describe("ctx.next with a service", () => {
  test("reaches the services of a test through their plugins", async () => {
    const key = { name: "request-transform", config: { add: { headers: { "x-key": `\${secret:key}` } } } };
    const provider = upstream((request) => new Response(request.headers.get("x-key")));
    const gw = gateway({
      modules: [worker("return ctx.next(request, { service: new URL(request.url).pathname.slice(1) });")],
      services: { plain: echo(), provider: { urls: [provider], plugins: [key] } },
      secrets: { key: "of-provider" },
    });
    expect(await (await gw.fetch("/plain")).text()).toBe("GET /plain");
    expect(await (await gw.fetch("/provider")).text()).toBe("of-provider");
  });

  test("rejects an unknown service, and keeps the options of a request", async () => {
    const tried = (options: string) =>
      through(`return ctx.next(request, ${options}).catch((e) => new Response(e.message));`);
    expect(await tried("{ service: 'nowhere' }")).toContain("cannot use service `nowhere`");
    expect(await tried("{ servce: 'other' }")).toContain("did you mean `service`?");
    expect(await tried("{ header: {} }")).toContain("did you mean `headers`?");
    expect(await tried("{ service: 1 }")).toContain("must be the name");
    expect(await tried("{ method: 'PUT', cf: {}, cache: 'no-store', service: undefined }")).toBe("PUT /a?b=1");
    expect(await tried("request")).toBe("GET /a?b=1");
  });

  test("ignores an unknown option, and logs it once", async () => {
    const gw = gateway({ modules: [worker("return ctx.next(request, { timeout: 5 });")], service: [echo()] });
    for (const path of ["/a", "/b"]) expect(await (await gw.fetch(path)).text()).toBe(`GET ${path}`);
    expect(gw.logs.map((entry) => entry.message)).toEqual([expect.stringContaining("unknown option `timeout`")]);
  });
});

describe("fetch", () => {
  test("must return a Response", async () => {
    const gw = gateway({ modules: [worker("return 'text';")] });
    expect((await gw.fetch("/")).status).toBe(500);
    expect(JSON.stringify(gw.logs)).toContain("fetch must return a Response");
  });

  test("has a context that survives a Proxy, and methods that can be bound", async () => {
    const body = `const wrapped = new Proxy(ctx, { get: (target, name) => target[name].bind(target) });
      const { waitUntil, passThroughOnException, next } = wrapped;
      waitUntil(Promise.resolve()); passThroughOnException(); return next();`;
    expect(await through(body)).toBe("GET /a?b=1");
  });

  test("lets a module use `env` and `cf` for values of its own", async () => {
    const body =
      "ctx.env = 1; request.cf = 2; ctx.client.cf = 3; return Response.json([ctx.env, request.cf, ctx.client.cf]);";
    expect(await through(body)).toBe("[1,2,3]");
  });

  test("keeps `cf` in copies of the request only", async () => {
    const body = `const copies = [request.clone(), new Request(request), new Request("http://b.test", request), new Request(request.url)];
      return Response.json([request.cf === request.cf, ...copies.map((copy) => copy.cf?.httpProtocol ?? null)]);`;
    expect(await through(body)).toBe('[true,"HTTP/1.1","HTTP/1.1","HTTP/1.1",null]');
  });

  test("sees the real address, and the service gets no such header", async () => {
    const up = echo();
    const body = "await ctx.next(); return new Response(request.headers.get('cf-connecting-ip'));";
    const gw = gateway({ modules: [worker(body)], service: [up], client: { ip: "203.0.113.9" } });
    for (const headers of [{}, { "cf-connecting-ip": "192.0.2.1" }] as HeadersInit[]) {
      expect(await (await gw.fetch("/", { headers })).text()).toBe("203.0.113.9");
    }
    expect(up.requests.map((request) => request.headers.get("cf-connecting-ip"))).toEqual([null, null]);
  });
});

describe("ctx.next", () => {
  test("sends a body that the handler has read", async () => {
    expect(await through("await request.text(); return ctx.next();", post)).toBe("POST /a?b=1 tea");
  });

  test("sends a request of the module twice with its body", async () => {
    const body = "const made = new Request(request, { body: 'milk' }); await ctx.next(made); return ctx.next(made);";
    expect(await through(body, post)).toBe("POST /a?b=1 milk");
  });

  test("does not keep a large upload for a second call", async () => {
    const body = "await ctx.next(); return ctx.next().catch((error) => new Response(error.message));";
    const large = { method: "POST", body: "x".repeat(2 << 20) };
    expect(await through(body, large)).toContain("call clone() first");
  });

  test("works in waitUntil, after the response", async () => {
    const up = echo();
    const body =
      "ctx.waitUntil(new Promise((go) => setTimeout(go, 5)).then(() => fetch(request))); return new Response();";
    const gw = gateway({ modules: [worker(body)], service: [up] });
    await gw.fetch("/late");
    await gw.settled();
    expect(up.requests.length).toBe(1);
  });

  test("passes on the right request after a promise that requests share", async () => {
    const body = "shared ??= new Promise((go) => setTimeout(go, 50)); await shared; return fetch(request);";
    const gw = gateway({ modules: [worker(body, "let shared;")], service: [echo()] });
    const texts = await Promise.all(["/1", "/2", "/3"].map(async (path) => (await gw.fetch(path)).text()));
    expect(texts).toEqual(["GET /1", "GET /2", "GET /3"]);
  });

  test("is not what `fetch` does for another host or for a plain URL", async () => {
    mockFetch("*", () => new Response("network"));
    for (const call of ["fetch('http://b.test/', request)", "fetch(request.url)"]) {
      expect(await through(`return ${call};`)).toBe("network");
    }
  });

  test("works while the response is streaming", async () => {
    const body = `const pull = async (out) => { await new Promise((go) => setTimeout(go, 5)); out.enqueue(await (await fetch(request)).bytes()); out.close(); };
      return new Response(new ReadableStream({ pull }));`;
    expect(await through(body)).toBe("GET /a?b=1");
  });

  test("takes a Proxy of the request", async () => {
    expect(await through("return fetch(new Proxy(request, {}));", post)).toBe("POST /a?b=1 tea");
  });

  test("heeds a signal", async () => {
    const body =
      "return ctx.next(request, { signal: AbortSignal.abort() }).catch((error) => new Response(error.name));";
    expect(await through(body)).toBe("AbortError");
  });

  test("has a limit", async () => {
    const body = "try { for (;;) await ctx.next(); } catch (error) { return new Response(error.message); }";
    expect(await through(body)).toContain("50 times");
  });

  test("is refused in a modifier", async () => {
    const source = "export const requestModifier = (ctx) => ctx.next().catch((error) => new Response(error.message));";
    const gw = gateway({ modules: [{ source }], service: [echo()] });
    expect(await (await gw.fetch("/")).text()).toContain("only available in `fetch` and `requestHandler`");
  });

  test("lets error handlers see a failure that is passed on, but not a page of the handler", async () => {
    const outer = { source: "export const errorHandler = (_, error) => new Response(error.code);" };
    const body =
      "const r = await ctx.next(); return request.url.endsWith('own') ? new Response('page', { status: r.status }) : r;";
    const gw = gateway({ modules: [outer, worker(body)], service: [upstream.down()] });
    expect(await (await gw.fetch("/")).text()).toBe("upstream_connect_failed");
    expect(await (await gw.fetch("/own")).text()).toBe("page");
  });
});

describe("passThroughOnException", () => {
  test("sends an unread request on", async () => {
    expect(await through("ctx.passThroughOnException(); throw new Error();", post)).toBe("POST /a?b=1 tea");
  });

  test("holds for each module by itself", async () => {
    const modules = ["await ctx.next(); throw 1;", "return ctx.next();"].map((rest) =>
      worker(`ctx.passThroughOnException(); ${rest}`, LISTED),
    );
    expect((await gateway({ modules, service: [echo()] }).fetch("/")).status).toBe(200);
  });

  test("does not send a POST twice", async () => {
    const up = echo();
    const gw = gateway({
      modules: [worker("ctx.passThroughOnException(); await ctx.next(); throw 1;")],
      service: [up],
    });
    expect((await gw.fetch("/", { method: "POST" })).status).toBe(500);
    expect(up.requests.length).toBe(1);
  });

  test("does not let the request skip a later handler that fails", async () => {
    const up = echo();
    const first = worker("ctx.passThroughOnException(); return ctx.next();", LISTED);
    const gw = gateway({ modules: [first, worker("throw new Error('no entry');")], service: [up] });
    expect((await gw.fetch("/")).status).toBe(500);
    expect(up.requests.length).toBe(0);
  });
});

describe("listeners", () => {
  test("see `env` as globals while the module loads, and the first response wins", async () => {
    const source = `const early = WORD;
      addEventListener("fetch", () => {});
      addEventListener("fetch", (event) => event.respondWith(new Response(early)));
      addEventListener("fetch", () => { throw new Error("too late"); });`;
    const gw = gateway({ modules: [{ source }], env: { WORD: "tea" } });
    expect(await (await gw.fetch("/")).text()).toBe("tea");
  });

  test("fail the request if they throw", async () => {
    const gw = gateway({ modules: [{ source: "addEventListener('fetch', () => { throw 1; });" }], service: [echo()] });
    expect((await gw.fetch("/")).status).toBe(500);
  });

  test("can keep a rejection and a reported error out of the log", async () => {
    const before = `for (const type of ["error", "unhandledrejection"])
      addEventListener(type, (event) => (event.error ?? event.reason).message === "known" && event.preventDefault());`;
    const body = `for (const text of ["known", "other"]) { reportError(new Error(text)); Promise.reject(new Error(text)); }
      return new Response();`;
    const gw = gateway({ modules: [worker(body, before)] });
    await gw.fetch("/");
    expect(gw.logs.map((line) => /known|other/.exec(line.message)?.[0])).toEqual(["other", "other"]);
  });
});

describe("a collection in env", () => {
  async function run(body: string) {
    const source = `const { KV } = env, failure = (work) => work.then(() => "none", (error) => error.code ?? error.name);
      return Response.json(await (async () => { ${body} })());`;
    const gw = gateway({ modules: [worker(source)], env: { KV: { collection: "kv" } }, collections: ["kv"] });
    return await (await gw.fetch("/")).json();
  }

  test("keeps the metadata of values that are false", async () => {
    const body = `await KV.put("a", "", { metadata: 0 }); await KV.put("b", "false", { metadata: { n: 1 } });
      return [[...await KV.getWithMetadata(["a", "none"])], (await KV.getWithMetadata("b", "json")).value, await KV.get("a")];`;
    const found = [
      ["a", { value: "", metadata: 0 }],
      ["none", null],
    ];
    expect(await run(body)).toEqual([found, false, ""]);
  });

  test("reads several keys into a Map", async () => {
    const body = `await KV.put("a", "0"); return Object.fromEntries(await KV.get(["a", "b"], { type: "json" }));`;
    expect(await run(body)).toEqual({ a: 0, b: null });
  });

  test("stores streams, parts of buffers, and keys with any characters", async () => {
    const body = `await KV.put("a/../ü ?%2F", new Response("tea").body); await KV.put("b", new Uint8Array([1, 65, 2]).subarray(1, 2));
      return [await KV.get("a/../ü ?%2F"), await KV.get("b"), (await KV.list({ prefix: "a/", cursor: "" })).keys];`;
    expect(await run(body)).toEqual(["tea", "A", [{ name: "a/../ü ?%2F" }]]);
  });

  test("keeps control characters in keys apart from the signs that stand for them", async () => {
    const keys = ["a\n", "a\u001f", "a␛1f"];
    const body = `for (const key of ${JSON.stringify(keys)}) await KV.put(key, key);
      return Promise.all((await KV.list()).keys.map(async ({ name }) => name === await KV.get(name) && name));`;
    expect(await run(body)).toEqual(keys);
  });

  test("does not take a text for its own form", async () => {
    const text = '{"$kv":{},"text":"other"}';
    expect(await run(`await KV.put("a", '${text}'); return KV.get("a");`)).toBe(text);
  });

  test("forgets the metadata and the expiry of the previous value", async () => {
    const body = `await KV.put("a", "1", { expirationTtl: 60, metadata: 1 }); await KV.put("a", "2"); return (await KV.list()).keys;`;
    expect(await run(body)).toEqual([{ name: "a" }]);
  });

  test("refuses what it cannot store", async () => {
    const body = `const endless = new ReadableStream({ pull(c) { c.enqueue(new Uint8Array(65536)); } });
      return Promise.all([KV.put("", "x"), KV.put("a", {}), KV.put("a", "x", { expiration: 5 }), KV.get("a", "xml"),
        KV.put("a", "x", { metadata: "x".repeat(2000) }), KV.put("a", endless), KV.put("k".repeat(300), "x")].map(failure));`;
    expect(await run(body)).toEqual([...Array(5).fill("TypeError"), "too_large", "invalid"]);
  });
});

test("process.env has the texts of env, and nothing of the gateway", async () => {
  const body = "return Response.json([{ ...process.env }, process.env.PATH ?? null, process.versions]);";
  const env = { A: "1", KEY: { secret: "key" }, KV: { collection: "kv" } };
  const gw = gateway({ modules: [worker(body)], env, secrets: { key: "hush" }, collections: ["kv"] });
  expect(await (await gw.fetch("/")).json()).toEqual([{ A: "1", KEY: "hush", NODE_ENV: "production" }, null, {}]);
});

test("process exists for a module that only searches the globals", async () => {
  expect(await through("return new Response(typeof globalThis['process']);")).toBe("object");
});

test("a logged context shows no value of env", async () => {
  const gw = gateway({ modules: [worker("console.log(ctx, { ...ctx }); return new Response();")], env: { A: "hush" } });
  await gw.fetch("/");
  expect(gw.logs.length).toBe(1);
  expect(gw.logs[0].message).not.toContain("hush");
});

test("the log omits the colors of a terminal, and hides a secret that they interrupt", async () => {
  const body = String.raw`console.log("GET \x1b[32m200\x1b[0m", "\x1b[1;38;5;9mslow\x1b[m [1m");
    process.stderr.write("\x1b[38:5:9mfailed\x1b[39m\n");
    console.warn(env.KEY.replace("-", "\x1b[1m-"));
    return new Response();`;
  const gw = gateway({ modules: [worker(body)], env: { KEY: { secret: "key" } }, secrets: { key: "green-tea" } });
  await gw.fetch("/");
  expect(gw.logs.map((entry) => entry.message)).toEqual(["GET 200 slow [1m", "failed", "<hidden>"]);
});

describe("a handler with OpenTelemetry", () => {
  const tracer = 'globalThis[Symbol.for("opentelemetry.js.api.1")] = {};';
  const body = "await ctx.next(); return new Response(request.headers.get('traceparent'));";
  const id = "a".repeat(32);
  const parent = `00-${id}-${"b".repeat(16)}`;

  test("does not see the unsampled trace of the gateway, unlike the service and other handlers", async () => {
    const up = echo();
    const gw = gateway({ modules: [worker(body, tracer)], service: [up] });
    expect(await (await gw.fetch("/")).text()).toBe("");
    expect(up.requests[0]?.headers.get("traceparent")).toMatch(/-00$/);
    expect(await through(body)).toMatch(/-00$/);
  });

  test("sees the trace of a client, and a sampled one", async () => {
    const ofClient = { traceparent: `${parent}-00` };
    expect(await through(body, { headers: ofClient }, tracer)).toBe(ofClient.traceparent);
    const sampled = { traceparent: `${parent}-01`, "x-request-id": id };
    expect(await through(body, { headers: sampled }, tracer)).toBe(sampled.traceparent);
  });
});
