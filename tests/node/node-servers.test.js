// Servers and clients of `node:http` in a module: real frameworks behind `cloudflare:node`, and `ws` as a client.

import assert from "node:assert/strict";
import { once } from "node:events";
import { request } from "node:http";
import { test } from "node:test";
import { Server as SocketIo } from "socket.io";
import { WebSocketServer } from "ws";
import { until } from "./cluster.js";
import { configured } from "./gateway.js";
import { project } from "./project.js";
import { listen } from "./world.js";

async function serve(t, source, packages, module = {}) {
  const files = { "package.json": '{"type": "module", "dgate": {"platform": "node"}}', "app.js": source };
  const built = project(t, files, [".bin", ...packages]).dgate("module", "build", "app.js");
  assert.equal(built.status, 0, built.stderr);
  const gateway = await configured({ proxy: { workers: 1 } });
  t.after(gateway.close);
  await gateway.api("PUT", "module/default/app", { source: built.stdout, limits: { cpu: "30s" }, ...module });
  await gateway.api("PUT", "route/default/app", { paths: ["/**"], plugins: ["module/app"] });
  return gateway.proxy;
}

const FRAMEWORKS = {
  express: `
    import express from "express";
    const app = express();
    app.get("/items/:id", (req, res) => res.cookie("a", "1").cookie("b", "2").json({ id: req.params.id, q: req.query.q }));
    app.post("/json", express.json(), (req, res) => res.status(201).json(req.body));
    app.get("/failure", async () => { throw new Error("private detail"); });
    app.listen(3000);`,
  fastify: `
    import Fastify from "fastify";
    const app = Fastify();
    app.get("/items/:id", (req, reply) =>
      reply.header("set-cookie", ["a=1; Path=/", "b=2; Path=/"]).send({ id: req.params.id, q: req.query.q }));
    app.post("/json", (req, reply) => reply.code(201).send(req.body));
    app.get("/failure", async () => { throw new Error(); });
    app.listen({ port: 3000 });`,
  koa: `
    import Koa from "koa";
    import { json } from "node:stream/consumers";
    new Koa().use(async (ctx) => {
      if (ctx.path === "/failure") throw new Error("private detail");
      if (ctx.path === "/json") Object.assign(ctx, { body: await json(ctx.req), status: 201 });
      if (!ctx.path.startsWith("/items/")) return;
      for (const [name, value] of [["a", "1"], ["b", "2"]]) ctx.cookies.set(name, value, { httpOnly: false });
      ctx.body = { id: ctx.path.slice("/items/".length), q: ctx.query.q };
    }).listen(3000);`,
};

for (const [name, application] of Object.entries(FRAMEWORKS)) {
  test(`${name} serves requests, with bodies, cookies, HEAD and errors`, async (t) => {
    const handler = `import { httpServerHandler } from "cloudflare:node";\nexport default httpServerHandler(3000);`;
    const url = await serve(t, `${application}\n${handler}`, [name]);
    const item = await fetch(`${url}/items/7?q=%C3%A4`);
    const cookies = item.headers.getSetCookie().map((cookie) => cookie.split(";")[0]);
    assert.deepEqual([await item.json(), cookies], [{ id: "7", q: "ä" }, ["a=1", "b=2"]]);

    const head = await fetch(`${url}/items/7?q=%C3%A4`, { method: "HEAD" });
    assert.deepEqual([head.status, await head.text()], [200, ""]);
    assert.equal(head.headers.get("content-length"), item.headers.get("content-length"));

    const text = JSON.stringify({ text: "é".repeat(40_000) });
    for (const body of [text, new Blob([text]).stream()]) {
      const headers = { "content-type": "application/json" };
      const created = await fetch(`${url}/json`, { method: "POST", headers, body, duplex: "half" });
      assert.deepEqual([created.status, await created.text()], [201, text]);
    }

    const failure = await fetch(`${url}/failure`);
    assert.equal(failure.status, 500);
    assert.doesNotMatch(await failure.text(), /private detail/);
    assert.equal((await fetch(`${url}/missing`)).status, 404);
  });
}

test("a server streams in both directions, notices an abort, and never completes a broken response", async (t) => {
  const source = `
    import { handleAsNodeRequest } from "cloudflare:node";
    import { createServer } from "node:http";
    const closed = [];
    createServer(async (req, res) => {
      if (req.url === "/echo") return req.pipe(res);
      if (req.url === "/closed") return res.end(JSON.stringify(closed));
      if (req.url === "/thrown") throw new Error("no response");
      res.write("begun");
      if (req.url === "/broken") setTimeout(() => res.destroy(new Error("broken")), 50);
      else res.on("close", () => closed.push(res.writableFinished));
    }).listen(80);
    export default { fetch: (request) => handleAsNodeRequest(80, request) };`;
  const url = await serve(t, source, []);

  const upload = request(`${url}/echo`, { method: "POST" });
  upload.write("first");
  const [echo] = await once(upload, "response");
  assert.equal(String(await once(echo, "data")), "first");
  upload.end("second");
  assert.equal((await echo.toArray()).join(""), "second");

  await (await fetch(`${url}/endless`)).body.cancel();
  await until("the abort", async () => (await (await fetch(`${url}/closed`)).text()) === "[false]");
  await assert.rejects(fetch(`${url}/broken`).then((response) => response.text()));
  assert.equal((await fetch(`${url}/thrown`)).status, 500);
});

test("a server's responses and uploads are whole or fail, and each request keeps its client's address", async (t) => {
  const source = `
    import { httpServerHandler } from "cloudflare:node";
    import http from "node:http";
    let uploaded = "unfinished";
    let waiting;
    const handlers = {
      async reused(req, res) {
        const buffer = Buffer.alloc(2);
        for (const letter of "abc") await new Promise((resolve) => res.write(buffer.fill(letter), resolve));
        res.end();
      },
      session: (req, res) => res.writeHead(201).end(String(Boolean(res._header), (res.statusCode = 500))),
      late(req, res) {
        res.on("error", () => {}).write("a");
        res.end("b").write("c");
      },
      sized: (req, res) => res.setHeader("content-length", req.headers.declared).write("ab", () => res.end("c")),
      short: (req, res) => res.setHeader("content-length", 100).end("short"),
      message: (req, res) => res.writeHead(200, "two\\nlines").end(),
      thrown(req, res) {
        res.write("begun");
        throw new Error("after the head");
      },
      acknowledge(req, res) {
        res.writeHead(202).end();
        let bytes = 0;
        req.on("data", (chunk) => (bytes += chunk.length)).on("end", () => (uploaded = bytes));
      },
      uploaded: (req, res) => res.end(String(uploaded)),
      wait(req, res) {
        waiting = () => res.end(req.socket.remoteAddress);
        res.setTimeout(60_000).flushHeaders();
      },
      wake: (req, res) => res.end(void waiting()),
    };
    export default httpServerHandler(http.Server((req, res) => handlers[req.url.slice(1)](req, res)));`;
  const url = await serve(t, source, []);
  const get = async (path, init) => {
    const response = await fetch(url + path, init);
    return `${response.status} ${await response.text()}`;
  };
  const whole = [await get("/reused"), await get("/session"), await get("/late")];
  assert.deepEqual(whole, ["200 aabbcc", "201 true", "200 ab"]);
  const sized = await fetch(`${url}/sized`, { headers: { declared: "3" } });
  assert.deepEqual([sized.headers.get("content-length"), await sized.text()], ["3", "abc"]);
  await assert.rejects(get("/sized", { headers: { declared: "100" } }));
  for (const path of ["/short", "/message", "/thrown"]) assert.match(await get(path).catch(() => "500"), /^500/, path);

  assert.equal(await get("/acknowledge", { method: "POST", body: "x".repeat(200_000) }), "202 ");
  await until("the upload", async () => (await get("/uploaded")) === "200 200000");

  const [waiting] = await once(request(`${url}/wait`, { localAddress: "127.0.0.5" }).end(), "response");
  await get("/wake");
  assert.equal((await waiting.toArray()).join(""), "127.0.0.5");
});

test("ws and socket.io connect as clients, within the module's permissions", async (t) => {
  const [plain, io] = [await listen(), await listen()];
  new WebSocketServer({ server: plain.server }).on("connection", (socket) => {
    socket.on("message", (data) => socket.send(`${data} back`));
  });
  const ioServer = new SocketIo(io.server);
  ioServer.on("connection", (socket) => socket.emit("greeting", "hello"));
  t.after(plain.close);
  t.after(() => ioServer.close());
  const source = `
    import { once } from "node:events";
    import { io } from "socket.io-client";
    import WebSocket from "ws";
    async function ask(url) {
      const socket = new WebSocket(url);
      await once(socket, "open");
      socket.send("there and");
      const [data] = await once(socket, "message");
      socket.close();
      return String(data);
    }
    export async function requestHandler() {
      const client = io("${io.url}", { transports: ["websocket"] });
      const greeting = await new Promise((resolve, reject) => client.on("greeting", resolve).on("connect_error", reject));
      client.close();
      const denied = await ask("${plain.url.replace("127.0.0.1", "127.0.0.2")}").catch((error) => error.message);
      return Response.json([await ask("${plain.url}"), greeting, denied]);
    }`;
  const net = [plain, io].map(({ url }) => new URL(url).host);
  const url = await serve(t, source, ["ws", "socket.io-client"], { permissions: { net } });
  const [echo, greeting, denied] = await (await fetch(url)).json();
  assert.deepEqual([echo, greeting], ["there and back", "hello"]);
  assert.match(denied, /permissions\.net/);
});
