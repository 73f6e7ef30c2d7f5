// The program that loads a gateway during a latency scenario. It is a separate process, so that its work does not count
// as latency. Its argument is a `NeighbourTask` as JSON. It prints a line when it starts, and exits when it is done.

import assert from "node:assert/strict";
import { once } from "node:events";
import { Duplex } from "node:stream";
import { setTimeout } from "node:timers/promises";
import tls from "node:tls";
import { connect, send, sendAt } from "./open-loop.ts";

export type NeighbourTask = { address: string; seconds: number } & (
  | { kind: "random"; path: string; rate: number }
  | { kind: "flood"; path: string }
  | { kind: "handshakes"; keyExchange: string }
);

const CLIENTS = 32;
const HANDSHAKES = 200;

const connectAll = (address: string, length: number) => Promise.all(Array.from({ length }, () => connect(address)));

/** Returns arrival times in ms that are irregular, but the same in each run. */
function randomOffsets(rate: number, seconds: number): number[] {
  let state = 1;
  const next = () => {
    state = (state * 48_271) % 2_147_483_647;
    return (state / 2_147_483_647) * seconds * 1000;
  };
  return Array.from({ length: Math.round(rate * seconds) }, next).sort((a, b) => a - b);
}

function clientHello(ecdhCurve: string): Promise<Buffer> {
  return new Promise((write) => tls.connect({ socket: new Duplex({ read() {}, write }), ecdhCurve }));
}

/**
 * Replays one ClientHello and reads only the server's first flight, which contains the signature. One real client
 * could not send as fast as a crowd.
 */
async function burstOfHandshakes(address: string, hello: Buffer): Promise<void> {
  const sockets = await connectAll(address, HANDSHAKES);
  const replies = sockets.map((socket) => once(socket, "data"));
  for (const socket of sockets) socket.write(hello);
  for (const [reply] of await Promise.all(replies)) assert.equal(reply[0], 22, "the reply is not a handshake record");
  for (const socket of sockets) socket.destroy();
}

async function perform(task: NeighbourTask): Promise<void> {
  const end = performance.now() + task.seconds * 1000;
  if (task.kind === "handshakes") {
    const hello = await clientHello(task.keyExchange);
    while (performance.now() < end) await Promise.all([burstOfHandshakes(task.address, hello), setTimeout(1000)]);
    return;
  }
  const sockets = await connectAll(task.address, CLIENTS);
  if (task.kind === "random") {
    await sendAt(sockets, task.path, randomOffsets(task.rate, task.seconds));
    return;
  }
  await Promise.all(
    sockets.map(async (socket) => {
      while (performance.now() < end) await send(socket, task.path);
    }),
  );
}

console.log("started");
await perform(JSON.parse(process.argv[2] ?? ""));
process.exit(0);
