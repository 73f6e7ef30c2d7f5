// Compares counted instructions with the committed table, instructions.json, and renews that table.

import { format, markdownTable } from "./report.ts";

export const BASELINE_FILE = "tests/compare/instructions.json";
/** The change in percent that a scenario may have. */
export const TOLERANCE = 3;

const RENEW = "Renew the table with DGATE_BLESS=1";

/** Counts are only comparable if all of these are the same. */
export interface Conditions {
  architecture: string;
  rustc: string;
  requests: number;
}

export interface Counts extends Conditions {
  /** The instructions per request, by the name of the scenario. */
  scenarios: Record<string, number>;
}

export interface Verdict {
  /** The changes, as Markdown. */
  table: string;
  notes: string[];
  /** The scenarios that need too many instructions. */
  regressions: string[];
}

/** Reads the version from the binary's section `.comment`, because another compiler may have built DGATE_BIN. */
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

/** Under other conditions, the changes are shown, but none is a regression. Neither is a new scenario. */
export function judge(baseline: Counts, now: Counts): Verdict {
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
  const head = ["Scenario", "Table", "Now", "Change"];
  const table = `Instructions per request, compared with ${BASELINE_FILE}:\n\n${markdownTable(head, rows)}`;
  const different = differences(baseline, now);
  if (different.length > 0) {
    const note = `the changes are not checked, because the table has ${different.join(", and ")}`;
    return { table, notes: [note], regressions: [] };
  }
  const notes: string[] = [];
  if (lower.length > 0) notes.push(`more than ${TOLERANCE} % fewer instructions: ${lower.join(", ")}. ${RENEW}`);
  if (missing.length > 0) notes.push(`not in the table: ${missing.join(", ")}. ${RENEW}`);
  return { table, notes, regressions: higher };
}

/** The result has the scenarios in `names`, in that order. Old counts only stay if their conditions are the same. */
export function renew(baseline: Counts, now: Counts, names: string[]): Counts {
  const kept = differences(baseline, now).length === 0 ? baseline.scenarios : {};
  const scenarios: Counts["scenarios"] = {};
  for (const name of names) {
    const count = now.scenarios[name] ?? kept[name];
    if (count !== undefined) scenarios[name] = Math.round(count);
  }
  return { ...now, scenarios };
}
