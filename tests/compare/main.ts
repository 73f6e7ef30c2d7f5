// The comparison with other gateways: `just compare --help`, on Linux.

import { execFileSync, spawnSync } from "node:child_process";
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { parseArgs } from "node:util";
import { measure, type Options } from "./measure.ts";
import { stopAll } from "./processes.ts";
import { type Row, summary, tables } from "./report.ts";
import { type Gateway, range, SCENARIOS, type Scenario } from "./scenarios.ts";
import { missingPackages } from "./tools.ts";
import { allowedCores } from "./usage.ts";

const TARGET = process.env.CARGO_TARGET_DIR ?? "target";

const HELP = `Compare DGate with nginx, HAProxy, nginx with njs, and nginx with Lua

Usage: just compare [OPTIONS] [SCENARIO]...

The gateway has one core. The load and the upstream share another. The gateways take turns, and a ratio is the median
of the ratios of the rounds: below 1, DGate is better than the best peer. A run is noisy if something else took more
than 3 % of the gateway's core. The tables go to stdout. A wrong response or a failed request gives the exit code 1.

Options:
  --rounds N      Runs of each gateway in each scenario [default: 5, or 1 with --instructions]
  --seconds N     Length of a run, after one second of warm-up [default: 3]
  --instructions  Count DGate's instructions per request with callgrind, and save profiles in ${TARGET}/compare
  --requests N    Requests that --instructions counts [default: 5000]
  -h, --help      Print help

DGATE_BIN names the binary. Without it, the release build is made and measured.

Scenarios [default: all]:
${SCENARIOS.map(({ name, about }) => `  ${name.padEnd(20)}${about}`).join("\n")}`;

function refuse(message: string, hint = "see `just compare --help`"): never {
  console.error(`compare: ${message}\nhint: ${hint}`);
  process.exit(2);
}

function readArguments() {
  const [text, flag] = [{ type: "string" }, { type: "boolean" }] as const;
  const options = { rounds: text, seconds: text, requests: text, instructions: flag, help: { ...flag, short: "h" } };
  try {
    return parseArgs({ options, allowPositionals: true });
  } catch (error) {
    refuse((error as Error).message.replace(/\. .*/s, ""));
  }
}

function positive(name: string, text: string): number {
  return /^[1-9]\d*$/.test(text) ? Number(text) : refuse(`--${name} must be a positive integer`);
}

function select(names: string[], instructions: boolean): Scenario[] {
  const possible = instructions
    ? SCENARIOS.filter(({ measures }) => measures === "request").map((scenario) => ({ ...scenario, peers: [] }))
    : SCENARIOS;
  const unknown = (name: string) => refuse(`unknown scenario ${name}${instructions ? " for --instructions" : ""}`);
  return names.length > 0 ? names.map((name) => possible.find((it) => it.name === name) ?? unknown(name)) : possible;
}

/** The build comes after all other checks, because it takes minutes. */
function findBinary(): string {
  const named = process.env.DGATE_BIN;
  if (named) return existsSync(named) ? resolve(named) : refuse(`DGATE_BIN: ${named} does not exist`);
  // Profiles need the names of functions.
  const unstripped = ["--config", "profile.release.package.dgate.strip=false"];
  const build = ["build", "--release", "--locked", "-p", "dgate", ...unstripped];
  const { status } = spawnSync("cargo", build, { stdio: "inherit" });
  return status === 0 ? resolve(TARGET, "release/dgate") : refuse("the build failed", "set DGATE_BIN to a binary");
}

/** Returns nothing if a run has failed. */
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
  return { about: scenario.about, results };
}

const { values, positionals } = readArguments();
if (values.help) {
  console.log(HELP);
  process.exit(0);
}
const instructions = values.instructions ?? false;
const scenarios = select(positionals, instructions);
const rounds = positive("rounds", values.rounds ?? (instructions ? "1" : "5"));
const seconds = positive("seconds", values.seconds ?? "3");
const requests = positive("requests", values.requests ?? "5000");
const [loadCore, gatewayCore] = process.platform === "linux" ? allowedCores() : [];
if (loadCore === undefined || gatewayCore === undefined) refuse("the comparison needs Linux and two cores");
const peers = scenarios.flatMap(({ peers }) => peers);
const missing = missingPackages(peers, instructions);
if (missing.length > 0) refuse("programs are missing", `on Debian, run \`apt install ${missing.join(" ")}\``);
const binary = findBinary();

// This process must not disturb the gateway.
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
process.stdout.write(tables(rows));
process.exitCode = rows.length === scenarios.length ? 0 : 1;
