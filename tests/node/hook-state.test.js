// Hooks see the current data of their own request. Each test names a report about another proxy.

import assert from "node:assert/strict";
import { test } from "node:test";
import { echoHeaders, finish, proxyTo, range, serve, upstream } from "./traffic.js";

// https://github.com/apache/apisix/issues/7672
test("hooks see no headers or state of earlier and concurrent requests", async (t) => {
  const waiting = [];
  const app = await upstream(t, "http", (req, res) => {
    // All requests of a round are between their two hooks, and continue in reverse order.
    if (waiting.unshift(() => echoHeaders(req, res)) === 12) for (const respond of waiting.splice(0)) respond();
  });
  const witness = `export function requestModifier({ request, state }) {
    if (request.headers.has("x-tag")) state.tag = request.headers.get("x-tag");
  }
  export function responseModifier({ request, response, state }) {
    if (state.tag) response.headers.append("x-state", state.tag);
    if (request.headers.has("x-tag")) response.headers.append("x-tag", request.headers.get("x-tag"));
  }`;
  const { h1, h2 } = await proxyTo(t, app, { witness });
  for (const [round, client] of [h1, h1, h1, h2, h2, h2].entries()) {
    const check = async (n) => {
      const tag = (n + round) % 3 ? `${round}-${"x".repeat(n)}` : undefined;
      const { headers, body } = await finish(client("GET", "/", tag && { "x-tag": tag }));
      assert.deepEqual([JSON.parse(body)["x-tag"], headers["x-tag"], headers["x-state"]], [tag, tag, tag]);
    };
    await Promise.all(range(12).map(check));
  }
});

// https://github.com/apache/apisix/issues/11325
test("a header that was read and then changed has its new value everywhere", async (t) => {
  const changing = (change) => `export function requestModifier({ request: { headers } }) {
    const before = headers.get("x-tag");
    headers.${change};
    headers.append("x-trail", before + ">" + headers.get("X-Tag"));
  }`;
  const { h1, h2 } = await proxyTo(t, await upstream(t, "http", echoHeaders), {
    first: changing(`set("X-TAG", "b")`),
    second: changing(`delete("x-tag")`),
    third: changing(`append("x-tag", "c")`),
  });
  for (const client of [h1, h1, h2, h2]) {
    const seen = JSON.parse((await finish(client("GET", "/", { "x-tag": "a" }))).body);
    assert.deepEqual([seen["x-tag"], seen["x-trail"]], ["c", "a>b, b>null, null>c"]);
  }
});

// https://github.com/cloudflare/workerd/issues/3137
test("a module can reuse its buffer after a write to an identity stream", async (t) => {
  const source = `export function requestHandler(ctx) {
    const { readable, writable } = new IdentityTransformStream();
    async function produce(writer, bytes) {
      for (let n = 0; n < 20; n++) await writer.write(bytes.fill(n));
      bytes.fill(255);
      await writer.close();
    }
    ctx.waitUntil(produce(writable.getWriter(), new Uint8Array(5000)));
    return new Response(readable);
  }`;
  const { h1, h2 } = await serve(t, {
    modules: [{ name: "producer", source }],
    routes: [{ name: "all", paths: ["/**"], modules: ["producer"] }],
  });
  const expected = Buffer.concat(range(20).map((n) => Buffer.alloc(5000, n)));
  for (const client of [h1, h2]) assert.ok((await finish(client("GET", "/"))).body.equals(expected), client.name);
});

test("a hook gets no object that an earlier hook has kept or changed", async (t) => {
  const source = `const kept = new Set(), weak = new WeakSet(), refs = [];
  const changes = {
    nothing() {},
    keep: (o) => kept.add(o),
    weakSet: (o) => weak.add(o),
    weakRef: (o) => refs.push(new WeakRef(o)),
    property: (o) => (o.user = "alice"),
    freeze: Object.freeze,
    prototype: (o) => Object.setPrototypeOf(o, Object.create(Object.getPrototypeOf(o), { user: { value: "alice" } })),
  };
  const isUsed = (o) => kept.has(o) || weak.has(o) || refs.some((ref) => ref.deref() === o) || "user" in o || !Object.isExtensible(o);
  function visit(ctx, message) {
    const objects = [ctx, message, message.headers];
    message.headers.set("x-used", objects.some(isUsed));
    changes[ctx.query.get("change")](objects[ctx.query.get("index")]);
  }
  export const requestModifier = (ctx) => visit(ctx, ctx.request);
  export const responseModifier = (ctx) => visit(ctx, ctx.response);`;
  const { h1 } = await proxyTo(t, await upstream(t, "http", echoHeaders), { source });
  for (const change of ["keep", "weakSet", "weakRef", "property", "freeze", "prototype"]) {
    for (const index of range(3)) {
      for (const query of [`change=${change}&index=${index}`, "change=nothing&index=0"]) {
        const { headers, body } = await finish(h1("GET", `/?${query}`));
        assert.deepEqual([JSON.parse(body)["x-used"], headers["x-used"]], ["false", "false"], `${change} ${index}`);
      }
    }
  }
});

test("header strings that are built for each request keep their own text", async (t) => {
  const source = `let count = 0;
  export function requestModifier({ request: { headers } }) {
    let text = "x-" + count++;
    for (let n = 0; n < 40; n++) headers.set((text += "a"), text);
  }`;
  const { h1 } = await proxyTo(t, await upstream(t, "http", echoHeaders), { source });
  for (const _ of range(30)) {
    const seen = Object.entries(JSON.parse((await finish(h1("GET", "/"))).body));
    assert.equal(seen.filter(([name, value]) => name === value).length, 40);
  }
});

test("a response modifier sees the request that its own module forwarded", async (t) => {
  const { h1 } = await proxyTo(t, await upstream(t, "http", echoHeaders), {
    outer: `export const responseModifier = (ctx) => ctx.response.headers.set("x-seen", ctx.request.headers.get("x-tag"));`,
    inner: `export const requestModifier = (ctx) => ctx.request.headers.set("x-tag", "inner");
      export const responseModifier = (ctx) => ctx.response.headers.set("x-inner", "1");`,
  });
  const { headers } = await finish(h1("GET", "/", { "x-tag": "client" }));
  assert.deepEqual([headers["x-seen"], headers["x-inner"]], ["client", "1"]);
});

test("a response modifier gets the request, however its source reaches it", async (t) => {
  const show = (request) => `ctx.response.headers.set("x-method", ${request}.method)`;
  const modifier = `(ctx) => ${show("ctx.request")}`;
  const sources = {
    alias: `export function responseModifier(ctx) { const other = ctx; ${show("other.request")}; }`,
    typed: `export function responseModifier(this: void, ctx: any) { ${show("ctx.request")}; }`,
    cast: `export const responseModifier = (ctx) => ${show("(ctx as any)!.request")};`,
    evaluated: `export const responseModifier = (ctx) => ${show('eval("ctx.request")')};`,
    assigned: `export let responseModifier = (ctx) => {}; [responseModifier] = [${modifier}];`,
    redeclared: `export var responseModifier = (ctx) => {}; { var responseModifier = ${modifier}; }`,
    renamed: `function responseModifier() {} const other = ${modifier}; export { other as responseModifier };`,
  };
  const names = Object.keys(sources);
  const { h1 } = await serve(t, {
    services: [{ name: "app", urls: [(await upstream(t, "http", echoHeaders)).url] }],
    modules: names.map((name) => ({ name, source: sources[name] })),
    routes: names.map((name) => ({ name, paths: [`/${name}`], service: "app", modules: [name] })),
  });
  for (const name of names) assert.equal((await finish(h1("GET", `/${name}`))).headers["x-method"], "GET", name);
});
