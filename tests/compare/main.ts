// Benchmarks DGate against other gateways on Linux. See `just compare --help`.

import { execFileSync, spawnSync } from "node:child_process";
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { machine, tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { parseArgs } from "node:util";
import {
  BASELINE_FILE,
  type Conditions,
  type Counts,
  compareToBaseline,
  rustcVersion,
  TOLERANCE,
  updateBaseline,
} from "./baseline.ts";
import { describeRun } from "./conditions.ts";
import { measure } from "./measure.ts";
import { stopAll } from "./processes.ts";
import { median, type Row, series, summary, tables, workerdSummary } from "./report.ts";
import type { Options } from "./run.ts";
import {
  type Gateway,
  GROUPS,
  PEER_NAMES,
  type Peer,
  parsePeers,
  range,
  SCENARIOS,
  type Scenario,
} from "./scenarios.ts";
import { missingPrograms } from "./tools.ts";
import { allowedCores } from "./usage.ts";

const TARGET = process.env.CARGO_TARGET_DIR ?? "target";
const DEFAULT_REQUESTS = 5000;

const HELP = `Compare DGate with nginx, HAProxy, Caddy, Traefik, nginx with Lua, workerd, BullMQ with Redis, and Node.js

Usage: just compare [OPTIONS] [SCENARIO]...

The gateway runs on one core, and the load generator and upstream share another. Gateways run alternately, and each
result is the median of the rounds. A ratio below 1 means that DGate is better, and "?" that the rounds disagree. A run is noisy if other work used more than 3 %
of the gateway's core. Results go to stdout. The exit code is 1 if a response is wrong or a request fails.

Options:
  --rounds N      Runs of each gateway in each scenario [default: 5, or 1 with --instructions]
  --seconds N     Length of a run, after a warm-up of one second, or five beside workerd and BullMQ [default: 3]
  --peers LIST    Gateways to compare with, or none [default: ${PEER_NAMES.join(",")}]
  --instructions  Count DGate's instructions per request with callgrind, and save profiles in ${TARGET}/compare
  --requests N    Requests that --instructions counts [default: ${DEFAULT_REQUESTS}; slow functions send 1/8 or 1/32 of them]
  -h, --help      Print help

DGATE_BIN sets the binary to measure. By default, a release binary is built. CADDY_BIN, TRAEFIK_BIN and WORKERD_BIN
locate those programs if they are not in PATH.

--instructions compares its counts with ${BASELINE_FILE}, which is for the release build. The exit code
is 1 if a scenario regresses by more than ${TOLERANCE} %. If the architecture, rustc or --requests differ from the baseline,
changes are only reported. DGATE_BLESS=1 updates the baseline for the scenarios that ran.

Scenarios [default: all]:
${[...GROUPS].map(([name, members]) => `  ${name.padEnd(20)}${members.join(", ")}`).join("\n")}
${SCENARIOS.map(({ name, description }) => `  ${name.padEnd(20)}${description}`).join("\n")}`;

function exitWithError(message: string, hint = "see `just compare --help`"): never {
  console.error(`compare: ${message}\nhint: ${hint}`);
  process.exit(2);
}

function readArguments() {
  const text = { type: "string" } as const;
  const flag = { type: "boolean" } as const;
  const options = {
    rounds: text,
    seconds: text,
    peers: text,
    requests: text,
    instructions: flag,
    help: { ...flag, short: "h" },
  };
  try {
    return parseArgs({ options, allowPositionals: true });
  } catch (error) {
    exitWithError((error as Error).message.replace(/\. .*/s, ""));
  }
}

function parsePositiveInteger(name: string, text: string): number {
  return /^[1-9]\d*$/.test(text) ? Number(text) : exitWithError(`--${name} must be a positive integer`);
}

function readPeers(list: string | undefined): Peer[] {
  try {
    return list === undefined ? [...PEER_NAMES] : parsePeers(list);
  } catch (error) {
    exitWithError((error as Error).message, `the peers are ${PEER_NAMES.join(", ")}`);
  }
}

function readBaseline(): Counts {
  try {
    return JSON.parse(readFileSync(BASELINE_FILE, "utf8"));
  } catch (error) {
    exitWithError(`${BASELINE_FILE}: ${(error as Error).message}`, "restore the file with git");
  }
}

function select(names: string[], instructions: boolean, allowed: Peer[]): Scenario[] {
  const isEnabled = (peer: Peer) => !instructions && allowed.includes(peer);
  const measurable = SCENARIOS.filter(({ measures }) => !instructions || measures === "request");
  const possible = measurable.map((scenario) => ({ ...scenario, peers: scenario.peers.filter(isEnabled) }));
  const unknown = (name: string) =>
    exitWithError(`unknown scenario ${name}${instructions ? " for --instructions" : ""}`);
  const isMeasurable = (name: string) => measurable.some((scenario) => scenario.name === name);
  const chosen = names.flatMap((name) => GROUPS.get(name)?.filter(isMeasurable) ?? name);
  return names.length > 0 ? chosen.map((name) => possible.find((it) => it.name === name) ?? unknown(name)) : possible;
}

/** Returns DGATE_BIN, or builds a release binary. Call it after all other checks, because a build takes minutes. */
function findBinary(): string {
  const named = process.env.DGATE_BIN;
  if (named) return existsSync(named) ? resolve(named) : exitWithError(`DGATE_BIN: ${named} does not exist`);
  // Profiles need symbol names.
  const unstripped = ["--config", "profile.release.package.dgate.strip=false"];
  const build = ["build", "--release", "--locked", "-p", "dgate", ...unstripped];
  const { status } = spawnSync("cargo", build, { stdio: "inherit" });
  return status === 0
    ? resolve(TARGET, "release/dgate")
    : exitWithError("the build failed", "set DGATE_BIN to a binary");
}

/** Measures a scenario on every gateway. Returns undefined if a run fails. */
async function compare(scenario: Scenario, rounds: number, options: Options): Promise<Row | undefined> {
  const results: Row["results"] = new Map();
  for (const round of range(rounds)) {
    for (const gateway of ["DGate", ...scenario.peers] satisfies Gateway[]) {
      const label = `${scenario.name}, round ${round + 1}, ${gateway}`;
      try {
        const result = await measure(gateway, scenario, options);
        results.set(gateway, [...(results.get(gateway) ?? []), result]);
        console.error(`${label}: ${summary(result)}`);
      } catch (error) {
        console.error(`${label}: FAILED: ${(error as Error).message}`);
        return undefined;
      }
    }
  }
  return { name: scenario.name, description: scenario.description, results };
}

function counts(rows: Row[], conditions: Conditions): Counts {
  const entries = rows.map((row) => [row.name, median(series(row, "DGate", "instructions"))]);
  return { ...conditions, scenarios: Object.fromEntries(entries) };
}

function bless(baseline: Counts, now: Counts): void {
  const names = SCENARIOS.map(({ name }) => name);
  const updated = updateBaseline(baseline, now, names);
  writeFileSync(BASELINE_FILE, `${JSON.stringify(updated, null, 2)}\n`);
  process.stdout.write(compareToBaseline(baseline, now).table);
  console.error(`compare: updated ${BASELINE_FILE}`);
  const removed = Object.keys(baseline.scenarios).filter((name) => !(name in updated.scenarios));
  if (removed.length > 0) console.error(`compare: removed the outdated counts of ${removed.join(", ")}`);
}

function enforce(baseline: Counts, now: Counts): void {
  const { table, notes, regressions } = compareToBaseline(baseline, now);
  process.stdout.write(table);
  for (const note of notes) console.error(`note: ${note}`);
  if (regressions.length === 0) return;
  console.error(`compare: instruction counts regressed by more than ${TOLERANCE} %: ${regressions.join(", ")}`);
  console.error(`hint: the profiles are in ${TARGET}/compare. If the change is intended, run again with DGATE_BLESS=1`);
  process.exitCode = 1;
}

const { values, positionals } = readArguments();
if (values.help) {
  console.log(HELP);
  process.exit(0);
}
const instructions = values.instructions ?? false;
const scenarios = select(positionals, instructions, readPeers(values.peers));
const rounds = parsePositiveInteger("rounds", values.rounds ?? (instructions ? "1" : "5"));
const seconds = parsePositiveInteger("seconds", values.seconds ?? "3");
const requests = parsePositiveInteger("requests", values.requests ?? String(DEFAULT_REQUESTS));
const baseline = instructions ? readBaseline() : undefined;
const isBlessing = instructions && Boolean(process.env.DGATE_BLESS);
if (isBlessing && requests !== DEFAULT_REQUESTS) {
  exitWithError(`the baseline is for ${DEFAULT_REQUESTS} requests`, "remove --requests or DGATE_BLESS");
}
const [loadCore, gatewayCore] = process.platform === "linux" ? allowedCores() : [];
if (loadCore === undefined || gatewayCore === undefined) exitWithError("the comparison needs Linux and two cores");
const peers = scenarios.flatMap(({ peers }) => peers);
const missing = missingPrograms(peers, instructions);
if (missing.length > 0) {
  if (peers.length > 0) missing.push("to run without a peer, name the others, such as `--peers nginx,haproxy`");
  exitWithError("programs are missing", missing.join("\nhint: "));
}
const binary = findBinary();

const conditions = describeRun(binary, peers, rounds, seconds);

// Pin this process to the load generator's core, so that it does not affect the measurement.
execFileSync("taskset", ["-a", "-c", "-p", String(loadCore), String(process.pid)]);
const folder = mkdtempSync(join(tmpdir(), "dgate-compare-"));
process.on("exit", () => {
  stopAll();
  rmSync(folder, { recursive: true, force: true, maxRetries: 5 });
});
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => process.exit(130));

const callgrind = instructions ? { requests, profiles: join(TARGET, "compare") } : undefined;
const rows: Row[] = [];
for (const scenario of scenarios) {
  const row = await compare(scenario, rounds, { binary, seconds, callgrind, folder, loadCore, gatewayCore });
  if (row) rows.push(row);
  else console.error(`compare: the tables lack the scenario ${scenario.name}, because a run failed`);
}
process.exitCode = rows.length === scenarios.length ? 0 : 1;
if (!baseline) {
  process.stdout.write(`${conditions}\n\n${tables(rows)}${workerdSummary(rows)}`);
} else if (rows.length > 0) {
  const now = counts(rows, { architecture: machine(), rustc: rustcVersion(readFileSync(binary)), requests });
  if (isBlessing) bless(baseline, now);
  else enforce(baseline, now);
}
