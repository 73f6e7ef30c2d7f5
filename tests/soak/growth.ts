// Samples the gateway's resource usage during the soak test, and detects leaks.

import { readdirSync, readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import type { Gateway } from "./gateway.ts";

const MIB = 1 << 20;

export interface UsageMetric {
  name: string;
  /** The increase that is tolerated as noise, given the initial value. */
  allowed(first: number): number;
  read(gateway: Gateway): number | Promise<number>;
}

function status(gateway: Gateway, field: string): number {
  const text = readFileSync(`/proc/${gateway.process.pid}/status`, "utf8");
  return Number(text.match(new RegExp(`^${field}:\\s+(\\d+)`, "m"))?.[1]);
}

function size(path: string): number {
  const found = statSync(path, { throwIfNoEntry: false });
  if (!found?.isDirectory()) return found?.size ?? 0;
  return readdirSync(path).reduce((sum, name) => sum + size(join(path, name)), 0);
}

export const USAGE_METRICS: UsageMetric[] = [
  {
    // Exclude file-backed pages, because the kernel evicts and reloads them under memory pressure.
    name: "memory MiB",
    allowed: (first) => Math.max(2, 0.05 * first),
    read: (gateway) => (status(gateway, "RssAnon") + status(gateway, "VmSwap")) / 1024,
  },
  { name: "descriptors", allowed: () => 10, read: (gateway) => readdirSync(`/proc/${gateway.process.pid}/fd`).length },
  { name: "threads", allowed: () => 2, read: (gateway) => status(gateway, "Threads") },
  {
    // The database grows in segments of 512 KiB.
    name: "storage MiB",
    allowed: (first) => Math.max(2, 0.1 * first),
    read: (gateway) => size(join(gateway.folder, "storage")) / MIB,
  },
  {
    // Allow for one application's time series, which may or may not exist when a sample is taken.
    name: "series",
    allowed: () => 100,
    read: async (gateway) => (await gateway.call("GET", "/metrics")).match(/^[a-z]/gm)?.length ?? 0,
  },
];

export function median(values: number[]): number {
  return values.toSorted((a, b) => a - b)[values.length >> 1] ?? Number.NaN;
}

/** Compares the medians of the first and the last third of the samples, so that single peaks do not count. */
export function checkGrowth(metric: UsageMetric, samples: number[]) {
  const third = Math.ceil(samples.length / 3);
  const first = median(samples.slice(0, third));
  const last = median(samples.slice(-third));
  const allowed = metric.allowed(first);
  return { first, last, allowed, steady: last - first <= allowed };
}
