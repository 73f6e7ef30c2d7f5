// Compares instruction counts with the committed baseline in instructions.json, and updates that baseline.

import { format, markdownTable } from "./report.ts";

export const BASELINE_FILE = "tests/compare/instructions.json";
/** The allowed change in a scenario's instruction count, in percent. */
export const TOLERANCE = 3;

const UPDATE_HINT = "Update the baseline with DGATE_BLESS=1";

/** Counts are only comparable if all of these are the same. */
export interface Conditions {
  architecture: string;
  rustc: string;
  requests: number;
}

export interface Counts extends Conditions {
  /** Instructions per request, by scenario name. */
  scenarios: Record<string, number>;
}

export interface BaselineComparison {
  /** The changes, as Markdown. */
  table: string;
  notes: string[];
  /** The scenarios that exceed the baseline by more than the tolerance. */
  regressions: string[];
}

/**
 * Reads the version from the binary's `.comment` section, because DGATE_BIN may have been built by a different
 * compiler.
 */
export function rustcVersion(binary: Buffer): string {
  const start = binary.lastIndexOf("rustc version ");
  if (start < 0) return "unknown";
  return binary.toString("latin1", start, start + 64).match(/^rustc version (\d\S*)/)?.[1] ?? "unknown";
}

function differences(baseline: Conditions, now: Conditions): string[] {
  const names = ["architecture", "rustc", "requests"] as const;
  const different = names.filter((name) => baseline[name] !== now[name]);
  return different.map((name) => `${name} ${baseline[name]} instead of ${now[name]}`);
}

function percent(before: number, now: number): number {
  return (100 * (now - before)) / before;
}

function row(name: string, before: number | undefined, now: number): string[] {
  if (before === undefined) return [name, "", format(now, 0), "new"];
  const change = percent(before, now);
  return [name, format(before, 0), format(now, 0), `${change < 0 ? "" : "+"}${format(change, 1)} %`];
}

/**
 * Finds regressions. New scenarios and counts measured under different conditions are reported, but never count as
 * regressions.
 */
export function compareToBaseline(baseline: Counts, now: Counts): BaselineComparison {
  const rows: string[][] = [];
  const higher: string[] = [];
  const lower: string[] = [];
  const missing: string[] = [];
  for (const [name, count] of Object.entries(now.scenarios)) {
    const before = baseline.scenarios[name];
    rows.push(row(name, before, count));
    if (before === undefined) missing.push(name);
    else if (percent(before, count) > TOLERANCE) higher.push(name);
    else if (percent(before, count) < -TOLERANCE) lower.push(name);
  }
  const head = ["Scenario", "Baseline", "Now", "Change"];
  const table = `Instructions per request, compared with ${BASELINE_FILE}:\n\n${markdownTable(head, rows)}`;
  const different = differences(baseline, now);
  if (different.length > 0) {
    const note = `the changes are not checked, because the baseline has ${different.join(", and ")}`;
    return { table, notes: [note], regressions: [] };
  }
  const notes: string[] = [];
  if (lower.length > 0) notes.push(`more than ${TOLERANCE} % fewer instructions: ${lower.join(", ")}. ${UPDATE_HINT}`);
  if (missing.length > 0) notes.push(`not in the baseline: ${missing.join(", ")}. ${UPDATE_HINT}`);
  return { table, notes, regressions: higher };
}

/**
 * Builds a new baseline with the scenarios in `names`, in that order. Old counts are retained only if the conditions
 * match.
 */
export function updateBaseline(baseline: Counts, now: Counts, names: string[]): Counts {
  const previous = differences(baseline, now).length === 0 ? baseline.scenarios : {};
  const scenarios: Counts["scenarios"] = {};
  for (const name of names) {
    const count = now.scenarios[name] ?? previous[name];
    if (count !== undefined) scenarios[name] = Math.round(count);
  }
  return { ...now, scenarios };
}
