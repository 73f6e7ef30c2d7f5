// Reads CPU affinity, CPU time and memory usage from /proc. Times are in µs.

import { readdirSync, readFileSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import { range } from "./scenarios.ts";

/** /proc reports times in hundredths of a second, regardless of the kernel's tick rate. */
const TICK = 10_000;

const read = (path: string) => readFileSync(`/proc/${path}`, "utf8");
const sum = (values: number[]) => values.reduce((total, value) => total + value, 0);

export function allowedCores(): number[] {
  const list = read("self/status").match(/^Cpus_allowed_list:\s*(\S+)/m)?.[1] ?? "";
  return list.split(",").flatMap((part) => {
    const [first = 0, last = first] = part.split("-").map(Number);
    return range(last + 1).slice(first);
  });
}

/** Returns the PIDs of a gateway and its workers. nginx forks its workers from the main thread. */
function processAndChildren(pid: number): number[] {
  return [pid, ...(read(`${pid}/task/${pid}/children`).match(/\d+/g) ?? []).map(Number)];
}

function processTimes(pid: number) {
  const fields = read(`${pid}/stat`)
    .replace(/^.*\) /s, "")
    .split(" ");
  const time = (index: number) => Number(fields[index]) * TICK;
  return { user: time(11), system: time(12), exitedChildren: time(13) + time(14) };
}

/** The total includes children that have exited, such as the process in which Redis rewrites its log. */
export function cpuTime(pid: number): { total: number; user: number } {
  const times = processAndChildren(pid).map(processTimes);
  return {
    total: sum(times.map(({ user, system, exitedChildren }) => user + system + exitedChildren)),
    user: sum(times.map(({ user }) => user)),
  };
}

/** The CPU time of the commands that this process has run to completion, including their children. */
export const commandTime = () => processTimes(process.pid).exitedChildren;

/** Unlike `cpuTime`, this is precise enough for a light load, but it omits threads that have exited. */
export function threadTime(pid: number): number {
  const threads = processAndChildren(pid).flatMap((member) => readdirSync(`/proc/${member}/task`));
  return sum(threads.map((thread) => Number.parseInt(read(`${thread}/schedstat`), 10))) / 1000;
}

/** Anonymous memory, which excludes the binary and the kernel's socket buffers. */
export function heapKiB(pid: number): number {
  return sum(
    processAndChildren(pid).map((member) => Number(read(`${member}/status`).match(/^RssAnon:\s*(\d+)/m)?.[1])),
  );
}

/**
 * The proportional set size, which divides shared pages equally among processes. `Pss_Anon` is the private part, which
 * the kernel cannot reload from a file.
 */
export function pssMiB(pid: number, field: "Pss" | "Pss_Anon"): number {
  const line = new RegExp(`^${field}:\\s*(\\d+)`, "m");
  return sum(processAndChildren(pid).map((member) => Number(read(`${member}/smaps_rollup`).match(line)?.[1]))) / 1024;
}

/** Returns a core's busy time and steal time. */
export function coreTime(core: number): { busy: number; stolen: number } {
  const line = read("stat").match(new RegExp(`^cpu${core} (.*)`, "m"))?.[1] ?? "";
  const [user = 0, nice = 0, system = 0, , , irq = 0, softirq = 0, steal = 0] = line.split(" ").map(Number);
  return { busy: (user + nice + system + irq + softirq) * TICK, stolen: steal * TICK };
}

/** Waits until the cores are 90 % idle, for at most five seconds. */
export async function waitForQuiet(cores: number[]): Promise<void> {
  for (const _ of range(10)) {
    const before = cores.map((core) => coreTime(core).busy);
    await setTimeout(500);
    if (cores.every((core, n) => coreTime(core).busy - (before[n] ?? 0) < 50_000)) return;
  }
}
