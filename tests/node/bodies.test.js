// Bodies arrive whole, once, and without waiting for more data. Each test names a report about another proxy.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { buffer, text } from "node:stream/consumers";
import { test } from "node:test";
import { echoBody, finish, proxyTo, range, take, upstream } from "./traffic.js";

const SCHEMES = ["http", "h2c"];

// https://github.com/haproxy/haproxy/issues/1205
test("parallel uploads keep their own bytes", async (t) => {
  const bodies = [1, 4095, 16_384, 16_385, 65_537, 300_000, 1_100_000, 2_100_000].map((size) => randomBytes(size));
  for (const scheme of SCHEMES) {
    const { h1, h2 } = await proxyTo(t, await upstream(t, scheme, echoBody));
    for (const client of [h2, h1]) {
      const replies = await Promise.all(bodies.map((body) => finish(client("POST", "/"), body)));
      for (const [n, body] of bodies.entries()) {
        assert.ok(replies[n].body.equals(body), `${body.length} bytes from ${client.name} to ${scheme}`);
      }
    }
  }
});

// https://github.com/envoyproxy/envoy/issues/39139
test("each attempt gets the body once, also after other uploads", async (t) => {
  const app = await upstream(t, "http");
  const reader = `export async function requestModifier({ request }) {
    return new Request(request, { body: await request.arrayBuffer() });
  }`;
  async function receive(body) {
    const [req, res] = await once(app.server, "request");
    assert.ok((await buffer(req)).equals(body), req.url);
    return res;
  }
  for (const modules of [{}, { reader }]) {
    const { h1, h2 } = await proxyTo(t, app, modules);
    for (const client of [h1, h2]) {
      const [body, other] = [randomBytes(50_000), randomBytes(50_000)];
      const retried = finish(client("PUT", "/retried"), body);
      const first = await receive(body);
      const between = finish(client("PUT", "/between"), other);
      (await receive(other)).end();
      assert.equal((await between).status, 200);
      first.writeHead(503).end();
      (await receive(body)).end();
      assert.equal((await retried).status, 200);
    }
  }
});

// https://github.com/cloudflare/pingora/issues/935
test("an empty last DATA frame ends a chunked upload once", async (t) => {
  const app = await upstream(t, "http");
  const errors = [];
  app.server.on("clientError", (error, socket) => {
    errors.push(error.code);
    socket.destroy();
  });
  const { h2 } = await proxyTo(t, app);
  for (const n of range(4)) {
    const exchange = h2("POST", "/");
    exchange.upload.write(`part ${n}`);
    const [req, res] = await once(app.server, "request");
    assert.equal(String(await take(req, 6)), `part ${n}`);
    const reply = finish(exchange);
    assert.equal(await text(req), "");
    res.end(`reply ${n}`);
    assert.equal(String((await reply).body), `reply ${n}`);
  }
  assert.deepEqual(errors, []);
});

// https://github.com/haproxy/haproxy/issues/3495
test("an early response releases an HTTP/2 client that still uploads", async (t) => {
  const app = await upstream(t, "http", (req, res) => {
    if (req.url === "/next") return echoBody(req, res);
    res.writeHead(403).end("denied");
  });
  const { h2 } = await proxyTo(t, app);
  const { upload, response } = h2("POST", "/");
  const closed = once(upload, "close");
  let body = "";
  upload.on("data", (chunk) => {
    body += chunk;
  });
  // More than the window of a stream.
  upload.end(Buffer.alloc(3 << 20));
  assert.equal((await response).status, 403);
  await closed;
  assert.equal(body, "denied");
  assert.equal(String((await finish(h2("POST", "/next"), "next")).body), "next");
});

// https://github.com/haproxy/haproxy/issues/2053
test("a GET with a chunked body ends, and so does the next request", async (t) => {
  for (const scheme of SCHEMES) {
    const { h1 } = await proxyTo(t, await upstream(t, scheme, echoBody));
    for (const body of ["query", ""]) {
      const chunked = await finish(h1("GET", "/", { "transfer-encoding": "chunked" }), body);
      assert.deepEqual([chunked.status, String(chunked.body)], [200, body]);
      assert.equal(String((await finish(h1("POST", "/"), "next")).body), "next");
    }
  }
});

/** Calls `check` with both ends of a response that has not begun, for each pair of protocols. */
async function eachResponse(t, modules, check) {
  for (const scheme of SCHEMES) {
    const app = await upstream(t, scheme);
    const { h1, h2 } = await proxyTo(t, app, modules);
    for (const client of [h1, h2]) {
      const { upload, response } = client("GET", "/");
      upload.end();
      const [, res] = await once(app.server, "request");
      await check(res, response);
    }
  }
}

// https://github.com/caddyserver/caddy/issues/4247
test("the head of an event stream arrives before its first event", (t) =>
  eachResponse(t, {}, async (res, response) => {
    res.setHeader("content-type", "text/event-stream");
    res.flushHeaders();
    const { body } = await response;
    res.end("data: first\n\n");
    assert.equal(await text(body), "data: first\n\n");
  }));

// https://github.com/caddyserver/caddy/issues/1253
test("each part of a response arrives before the next one is sent, although a hook sets a header", (t) => {
  const marker = `export function responseModifier(ctx) { ctx.response.headers.set("x-marked", "yes"); }`;
  return eachResponse(t, { marker }, async (res, response) => {
    for (const size of [1, 4096, 8192, 16_384, 2, 65_536, 65_537, 3]) {
      const part = randomBytes(size);
      res.write(part);
      assert.ok((await take((await response).body, size)).equals(part), `${size} bytes`);
    }
    res.end();
    const { headers, body } = await response;
    assert.deepEqual([headers["x-marked"], await text(body)], ["yes", ""]);
  });
});
