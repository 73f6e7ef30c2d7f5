// Charts what a consumer has used of each monthly and daily quota.

import { ApiError, fetchAllPages, isAbort, poll } from "../api.ts";
import { h, patchChildren, setChildren, svg } from "../dom.ts";
import { formatCost, formatCount, now } from "../format.ts";
import { gridStep } from "../overview/chart.ts";
import { errorNotice, panel } from "../ui.ts";

/** Usage of one quota in one period. `budget` is where the quota is configured, and `count` is its unit. */
interface Usage {
  budget: string;
  source: string;
  count: string;
  period: string;
  used: number;
  /** Null for an unlimited plan. */
  limit: number | null;
  plan?: string;
}

const TITLE = "Usage";
const MONTHS = 12;
const DAYS = 14;
const PLOT_HEIGHT = 110;
/** Includes the labels of the time axis. */
const HEIGHT = PLOT_HEIGHT + 20;
const AXIS_FORMAT = new Intl.NumberFormat("en-US", { notation: "compact", maximumSignificantDigits: 3 });

/** Returns the recent months and the recent days as two lists, oldest first. */
function recentPeriods(): string[][] {
  const today = new Date(now());
  const date = (month: number, day: number) => new Date(Date.UTC(today.getUTCFullYear(), month, day)).toISOString();
  const months = Array.from({ length: MONTHS }, (_, age) => date(today.getUTCMonth() - age, 1).slice(0, 7));
  const days = Array.from({ length: DAYS }, (_, age) =>
    date(today.getUTCMonth(), today.getUTCDate() - age).slice(0, 10),
  );
  return [months.reverse(), days.reverse()];
}

function describe(row: Usage): string {
  const format = row.count === "cost" ? formatCost : formatCount;
  const amounts = row.limit === null ? format(row.used) : `${format(row.used)} of ${format(row.limit)}`;
  const text = row.count === "cost" ? `cost of ${amounts}` : `${amounts} ${row.count}`;
  return row.plan ? `${row.period}: ${text} (${row.plan})` : `${row.period}: ${text}`;
}

/** A short label for the time axis: the name of a month, or the day of the month. */
function periodLabel(period: string): string {
  const isMonth = period.split("-").length === 2;
  return new Date(period).toLocaleString("en-US", {
    timeZone: "UTC",
    ...(isMonth ? { month: "short" } : { day: "numeric" }),
  });
}

/** Draws one quota. The usage of each period is a bar in front of its limit. */
function renderChart(periods: string[], rows: Usage[]): HTMLElement {
  const latest = rows.at(-1);
  const highest = Math.max(...rows.flatMap((row) => [row.used, row.limit ?? 0])) || 1;
  // Only costs have fractions.
  const interval = Math.max(gridStep(highest), latest?.count === "cost" ? 0 : 1);
  const lineCount = Math.ceil(highest / interval);
  const x = (index: number) => `${(100 * index) / periods.length}%`;
  const y = (value: number) => PLOT_HEIGHT * (1 - value / (lineCount * interval));
  const grid = Array.from({ length: lineCount + 1 }, (_, line) => {
    const at = Math.round(y(line * interval)) + 0.5;
    return [
      svg("line", { class: "grid", x2: "100%", y1: at, y2: at }),
      svg("text", { class: "value", x: -7, y: at + 4, "text-anchor": "end" }, AXIS_FORMAT.format(line * interval)),
    ];
  });
  const labels = periods.map((period, index) =>
    svg("text", { class: "period", x: x(index + 0.5), y: HEIGHT - 4, "text-anchor": "middle" }, periodLabel(period)),
  );
  const bar = (row: Usage, value: number, kind: string) => {
    const height = Math.max(PLOT_HEIGHT - y(value), 1);
    const place = { x: x(periods.indexOf(row.period) + 0.1), y: PLOT_HEIGHT - height, width: x(0.8), height };
    return svg("rect", { class: kind, ...place }, svg("title", {}, describe(row)));
  };
  const bars = rows.map((row) => {
    if (row.limit === null) return [bar(row, row.used, "used")];
    return [bar(row, row.limit, "limit"), bar(row, row.used, row.used > row.limit ? "over" : "used")];
  });
  const key = (kind: string, text: string) => h("span", {}, h("i", { class: kind }), text);
  return h(
    "figure",
    { class: "usage" },
    latest && h("figcaption", {}, h("strong", {}, latest.budget), ` ${describe(latest)}`),
    svg("svg", { height: HEIGHT, role: "img", "aria-label": rows.map(describe).join(", ") }, grid, labels, bars),
    h("div", { class: "legend" }, key("used", "Used"), key("limit", "Limit")),
  );
}

/** The panel is empty until the consumer has used a quota. */
export function usagePanel(signal: AbortSignal, filter: { namespace?: string; consumer?: string }): HTMLElement {
  const element = h("div", { class: "panels" });
  const pastUsageCache = new Map<string, Usage[]>();

  async function fetchUsage(period: string, isCurrent: boolean): Promise<Usage[]> {
    const rows = pastUsageCache.get(period) ?? (await fetchAllPages<Usage>("usage", { ...filter, period }, signal));
    if (!isCurrent) pastUsageCache.set(period, rows);
    return rows.filter((row) => row.source === "declared");
  }

  async function loadCharts(periods: string[]): Promise<HTMLElement[]> {
    const rows = (await Promise.all(periods.map((period) => fetchUsage(period, period === periods.at(-1))))).flat();
    const quotaOf = (row: Usage) => `${row.budget} ${row.count}`;
    const rowsOf = (quota: string) => rows.filter((row) => quotaOf(row) === quota);
    return [...new Set(rows.map(quotaOf))].map((quota) => renderChart(periods, rowsOf(quota)));
  }

  poll(signal, 5000, async () => {
    const all = (await Promise.all(recentPeriods().map(loadCharts))).flat();
    patchChildren(element, all.length > 0 && panel(TITLE, h("div", { class: "body stack" }, all)));
  }).catch((error) => {
    const isEarlierRelease = error instanceof ApiError && error.status === 404;
    if (!isAbort(error) && !isEarlierRelease) setChildren(element, panel(TITLE, errorNotice(error)));
  });
  return element;
}
