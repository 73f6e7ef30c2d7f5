// Performs one benchmark run: starts the upstream and a gateway, verifies the response, takes the measurement, and
// stops both.

import { execFileSync } from "node:child_process";
import { copyFileSync, mkdirSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";
import { broadcast } from "./broadcast.ts";
import { check, checkWithRetries } from "./check.ts";
import { type HeldConnection, openIdle, openStalled, sendSequentially } from "./clients.ts";
import { dgate, RESOURCE_FACTORIES } from "./dgate.ts";
import { createFixture, type Fixture, origin } from "./fixture.ts";
import { latencies } from "./latency.ts";
import { CONNECTIONS, forRequests, forSeconds, type Load } from "./load.ts";
import { PEERS, upstream } from "./peers.ts";
import { run, start, stopAll } from "./processes.ts";
import { deploy, projectRestart, projectTest, rotateSecret } from "./project.ts";
import { queue } from "./queue.ts";
import { percentile, type Result } from "./report.ts";
import { memoryMetrics, type Options, type RunContext, timed } from "./run.ts";
import { type Gateway, GET, hasModule, range, type Scenario } from "./scenarios.ts";
import { heapKiB, threadTime, waitForQuiet } from "./usage.ts";

/** Resources are created and deleted in batches of this size, so that their total stays nearly constant. */
const BATCH = 20;
/** Code runs about 50 times slower under callgrind, so module limits and timeouts must be raised. */
const CALLGRIND = { limits: { cpu: "20s", wall: "10m" }, timeout: 3600 };

async function send({ loadCore, fixture }: RunContext, load: Load, timeout: number): Promise<number> {
  return load.parse(await run(load.command, loadCore, fixture.folder, timeout));
}

async function requests(context: RunContext): Promise<Result> {
  const load = (seconds: number) => send(context, forSeconds(context.fixture, context.scenario, seconds), seconds + 30);
  // V8 needs some seconds to optimize a large program.
  await load(context.scenario.worker ? 5 : 1);
  const { count, total, user, noisy } = await timed(context, () => load(context.seconds));
  const { operations } = context.scenario;
  if (operations) return { metrics: { operation: total / count / operations }, noisy };
  return { metrics: { cpu: total / count, user: user / count }, noisy };
}

async function sequential(context: RunContext): Promise<Result> {
  const { fixture, scenario, server } = context;
  await sendSequentially(fixture, scenario, 1);
  const before = threadTime(server.pid);
  const { count, noisy } = await timed(context, () => sendSequentially(fixture, scenario, context.seconds));
  return { metrics: { cpu: (threadTime(server.pid) - before) / count }, noisy };
}

/** Measures the memory per open connection, divided by the number of `downloads` on each. */
async function connectionMemory(
  { fixture, scenario, server }: RunContext,
  open: typeof openIdle,
  downloads = 1,
): Promise<Result> {
  const connections: HeldConnection[] = [];
  // Wait for the allocator to release the memory that was freed after startup.
  await setTimeout(2000);
  const before = heapKiB(server.pid);
  try {
    for (const _ of range(scenario.connections ?? CONNECTIONS)) connections.push(await open(fixture, scenario));
    await setTimeout(2000);
    if (!connections.every((connection) => connection.isOpen())) throw new Error("a connection ended early");
    return { metrics: { held: (heapKiB(server.pid) - before) / connections.length / downloads } };
  } finally {
    for (const connection of connections) connection.close();
  }
}

async function memory({ server }: RunContext): Promise<Result> {
  await setTimeout(1000);
  return { metrics: memoryMetrics(server) };
}

async function latency(context: RunContext): Promise<Result> {
  const { neighbour } = context.scenario;
  if (!neighbour) throw new Error("a latency scenario needs a neighbour");
  let measured: number[] = [];
  const { noisy } = await timed(context, async () => {
    measured = await latencies(context, neighbour);
    return measured.length;
  });
  return { metrics: { latency: percentile(measured, 99) }, noisy };
}

async function changes(context: RunContext, kind: keyof typeof RESOURCE_FACTORIES): Promise<Result> {
  const batch = range(BATCH).map((n) => RESOURCE_FACTORIES[kind]((context.scenario[`${kind}s`] ?? 0) + n));
  const callAll = async (method: "PUT" | "DELETE") => {
    for (const resource of batch) {
      const url = `http://${context.fixture.admin}/api/v1/${kind}/default/${resource.name}`;
      const body = method === "PUT" ? JSON.stringify(resource) : undefined;
      const response = await fetch(url, { method, body, signal: AbortSignal.timeout(30_000) });
      const text = await response.text();
      if (!response.ok) throw new Error(`${method} ${url}: ${response.status} ${text}`);
    }
    return BATCH;
  };
  let creating = 0;
  const { count, noisy } = await timed(context, async () => {
    let created = 0;
    for (const end = Date.now() + context.seconds * 1000; Date.now() < end; created += BATCH) {
      creating += (await timed(context, () => callAll("PUT"))).total;
      await callAll("DELETE");
    }
    return created;
  });
  return { metrics: { change: creating / count / 1000 }, noisy };
}

/** Subtracts a short run from a long one to exclude the cost of connection setup and handshakes. */
async function instructions(context: RunContext, baseRequests: number, profiles: string): Promise<Result> {
  const { fixture, scenario, server, loadCore } = context;
  const vgdb = ["vgdb", `--vgdb-prefix=${fixture.folder}/vgdb`, `--pid=${server.pid}`];
  if (hasModule(scenario)) await run([...vgdb, "instrumentation", "on"], loadCore, fixture.folder, 60);
  const { connections = CONNECTIONS } = scenario;
  const requests = Math.ceil((baseRequests * connections) / CONNECTIONS);
  const short = 8 * connections;
  // Each dump writes the next file, and sets the counters to zero. The first load is the warm-up.
  for (const count of [short, short, short + requests]) {
    await send(context, forRequests(fixture, scenario, count), CALLGRIND.timeout);
    await run([...vgdb, "dump"], loadCore, fixture.folder, 60);
  }
  const file = (n: number) => join(fixture.folder, `callgrind.out.${n}`);
  const total = (n: number) => Number(readFileSync(file(n), "utf8").match(/^totals: (\d+)/m)?.[1]);
  mkdirSync(profiles, { recursive: true });
  copyFileSync(file(1), join(profiles, `${scenario.name}.start.callgrind`));
  copyFileSync(file(3), join(profiles, `${scenario.name}.callgrind`));
  return { metrics: { instructions: (total(3) - total(2)) / requests } };
}

const MEASUREMENTS: Record<Scenario["measures"], (context: RunContext) => Promise<Result>> = {
  request: requests,
  operation: requests,
  sequential,
  memory,
  latency,
  idle: (context) => connectionMemory(context, openIdle),
  stalled: (context) => connectionMemory(context, openStalled, context.scenario.requestsPerConnection),
  route: (context) => changes(context, "route"),
  consumer: (context) => changes(context, "consumer"),
  queue,
  broadcast,
  restart: projectRestart,
  deploy,
  test: projectTest,
  rotation: rotateSecret,
};

function commandLine(gateway: Gateway, fixture: Fixture, scenario: Scenario, { binary, callgrind }: Options): string[] {
  if (gateway !== "DGate") return PEERS[gateway](fixture, scenario);
  if (!callgrind) return dgate(binary, fixture, scenario);
  const options = [
    "-q",
    "--tool=callgrind",
    "--callgrind-out-file=callgrind.out",
    `--vgdb-prefix=${fixture.folder}/vgdb`,
  ];
  // On a slow machine, counting would exceed the fixed time limit for loading a module.
  if (hasModule(scenario)) options.push("--instr-atstart=no");
  const cpuClock = join(fixture.folder, "cpu-clock.so");
  execFileSync("cc", ["-O2", "-shared", "-fPIC", "-o", cpuClock, "tests/compare/cpu-clock.c", "-ldl"]);
  return [
    "env",
    `LD_PRELOAD=${cpuClock}`,
    "valgrind",
    ...options,
    ...dgate(binary, fixture, scenario, CALLGRIND.limits),
  ];
}

export async function measure(gateway: Gateway, scenario: Scenario, options: Options): Promise<Result> {
  const { loadCore, gatewayCore, callgrind } = options;
  const { measures } = scenario;
  if (!callgrind && !["memory", "idle", "stalled"].includes(measures)) await waitForQuiet([loadCore, gatewayCore]);
  const fixture = await createFixture(options.folder, scenario);
  try {
    await check(start(upstream(fixture), loadCore, fixture.folder), `http://${fixture.upstream}`, fixture, GET);
    const command = commandLine(gateway, fixture, scenario, options);
    const server = start(command, gatewayCore, fixture.folder);
    const checkGateway = gateway === "Traefik" ? checkWithRetries : check;
    await checkGateway(server, origin(fixture, scenario), fixture, scenario);
    const context = { ...options, fixture, scenario, gateway, server, command };
    if (callgrind) return await instructions(context, callgrind.requests, callgrind.profiles);
    return await MEASUREMENTS[measures](context);
  } finally {
    await stopAll();
    rmSync(fixture.folder, { recursive: true, force: true, maxRetries: 5 });
  }
}
