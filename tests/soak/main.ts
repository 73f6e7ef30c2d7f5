// The soak test: `just soak [MINUTES]`, on Linux.
//
// Runs one gateway under light traffic, configuration changes and reloads. The first third of the run is a warm-up. The
// test fails if memory, file descriptors, threads, storage or metric series grow after the warm-up, or if any
// activity's failure rate exceeds 1 %.

import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { setTimeout } from "node:timers/promises";
import { type Outcome, repeat } from "./activity.ts";
import { changes } from "./changes.ts";
import { clients, fillBuffers } from "./clients.ts";
import { Gateway } from "./gateway.ts";
import { checkGrowth, median, USAGE_METRICS } from "./growth.ts";
import { startUpstream } from "./upstream.ts";

const ROWS = 30;
const WARM_UP_ROWS = ROWS / 3;
const SAMPLES_PER_ROW = 5;

function print(label: string, cells: (string | number)[], note = ""): void {
  const columns = cells.map((cell) => (typeof cell === "number" ? String(Math.round(cell * 10) / 10) : cell));
  console.log(`${label.padEnd(28)}${columns.map((text) => text.padStart(13)).join("")}  ${note}`.trimEnd());
}

/** Prints each period's medians, and returns each metric's samples after the warm-up. */
async function watch(gateway: Gateway, minutes: number): Promise<number[][]> {
  const start = Date.now();
  const samples: number[][] = USAGE_METRICS.map(() => []);
  print(
    "minute",
    USAGE_METRICS.map(({ name }) => name),
  );
  for (let n = 1; n <= ROWS * SAMPLES_PER_ROW; n++) {
    const row = n / SAMPLES_PER_ROW;
    await setTimeout(Math.max(0, start + (minutes * 60_000 * row) / ROWS - Date.now()));
    if (!gateway.running) throw new Error(`the gateway has ended:\n${gateway.errors.join("\n")}`);
    for (const [i, metric] of USAGE_METRICS.entries()) samples[i]?.push(await metric.read(gateway));
    if (!Number.isInteger(row)) continue;
    const medians = samples.map((values) => median(values.slice(-SAMPLES_PER_ROW)));
    print(((minutes * row) / ROWS).toFixed(1), medians, row <= WARM_UP_ROWS ? "warm-up" : "");
  }
  return samples.map((values) => values.slice(WARM_UP_ROWS * SAMPLES_PER_ROW));
}

/** Prints the results, and returns whether the test has passed. */
function report(outcomes: Outcome[], samples: number[][]): boolean {
  let passed = true;
  console.log();
  print("activity", ["done", "failed"]);
  for (const { name, done, failed, lastError } of outcomes) {
    // Without this check, a gateway that rejects every request would pass.
    const works = done > 0 && failed <= done / 100;
    print(name, [done, failed], `${works ? "" : "FAILS "}${lastError ?? ""}`);
    passed &&= works;
  }
  console.log();
  print("after the warm-up", ["first third", "last third", "may grow by"]);
  for (const [i, metric] of USAGE_METRICS.entries()) {
    const { first, last, allowed, steady } = checkGrowth(metric, samples[i] ?? []);
    print(metric.name, [first, last, allowed], steady ? "steady" : "GROWS");
    passed &&= steady;
  }
  return passed;
}

async function soak(binary: string, minutes: number): Promise<boolean> {
  const folder = mkdtempSync(join(tmpdir(), "dgate-soak-"));
  const gateway = new Gateway(binary, folder, [(await startUpstream()).url, (await startUpstream()).url]);
  process.on("exit", () => {
    gateway.process.kill("SIGKILL");
    rmSync(folder, { recursive: true, force: true, maxRetries: 5 });
  });
  await gateway.ready;
  await fillBuffers(gateway);
  const end = new AbortController();
  const activities = [...clients(gateway), ...changes(gateway)].map((activity) => repeat(activity, end.signal));
  const samples = await watch(gateway, minutes);
  end.abort();
  const outcomes = await Promise.all(activities);
  await gateway.stop();
  return report(outcomes, samples);
}

const minutes = Number(process.argv[2] ?? 60);
const binary = process.env.DGATE_BIN;
if (!binary || !(minutes > 0 && Number.isFinite(minutes))) {
  console.error("soak: DGATE_BIN must name the binary, and MINUTES must be a positive number");
  process.exit(2);
}
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(130));
process.exit((await soak(resolve(binary), minutes)) ? 0 : 1);
