// The arithmetic of the comparison, and its Markdown tables.

import type { Gateway } from "./scenarios.ts";

const FIGURES = {
  cpu: { title: "CPU per request, in µs", digits: 1 },
  user: { title: "User time per request, in µs", digits: 1 },
  instructions: { title: "Instructions per request", digits: 0 },
  memory: { title: "Memory (PSS), in MiB", digits: 1 },
  change: { title: "CPU per change, in ms", digits: 2 },
};
type Figure = keyof typeof FIGURES;

export interface Result {
  figures: Partial<Record<Figure, number>>;
  /** It is missing if other processes cannot change the figures. */
  noisy?: boolean;
}

/** The results of one scenario: each gateway has one for each round. */
export interface Row {
  about: string;
  results: Map<Gateway, Result[]>;
}

/** A run is noisy if other processes or the hypervisor took more than 3 % of the gateway's core. */
export function isNoisy(wall: number, gateway: number, busy: number, stolen: number): boolean {
  return Math.max(busy - gateway, stolen) > 0.03 * wall;
}

export function median(values: number[]): number {
  const sorted = values.toSorted((a, b) => a - b);
  const at = (index: number) => sorted[index] ?? Number.NaN;
  return (at((sorted.length - 1) >> 1) + at(sorted.length >> 1)) / 2;
}

/** The ratios are taken round by round, so that a slow drift of the machine cancels out. */
export function ratio(own: number[], peer: number[]): number {
  return median(own.map((value, round) => value / (peer[round] ?? Number.NaN)));
}

function format(value: number, digits: number): string {
  return value.toLocaleString("en", { minimumFractionDigits: digits, maximumFractionDigits: digits });
}

/** The best peer is the one with the lowest median. */
function cells({ about, results }: Row, figure: Figure): Record<string, string> {
  const values = (gateway: Gateway) => results.get(gateway)?.map(({ figures }) => figures[figure] ?? Number.NaN) ?? [];
  const gateways = [...results.keys()];
  const [best] = gateways.filter((name) => name !== "DGate").sort((a, b) => median(values(a)) - median(values(b)));
  const judged = [...results.values()].flat().filter(({ noisy }) => noisy !== undefined);
  return {
    Scenario: about,
    ...Object.fromEntries(gateways.map((name) => [name, format(median(values(name)), FIGURES[figure].digits)])),
    ...(best && { "Best peer": best, Ratio: format(ratio(values("DGate"), values(best)), 2) }),
    ...(judged.length > 0 && { "Noisy runs": String(judged.filter(({ noisy }) => noisy).length) }),
  };
}

/** One table for each figure that was measured, without the empty columns. */
export function tables(rows: Row[]): string {
  const columns = ["Scenario", "DGate", "nginx", "HAProxy", "njs", "Lua", "Best peer", "Ratio", "Noisy runs"];
  const texts = (Object.keys(FIGURES) as Figure[]).flatMap((figure) => {
    const measured = rows.filter(({ results }) => results.get("DGate")?.[0]?.figures[figure] !== undefined);
    const body = measured.map((row) => cells(row, figure));
    const head = columns.filter((column) => body.some((row) => column in row));
    const lines = [head, head.map(() => "---"), ...body.map((row) => head.map((column) => row[column] ?? ""))];
    const table = lines.map((line) => `| ${line.join(" | ")} |\n`).join("");
    return body.length > 0 ? [`${FIGURES[figure].title}:\n\n${table}`] : [];
  });
  return texts.join("\n");
}

/** The line of progress for one run. */
export function summary({ figures, noisy }: Result): string {
  const parts = Object.entries(figures).map(([name, n]) => `${name} ${format(n, FIGURES[name as Figure].digits)}`);
  return parts.join(", ") + (noisy ? ", NOISY" : "");
}
