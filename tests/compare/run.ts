// The context of one benchmark run, and the measurements that several kinds of scenario share.

import type { Fixture } from "./fixture.ts";
import { type Program, start, stop } from "./processes.ts";
import { isNoisy, type Result } from "./report.ts";
import type { Gateway, Scenario } from "./scenarios.ts";
import { coreTime, cpuTime, pssMiB, threadTime } from "./usage.ts";

export interface Options {
  binary: string;
  seconds: number;
  /**
   * If set, callgrind counts instructions for `requests` requests, and saves its output in the `profiles` directory.
   */
  callgrind?: { requests: number; profiles: string };
  folder: string;
  loadCore: number;
  gatewayCore: number;
}

export interface RunContext extends Options {
  fixture: Fixture;
  scenario: Scenario;
  gateway: Gateway;
  server: Program;
  /** The command line of `server`. */
  command: string[];
}

/** Measures the gateway's CPU time during `work`, which returns its operation count. */
export async function timed({ server, gatewayCore }: RunContext, work: () => Promise<number>) {
  const now = () => ({ ...cpuTime(server.pid), ...coreTime(gatewayCore), wall: performance.now() * 1000 });
  const before = now();
  const count = await work();
  const after = now();
  const spent = (name: keyof typeof before) => after[name] - before[name];
  const noisy = isNoisy(spent("wall"), spent("total"), spent("busy"), spent("stolen"));
  return { count, total: spent("total"), user: spent("user"), noisy };
}

export function memoryMetrics({ pid }: Program): Result["metrics"] {
  return { memory: pssMiB(pid, "Pss"), private: pssMiB(pid, "Pss_Anon") };
}

/** Stops the gateway gracefully, and measures the time from its next startup until `ready` resolves. */
export async function restart(context: RunContext, ready: (server: Program) => Promise<void>) {
  await stop(context.server);
  const since = performance.now();
  const server = start(context.command, context.gatewayCore, context.fixture.folder);
  await ready(server);
  const startup = performance.now() - since;
  // Both are lower bounds: the first is rounded down to 10 ms, and the second omits threads that have exited.
  const cpu = Math.max(cpuTime(server.pid).total, threadTime(server.pid));
  return { server, metrics: { startup, startupCpu: cpu / 1000, ...memoryMetrics(server) } };
}
