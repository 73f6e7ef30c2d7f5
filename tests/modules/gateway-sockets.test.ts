// A test opens WebSockets to its gateway, and `settled` waits neither for them nor for streams.

import type { Gateway } from "dgate/test";
import { afterEach, expect, gateway, test, vi } from "dgate/test";

afterEach(() => void vi.useRealTimers());

/** A module that accepts a socket, and handles its messages with this code. */
const serving = (onMessage: string) => ({
  source: `import { sleep } from "dgate";
    export function requestHandler(ctx) {
      if (ctx.url.pathname === "/private") return new Response("no", { status: 403 });
      if (ctx.url.pathname === "/timer") return String(setTimeout(() => {}, 3_600_000));
      const [client, server] = Object.values(new WebSocketPair());
      server.accept();
      server.addEventListener("message", ({ data }) => { ${onMessage} });
      server.addEventListener("close", ({ code }) => console.log("closed " + code));
      return new Response(null, { status: 101, webSocket: client, headers: { "x-room": "lobby" } });
    }
    export const requestComplete = () => console.log("complete");`,
  limits: { wall: "1h" } as const,
});

const handshake = (gw: Gateway, path = "/") => gw.fetch(path, { headers: { upgrade: "websocket" } });

async function connect(gw: Gateway) {
  const socket = (await handshake(gw)).webSocket as WebSocket;
  socket.accept();
  return socket;
}

const next = (socket: WebSocket, type: string) => new Promise((resolve) => socket.addEventListener(type, resolve));
const printed = (gw: Gateway) => gw.logs.map(({ message }) => message);

test("a handshake returns the gateway's response, with a socket only if it was accepted", async () => {
  const gw = gateway({ modules: [serving("")] });
  const accepted = await handshake(gw);
  expect([accepted.status, accepted.headers.get("x-room")]).toEqual([101, "lobby"]);
  expect(accepted.webSocket).toBeInstanceOf(WebSocket);
  const rejected = await handshake(gw, "/private");
  expect([rejected.status, await rejected.text(), rejected.webSocket]).toEqual([403, "no", null]);
});

test("messages and close codes cross in both directions", async () => {
  const gw = gateway({ modules: [serving("data === 'bye' ? server.close(4000, 'done') : server.send(data);")] });
  const socket = await connect(gw);
  const large = "x".repeat(100_000);
  socket.send(large);
  expect(await next(socket, "message")).toMatchObject({ data: large });
  socket.send("bye");
  expect(await next(socket, "close")).toMatchObject({ code: 4000, reason: "done" });

  (await connect(gw)).close(4001);
  await gw.settled();
  expect(printed(gw)).toContain("closed 4001");
  expect(printed(gw).filter((line) => line === "complete")).toHaveLength(2);
});

test("the test's end of a socket has no idle timeout", async () => {
  vi.useFakeTimers();
  const socket = await connect(gateway({ modules: [serving("server.send(data);")] }));
  await vi.advanceTimersByTimeAsync(3_600_000);
  socket.send("hello");
  expect(await next(socket, "message")).toMatchObject({ data: "hello" });
});

test("settled waits for the waitUntil of a socket's listener, but not for the socket", async () => {
  const gw = gateway({ modules: [serving("ctx.waitUntil(sleep(20).then(() => console.log(data)));")] });
  const socket = await connect(gw);
  // The open socket keeps this request's forgotten timer alive.
  await (await gw.fetch("/timer")).text();
  await gw.settled();
  socket.send("later");
  await gw.settled();
  expect(printed(gw)).toContain("later");
  expect(socket.readyState).toBe(WebSocket.OPEN);
});

test("settled delivers the message that a socket's listener sends", async () => {
  const consumer = "export default { queue: (batch) => console.log(batch.messages[0].body) };";
  const gw = gateway({
    modules: [serving("ctx.env.JOBS.send(data);"), { source: consumer, consumes: [{ queue: "jobs" }] }],
    collections: [{ name: "jobs", queue: true }],
    env: { JOBS: { queue: "jobs" } },
  });
  (await connect(gw)).send("job");
  await gw.settled();
  expect(printed(gw)).toContain("job");
});

test("settled does not wait for an open response stream", async () => {
  const source = `import { sleep } from "dgate";
    export function requestHandler(ctx) {
      ctx.waitUntil(sleep(20).then(() => console.log("done")));
      return new Response(new ReadableStream({ pull: (stream) => stream.enqueue(new Uint8Array(1)) }));
    }`;
  const gw = gateway({ modules: [{ source }] });
  const response = await gw.fetch("/");
  await gw.settled();
  expect(printed(gw)).toEqual(["done"]);
  expect((await response.body?.getReader().read())?.done).toBe(false);
});
