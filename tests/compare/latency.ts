// Measures the latency of proxied requests while `neighbour.ts` keeps the gateway busy with something else.

import type { Socket } from "node:net";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";
import { type Fixture, KEY_EXCHANGE } from "./fixture.ts";
import type { NeighbourTask } from "./neighbour.ts";
import { connect, send, sendAt } from "./open-loop.ts";
import { isRunning, type Program, start } from "./processes.ts";
import { type Neighbour, range } from "./scenarios.ts";
import { threadTime } from "./usage.ts";

const CONNECTIONS = 400;
const PLAIN = "/hello";
/** A peer needs some seconds to finish the queue of a flood. */
const GRACE_SECONDS = 60;

interface Target {
  fixture: Fixture;
  server: Program;
  seconds: number;
  loadCore: number;
}

/** Returns the steps of the function's loop that take this gateway 1 ms of CPU time. */
async function calibrate(server: Program, socket: Socket): Promise<number> {
  let steps = 20_000;
  for (const _ of range(4)) {
    const before = threadTime(server.pid);
    for (const _ of range(10)) await send(socket, `/work/sum/${steps * 4}`);
    steps = Math.round((steps * 40_000) / (threadTime(server.pid) - before));
  }
  return steps;
}

async function prepare({ fixture, server, seconds }: Target, neighbour: Neighbour): Promise<NeighbourTask> {
  if (neighbour.kind === "handshakes") {
    return { kind: "handshakes", address: fixture.tls, seconds, keyExchange: KEY_EXCHANGE };
  }
  const address = fixture.functions;
  const socket = await connect(address);
  try {
    if (neighbour.kind === "garbage") {
      for (const _ of range(100)) await send(socket, "/work/grow/2000");
      // DGate returns an engine to its worker after some cheap calls.
      for (const _ of range(100)) await send(socket, "/work/sum/0");
      return { kind: "random", address, seconds, path: "/work/cycles/3", rate: 800 };
    }
    const path = `/work/sum/${Math.round((await calibrate(server, socket)) * neighbour.ms)}`;
    if (neighbour.kind === "flood") return { kind: "flood", address, seconds, path };
    return { kind: "random", address, seconds, path, rate: 333 / neighbour.ms };
  } finally {
    socket.destroy();
  }
}

/** Sends 1,000 requests per second beside the neighbour, and returns their latencies in ms. */
export async function latencies(target: Target, neighbour: Neighbour): Promise<number[]> {
  const { fixture, seconds, loadCore } = target;
  const task = await prepare(target, neighbour);
  const script = join(import.meta.dirname, "neighbour.ts");
  const sockets = await Promise.all(range(CONNECTIONS).map(() => connect(fixture.http)));
  try {
    // This opens the upstream connections.
    await sendAt(sockets, PLAIN, Array(1000).fill(0));
    const load = start(["nice", "-n", "10", process.execPath, script, JSON.stringify(task)], loadCore, fixture.folder);
    while (isRunning(load) && load.output() === "") await setTimeout(5);
    const finished = Promise.all([sendAt(sockets, PLAIN, range(seconds * 1000)), load.ended]);
    const result = await Promise.race([finished, setTimeout((seconds + GRACE_SECONDS) * 1000, null, { ref: false })]);
    if (!result) throw new Error("the gateway stopped responding");
    const [measured, exitCode] = result;
    if (exitCode !== 0) throw new Error(`the neighbour failed:\n${load.output().slice(-600)}`);
    return measured;
  } finally {
    for (const socket of sockets) socket.destroy();
  }
}
