// Measures a durable queue. DGate's module and its peer in bullmq.ts have the same HTTP interface:
//
//   POST /send    sends the body as a message, and responds when it is on disk
//   POST /delay   sends an array of messages with a delay of one day
//   GET /status   responds with a `Tally`

import assert from "node:assert/strict";
import type { Socket } from "node:net";
import { setTimeout } from "node:timers/promises";
import { check, sendHttp1 } from "./check.ts";
import { origin } from "./fixture.ts";
import { connect, send } from "./open-loop.ts";
import type { Result } from "./report.ts";
import { type RunContext, restart, timed } from "./run.ts";
import { range } from "./scenarios.ts";

const SENDERS = 50;
const MESSAGE_BYTES = 200;
const MAX_BATCH = 100;
/** V8 needs some seconds to optimize BullMQ. */
const WARM_UP_SECONDS = 5;
const DRAIN_TIMEOUT = 120_000;

/** A consumer has its own engines, so the counters are in the cache. */
export const QUEUE_MODULE = `
  import { getSync, incrementSync } from "dgate/cache";
  export default {
    async fetch(request, { JOBS }) {
      const { pathname } = new URL(request.url);
      if (pathname === "/send") {
        await JOBS.send(await request.json());
        return Response.json({});
      }
      if (pathname === "/delay") {
        const messages = await request.json();
        await JOBS.sendBatch(messages.map((body) => ({ body })), { delaySeconds: 86400 });
        return Response.json({});
      }
      const { backlogCount } = await JOBS.metrics();
      return Response.json({ stored: backlogCount, delivered: getSync("delivered") ?? 0, idSum: getSync("idSum") ?? 0 });
    },
    queue({ messages }) {
      incrementSync("delivered", { by: messages.length });
      incrementSync("idSum", { by: messages.reduce((sum, { body }) => sum + body.id, 0) });
    },
  };`;

export interface Tally {
  /** The messages in the queue, including those whose delivery has not been recorded yet. */
  stored: number;
  /** The messages that the consumer has received since startup, and the sum of their IDs. */
  delivered: number;
  idSum: number;
}

export function message(id: number): string {
  return `${`{"id":${id},"text":"`.padEnd(MESSAGE_BYTES - 2, "x")}"}`;
}

/** Throws unless the IDs from 1 to `sent` were delivered. The sum reveals a duplicate that hides a lost message. */
export function verifyDelivery(tally: Tally, sent: number, backlog: number): void {
  const expected: Tally = { stored: backlog, delivered: sent, idSum: (sent * (sent + 1)) / 2 };
  assert.deepEqual(tally, expected, `wrong delivery: ${JSON.stringify(tally)} instead of ${JSON.stringify(expected)}`);
}

async function storeBacklog(address: string, backlog: number): Promise<void> {
  const batch = `[${range(MAX_BATCH).map(message).join()}]`;
  const socket = await connect(address);
  try {
    for (const _ of range(backlog / MAX_BATCH)) await send(socket, "/delay", batch);
  } finally {
    socket.destroy();
  }
}

/** Returns the tally when only the backlog is left, or after the timeout. */
async function drain({ fixture, scenario }: RunContext, backlog: number): Promise<Tally> {
  const end = Date.now() + DRAIN_TIMEOUT;
  while (true) {
    const tally: Tally = JSON.parse((await sendHttp1(origin(fixture, scenario), fixture, scenario)).body);
    if (tally.stored <= backlog || Date.now() > end) return tally;
    await setTimeout(100);
  }
}

/** Stores the backlog, and measures a restart and then the CPU time of a send with its delivery. */
export async function queue(initial: RunContext): Promise<Result> {
  const { fixture, scenario } = initial;
  const { backlog = 0 } = scenario;
  await storeBacklog(fixture.http, backlog);
  const response: Tally = { stored: backlog, delivered: 0, idSum: 0 };
  const { server, metrics } = await restart(initial, (server) =>
    check(server, origin(fixture, scenario), fixture, { ...scenario, response }),
  );
  const context = { ...initial, server };

  const sockets = await Promise.all(range(SENDERS).map(() => connect(fixture.http)));
  let sent = 0;
  const sendUntil = async (socket: Socket, end: number) => {
    while (Date.now() < end) await send(socket, "/send", message(++sent));
  };
  const sendAndDeliver = async (seconds: number) => {
    const earlier = sent;
    const end = Date.now() + seconds * 1000;
    await Promise.all(sockets.map((socket) => sendUntil(socket, end)));
    verifyDelivery(await drain(context, backlog), sent, backlog);
    return sent - earlier;
  };
  try {
    await sendAndDeliver(WARM_UP_SECONDS);
    const { count, total, noisy } = await timed(context, () => sendAndDeliver(context.seconds));
    return { metrics: { message: total / count, ...metrics }, noisy };
  } finally {
    for (const socket of sockets) socket.destroy();
  }
}
