// Aggregates benchmark results and formats them as Markdown tables.

import { type Gateway, PEER_NAMES } from "./scenarios.ts";

const METRICS = {
  cpu: { title: "CPU per request, in µs", digits: 1 },
  user: { title: "User time per request, in µs", digits: 1 },
  operation: { title: "CPU per chunk or clone, in µs", digits: 1 },
  message: { title: "CPU per message, for its send and its delivery, in µs", digits: 1 },
  delivery: { title: "CPU per message and member, in µs", digits: 1 },
  instructions: { title: "Instructions per request", digits: 0 },
  latency: { title: "99th percentile of the latency of proxied requests, in ms", digits: 1 },
  startup: { title: "Startup time, in ms", digits: 0 },
  startupCpu: { title: "CPU for startup, in ms", digits: 0 },
  task: { title: "CPU per task, in the command and the gateway, in ms", digits: 0 },
  memory: { title: "Resident memory (PSS), in MiB", digits: 1 },
  private: { title: "Private memory (anonymous PSS), in MiB", digits: 1 },
  held: { title: "Memory per connection or download (RssAnon), in KiB", digits: 0 },
  member: { title: "Memory per member (RssAnon), in KiB", digits: 1 },
  change: { title: "CPU per change, in ms", digits: 2 },
};
type Metric = keyof typeof METRICS;

export interface Result {
  metrics: Partial<Record<Metric, number>>;
  /** Undefined if other processes cannot affect the measurement, or if it is too short for the check. */
  noisy?: boolean;
}

/** A scenario's results, with one entry per gateway and round. */
export interface Row {
  name: string;
  description: string;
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

export function percentile(values: number[], percent: number): number {
  return values.toSorted((a, b) => a - b)[Math.ceil((values.length * percent) / 100) - 1] ?? Number.NaN;
}

/** Returns the ratio of the medians, which are the values that the tables show. */
export function ratio(own: number[], peer: number[]): number {
  return median(own) / median(peer);
}

/** Whether the median of the per-round ratios is more than 10 % away, because the machine's speed has changed. */
export function roundsDisagree(own: number[], peer: number[]): boolean {
  const perRound = median(own.map((value, round) => value / (peer[round] ?? Number.NaN)));
  return Math.abs(perRound / ratio(own, peer) - 1) > 0.1;
}

export function format(value: number, digits: number): string {
  return value.toLocaleString("en", { minimumFractionDigits: digits, maximumFractionDigits: digits });
}

export function markdownTable(head: string[], body: string[][]): string {
  const lines = [head, head.map(() => "---"), ...body];
  return lines.map((line) => `| ${line.join(" | ")} |\n`).join("");
}

/** Returns a gateway's value for the metric in each round. */
export function series({ results }: Row, gateway: Gateway, metric: Metric): number[] {
  return results.get(gateway)?.map(({ metrics }) => metrics[metric] ?? Number.NaN) ?? [];
}

/** Formats a row's cells by column name. The best peer is the one with the lowest median. */
function cells(row: Row, metric: Metric): Record<string, string> {
  const { description, results } = row;
  const values = (gateway: Gateway) => series(row, gateway, metric);
  const formatMedian = (gateway: Gateway) => format(median(values(gateway)), METRICS[metric].digits);
  const doubt = (peer: Gateway) => (roundsDisagree(values("DGate"), values(peer)) ? "?" : "");
  const ratioTo = (peer: Gateway) => format(ratio(values("DGate"), values(peer)), 2) + doubt(peer);
  const peers = PEER_NAMES.filter((peer) => results.has(peer));
  const [best] = peers.toSorted((a, b) => median(values(a)) - median(values(b)));
  const noiseChecked = [...results.values()].flat().filter(({ noisy }) => noisy !== undefined);
  return {
    Scenario: description,
    DGate: formatMedian("DGate"),
    ...Object.fromEntries(peers.map((peer) => [peer, `${formatMedian(peer)} (${ratioTo(peer)})`])),
    ...(best && { "Best peer": best, Ratio: ratioTo(best) }),
    ...(noiseChecked.length > 0 && { "Noisy runs": String(noiseChecked.filter(({ noisy }) => noisy).length) }),
  };
}

/** Formats one table per measured metric, omitting empty columns. */
export function tables(rows: Row[]): string {
  const columns = ["Scenario", "DGate", ...PEER_NAMES, "Best peer", "Ratio", "Noisy runs"];
  const sections = (Object.keys(METRICS) as Metric[]).flatMap((metric) => {
    const measured = rows.filter(({ results }) => results.get("DGate")?.[0]?.metrics[metric] !== undefined);
    const body = measured.map((row) => cells(row, metric));
    const head = columns.filter((column) => body.some((row) => column in row));
    const lines = body.map((row) => head.map((column) => row[column] ?? ""));
    const legend = head.includes("Ratio") ? ", with DGate's ratio to each peer in parentheses" : "";
    return body.length > 0 ? [`${METRICS[metric].title}${legend}:\n\n${markdownTable(head, lines)}`] : [];
  });
  return sections.join("\n");
}

/** A line with the geometric mean of the ratios to workerd, and the worst one. It is empty for fewer than two functions. */
export function workerdSummary(rows: Row[]): string {
  const functions = rows.filter(({ results }) => results.get("workerd")?.[0]?.metrics.cpu !== undefined);
  if (functions.length < 2) return "";
  const ratios = functions.map((row) => ratio(series(row, "DGate", "cpu"), series(row, "workerd", "cpu")));
  const mean = ratios.reduce((product, value) => product * value) ** (1 / ratios.length);
  const worst = Math.max(...ratios);
  const worstFunction = `Worst: ${format(worst, 2)}, when ${functions[ratios.indexOf(worst)]?.description}`;
  return `\nCPU to workerd, as the geometric mean of ${ratios.length} functions: ${format(mean, 2)}\n${worstFunction}\n`;
}

/** Formats the progress message for one run. */
export function summary({ metrics, noisy }: Result): string {
  const parts = Object.entries(metrics).map(([name, n]) => `${name} ${format(n, METRICS[name as Metric].digits)}`);
  return parts.join(", ") + (noisy ? ", NOISY" : "");
}
