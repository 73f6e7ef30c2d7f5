// The `websocket-limit` plugin with `ws` and Socket.IO.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { Server } from "socket.io";
import { io } from "socket.io-client";
import { WebSocket, WebSocketServer } from "ws";
import { configured } from "./gateway.js";
import { install, publish } from "./ready-made.js";
import { listen } from "./world.js";

async function start(t, config) {
  const app = await listen();
  const gateway = await configured();
  t.after(() => Promise.all([gateway.close(), app.close()]));
  await install(gateway, "websocket-limit");
  await gateway.api("PUT", "consumer/default/ann", { credentials: [{ key: "the-key-of-ann" }] });
  await publish(gateway, app.url, [{ name: "module/websocket-limit", config }, "key-auth", "cache"]);
  return { gateway, server: app.server };
}

const headers = { apikey: "the-key-of-ann" };
const closeCodes = (...sockets) => Promise.all(sockets.map(async (socket) => (await once(socket, "close"))[0]));

test("ws keeps its subprotocol and close codes, and both sides learn of an exceeded limit", async (t) => {
  const config = { max_message_bytes: "1KiB", max_upstream_message_bytes: "2KiB", limit: 5, window: "1d" };
  const { gateway, server } = await start(t, config);
  const sockets = new WebSocketServer({ server, perMessageDeflate: { threshold: 0 } });
  async function connect() {
    const client = new WebSocket(gateway.proxy, ["chat"], { headers });
    const [[upstream]] = await Promise.all([once(sockets, "connection"), once(client, "open")]);
    const received = [];
    upstream.on("message", (data) => received.push(data.length));
    return { client, received, upstream };
  }
  await assert.rejects(once(new WebSocket(gateway.proxy), "open"), /401/);

  const normal = await connect();
  assert.equal(normal.client.protocol, "chat");
  normal.upstream.send("é".repeat(1024));
  assert.equal(String((await once(normal.client, "message"))[0]), "é".repeat(1024));
  normal.client.close(4001);
  assert.deepEqual(await closeCodes(normal.client, normal.upstream), [4001, 4001]);

  const failed = await connect();
  failed.upstream.close(1014);
  assert.deepEqual(await closeCodes(failed.client, failed.upstream), [1014, 1014]);

  const fragmented = await connect();
  fragmented.client.send(Buffer.alloc(1024));
  fragmented.client.send(Buffer.alloc(1000), { fin: false });
  fragmented.client.send(Buffer.alloc(25));
  fragmented.client.send("after");
  assert.deepEqual(await closeCodes(fragmented.client, fragmented.upstream), [1009, 1001]);
  assert.deepEqual(fragmented.received, [1024]);

  const compressed = await connect();
  compressed.upstream.send("a".repeat(2049));
  assert.deepEqual(await closeCodes(compressed.client, compressed.upstream), [1001, 1009]);

  const lost = await connect();
  lost.upstream.terminate();
  assert.deepEqual(await closeCodes(lost.client), [1001]);

  await gateway.restart();
  const fast = await connect();
  for (let count = 0; count < 50; count++) fast.client.send("a");
  assert.deepEqual(await closeCodes(fast.client, fast.upstream), [1008, 1001]);
  assert.equal(fast.received.length, 5);
});

test("Socket.IO upgrades from polling, and reconnects after a large message", async (t) => {
  const { gateway, server } = await start(t, { max_message_bytes: "1KiB" });
  const sockets = new Server(server);
  sockets.on("connection", (socket) => socket.on("echo", (data, reply) => reply(data)));
  const client = io(gateway.proxy, { extraHeaders: headers, reconnectionDelay: 10 });
  t.after(() => Promise.all([client.close(), sockets.close()]));
  await once(client.io.engine, "upgrade");
  assert.deepEqual(await client.emitWithAck("echo", { bytes: Buffer.from("a") }), { bytes: Buffer.from("a") });

  client.emit("echo", "a".repeat(2000));
  const [, { context }] = await once(client, "disconnect");
  assert.equal(context.code, 1009);
  await once(client, "connect");
  assert.equal(await client.emitWithAck("echo", "again"), "again");
});
