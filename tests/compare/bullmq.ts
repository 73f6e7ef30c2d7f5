// The peer of the queue scenarios: BullMQ in Node.js, with the same HTTP interface as the module in queue.ts.
// Redis is a child process, so that every measurement includes it. The arguments are the addresses for HTTP and Redis.

import { spawn } from "node:child_process";
import { createServer, type IncomingMessage } from "node:http";
import { json } from "node:stream/consumers";
import { Queue, Worker } from "bullmq";

/** By default, DGate runs 8 batches of 10 messages concurrently. */
const CONCURRENCY = 80;
const DAY = 86_400_000;

function parseAddress(address = "") {
  const { hostname, port } = new URL(`http://${address}`);
  return { host: hostname, port: Number(port) };
}

const connection = parseAddress(process.argv[3]);
const listen = ["--bind", connection.host, "--port", String(connection.port)];
const durability = ["--appendonly", "yes", "--appendfsync", "always", "--save", ""];
const redis = spawn("redis-server", [...listen, ...durability]);
redis.stdout.pipe(process.stdout);
redis.on("exit", (code) => process.exit(code ?? 1));
process.on("SIGTERM", () => redis.kill());
// An earlier connection would fail, and the delay of its retry would count as startup time.
await new Promise<void>((resolve) => {
  redis.stdout.on("data", (lines: Buffer) => lines.includes("Ready to accept connections") && resolve());
});

const queue = new Queue("jobs", { connection, defaultJobOptions: { removeOnComplete: true } });
let delivered = 0;
let idSum = 0;
const worker = new Worker<{ id: number }>(
  "jobs",
  async ({ data }) => {
    delivered += 1;
    idSum += data.id;
  },
  { connection, concurrency: CONCURRENCY },
);
await worker.waitUntilReady();

async function respond(request: IncomingMessage): Promise<object> {
  if (request.url === "/send") {
    await queue.add("message", await json(request));
    return {};
  }
  if (request.url === "/delay") {
    const messages = (await json(request)) as object[];
    await queue.addBulk(messages.map((data) => ({ name: "message", data, opts: { delay: DAY } })));
    return {};
  }
  const stored = await queue.getJobCountByTypes("waiting", "active", "delayed", "failed", "completed");
  return { stored, delivered, idSum };
}

createServer(async (request, response) => {
  const body = JSON.stringify(await respond(request));
  response.setHeader("Content-Type", "application/json").end(body);
}).listen(parseAddress(process.argv[2]));
