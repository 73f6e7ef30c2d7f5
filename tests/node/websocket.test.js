// WebSockets and early hints over HTTP/2, with a real browser.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { once } from "node:events";
import { join } from "node:path";
import { after, test } from "node:test";
import { constants, deflateRawSync, inflateRawSync } from "node:zlib";
import * as world from "./world.js";

const [TEXT, COMPRESSED, CLOSE] = [0x81, 0xc1, 0x88];
const FLUSH = { finishFlush: constants.Z_SYNC_FLUSH };
/** The end of each flushed block, which a message leaves out. */
const TAIL = Buffer.from([0, 0, 0xff, 0xff]);

const frame = (start, payload) => Buffer.concat([Buffer.from([start, payload.length]), payload]);
const closing = (code) => frame(CLOSE, Buffer.from([code >> 8, code & 0xff]));

/** Echoes short messages. `bye` makes it close the socket, after many messages. */
function echo(socket) {
  let unread = Buffer.alloc(0);
  let closed = false;
  socket.on("error", () => {});
  socket.on("data", (data) => {
    unread = Buffer.concat([unread, data]);
    while (unread.length >= 6 && unread.length >= 6 + (unread[1] & 0x7f)) {
      const [start, mask, end] = [unread[0], unread.subarray(2, 6), 6 + (unread[1] & 0x7f)];
      const payload = unread.subarray(6, end).map((byte, at) => byte ^ mask[at % 4]);
      unread = unread.subarray(end);
      if (start === CLOSE) {
        socket.end(closed ? undefined : frame(CLOSE, payload));
        return;
      }
      const text = start === COMPRESSED ? inflateRawSync(Buffer.concat([payload, TAIL]), FLUSH) : payload;
      closed = text.toString() === "bye";
      if (closed) socket.write(Buffer.concat([...Array(1000).fill(frame(TEXT, text)), closing(4002)]));
      else socket.write(frame(COMPRESSED, deflateRawSync(text, FLUSH).subarray(0, -TAIL.length)));
    }
  });
}

const app = await world.listen(async (req, res) => {
  if (req.url === "/hinted") {
    const hint = () => res.writeEarlyHints({ link: "</hint.css>; rel=preload; as=style" });
    // Chromium drops a hint that arrives before it starts to read the response, which is common on loopback.
    const again = setInterval(hint, 1000);
    hint();
    await once(app.server, "preloaded");
    clearInterval(again);
  }
  if (req.url === "/hint.css") app.server.emit("preloaded");
  res.setHeader("content-type", "text/html").end("page");
});
/** The `Via` header of each handshake, which names the HTTP version of the browser. */
const vias = [];
app.server.on("upgrade", (req, socket) => {
  vias.push(req.headers.via);
  if (req.url === "/page") return socket.end("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n");
  const digest = createHash("sha1").update(`${req.headers["sec-websocket-key"]}258EAFA5-E914-47DA-95CA-C5AB0DC85B11`);
  const head = [
    "HTTP/1.1 101 Switching Protocols",
    "Connection: Upgrade",
    "Upgrade: websocket",
    `Sec-WebSocket-Accept: ${digest.digest("base64")}`,
    "Sec-WebSocket-Protocol: chat",
    "Sec-WebSocket-Extensions: permessage-deflate; client_no_context_takeover",
  ];
  socket.write(`${head.join("\r\n")}\r\n\r\n`);
  echo(socket);
});
const config = join(import.meta.dirname, "websocket.yaml");
const gateway = await world.gateway("-c", config, "--domain", "localhost:0", "--upstream", app.url);
const site = `https://localhost:${gateway.port}`;
const browser = await world.browser();
after(() => Promise.all([browser, gateway, app].map((one) => one.close())));

async function open(path) {
  const context = await browser.newContext({ ignoreHTTPSErrors: true });
  const page = await context.newPage();
  await page.goto(site + path);
  return page;
}

/** Runs in the page. Sends one message, closes after its echo, and reports what has happened. */
function talk([path, text]) {
  const socket = new WebSocket(path, ["other", "chat"]);
  const seen = { opened: false, messages: 0 };
  socket.onopen = () => {
    seen.opened = true;
    socket.send(text);
  };
  socket.onmessage = ({ data }) => {
    if (data === text) seen.messages++;
    if (data !== "bye") socket.close(4001);
  };
  return new Promise((resolve) => {
    socket.onclose = ({ code, wasClean }) => resolve({ ...seen, code, wasClean, protocol: socket.protocol });
  });
}

test("a socket uses the connection of the page, and both sides can close it", async () => {
  const page = await open("/");
  const clean = { opened: true, wasClean: true, protocol: "chat" };
  assert.deepEqual(await page.evaluate(talk, ["/live", "hello ".repeat(50)]), { ...clean, messages: 1, code: 4001 });
  assert.deepEqual(await page.evaluate(talk, ["/live", "bye"]), { ...clean, messages: 1000, code: 4002 });
  assert.equal((await page.evaluate(talk, ["/page", "hello"])).opened, false);
  assert.deepEqual(
    vias.map((via) => via.split(" ")[0]),
    ["2.0", "2.0", "2.0"],
  );
});

test("a page with more sockets than a connection has streams still loads data", async () => {
  const page = await open("/");
  const openMany = async () => {
    const sockets = [];
    while (sockets.length < 12) {
      const socket = new WebSocket("/live", "chat");
      await new Promise((done) => (socket.onopen = socket.onclose = done));
      sockets.push(socket);
    }
    const { status } = await fetch("/data");
    return [status, sockets.filter((socket) => socket.readyState === WebSocket.OPEN).length];
  };
  assert.deepEqual(await page.evaluate(openMany), [200, 12]);
});

test("the browser preloads a hint while the upstream works on the page", async () => {
  assert.equal(await (await open("/hinted")).innerText("body"), "page");
});
