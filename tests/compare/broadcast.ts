// Measures a room whose members are WebSockets or event streams. DGate's module and its peer in node-room.ts have the
// same HTTP interface:
//
//   GET /room     joins the room, as a WebSocket or as an event stream
//   POST /room    sends the body to all members

import assert from "node:assert/strict";
import { once } from "node:events";
import type { Socket } from "node:net";
import { setTimeout } from "node:timers/promises";
import { connect, send } from "./open-loop.ts";
import type { Result } from "./report.ts";
import { type RunContext, timed } from "./run.ts";
import { type Room, range } from "./scenarios.ts";
import { heapKiB } from "./usage.ts";

const MESSAGE_BYTES = 100;
/** Ends each message, and occurs in no frame header or response head. */
const END = "~";
const WARM_UP_SECONDS = 3;
const DELIVERY_TIMEOUT = 30_000;

const WEBSOCKET_HEADERS =
  "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n";

export const ROOM_MODULE = `
  const encoder = new TextEncoder();
  export default {
    async fetch(request) {
      if (!request.url.endsWith("/room")) return Response.json({});
      const channel = new BroadcastChannel("room");
      if (request.method === "POST") {
        channel.postMessage(await request.text());
        return Response.json({});
      }
      if (request.headers.get("upgrade") === "websocket") {
        const [client, server] = Object.values(new WebSocketPair());
        server.accept();
        channel.onmessage = ({ data }) => server.send(data);
        server.onclose = () => channel.close();
        return new Response(null, { status: 101, webSocket: client });
      }
      const events = new ReadableStream({
        start(controller) {
          controller.enqueue(encoder.encode(": open\\n\\n"));
          channel.onmessage = ({ data }) => controller.enqueue(encoder.encode("data: " + data + "\\n\\n"));
        },
        cancel: () => channel.close(),
      });
      return new Response(events, { headers: { "content-type": "text/event-stream" } });
    },
  };`;

/** Counts the messages that the members of a room have received. */
class Members {
  readonly sockets: Socket[] = [];
  readonly counts: number[] = [];
  #total = 0;
  #awaited: { total: number; resolve(): void } | undefined;

  async join(address: string, { client }: Room): Promise<void> {
    const socket = await connect(address);
    const isSocket = client === "websocket";
    socket.write(`GET /room HTTP/1.1\r\nHost: localhost\r\n${isSocket ? WEBSOCKET_HEADERS : ""}\r\n`);
    const [head] = await once(socket, "data");
    assert.match(String(head), isSocket ? /^HTTP\/1.1 101/ : /^HTTP\/1.1 200/);
    const index = this.sockets.push(socket) - 1;
    this.counts.push(0);
    socket.on("data", (chunk: Buffer) => this.#count(index, chunk));
  }

  #count(index: number, chunk: Buffer): void {
    for (let at = chunk.indexOf(END); at >= 0; at = chunk.indexOf(END, at + 1)) {
      this.counts[index] = (this.counts[index] ?? 0) + 1;
      this.#total += 1;
    }
    if (this.#awaited && this.#total >= this.#awaited.total) this.#awaited.resolve();
  }

  /** Waits until the members have received this number of messages on average. */
  async receive(messages: number): Promise<void> {
    const total = messages * this.sockets.length;
    if (this.#total >= total) return;
    const timeout = AbortSignal.timeout(DELIVERY_TIMEOUT);
    await new Promise<void>((resolve, reject) => {
      this.#awaited = { total, resolve };
      timeout.onabort = () => reject(new Error(`only ${this.#total} of ${total} messages were delivered`));
    });
  }
}

/** Fills the room, and measures the memory of a member and the CPU time of a delivery. */
export async function broadcast(context: RunContext): Promise<Result> {
  const { fixture, scenario, server } = context;
  const { room } = scenario;
  if (!room) throw new Error("a broadcast scenario needs a room");
  const message = END.padStart(MESSAGE_BYTES, "x");
  const members = new Members();
  const posters = await Promise.all(range(room.posters).map(() => connect(fixture.http)));
  let posted = 0;
  const postFor = async (seconds: number) => {
    const earlier = posted;
    for (const end = Date.now() + seconds * 1000; Date.now() < end;) {
      posted += posters.length;
      await Promise.all(posters.map((poster) => send(poster, "/room", message)));
      await members.receive(posted);
    }
    return (posted - earlier) * members.sockets.length;
  };
  try {
    // Loads the code that the first member needs.
    const first = new Members();
    await first.join(fixture.http, room);
    first.sockets[0]?.destroy();
    await setTimeout(1000);
    const before = heapKiB(server.pid);
    for (const _ of range(room.members)) await members.join(fixture.http, room);
    await postFor(WARM_UP_SECONDS);
    const { count, total, noisy } = await timed(context, () => postFor(context.seconds));
    assert.deepEqual(new Set(members.counts), new Set([posted]), "a member has a wrong number of messages");
    const member = (heapKiB(server.pid) - before) / room.members;
    return { metrics: { delivery: total / count, member, private: heapKiB(server.pid) / 1024 }, noisy };
  } finally {
    for (const socket of [...posters, ...members.sockets]) socket.destroy();
  }
}
