// Charts what a consumer has used of each monthly and daily quota.

import { ApiError, fetchAllPages, isAbort, poll } from "../api.ts";
import { h, patchChildren, setChildren, svg } from "../dom.ts";
import { formatCost, formatCount, now } from "../format.ts";
import { errorNotice, panel } from "../ui.ts";

/** Usage of one quota in one period. `budget` is where the quota is configured, and `count` is its unit. */
interface Usage {
  budget: string;
  source: string;
  count: string;
  period: string;
  used: number;
  limit: number;
}

const TITLE = "Usage";
const MONTHS = 12;
const DAYS = 14;
const HEIGHT = 100;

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
  if (row.count === "cost") return `${row.period}: cost of ${formatCost(row.used)} of ${formatCost(row.limit)}`;
  return `${row.period}: ${formatCount(row.used)} of ${formatCount(row.limit)} ${row.count}`;
}

/** Draws one quota. The usage of each period is a bar in front of its limit. */
function renderChart(periods: string[], rows: Usage[]): HTMLElement {
  const highest = Math.max(...rows.flatMap((row) => [row.used, row.limit]));
  const bar = (row: Usage, value: number, kind: string) => {
    const height = Math.max((value / highest) * HEIGHT, 1);
    const x = periods.indexOf(row.period) + 0.1;
    return svg("rect", { class: kind, x, y: HEIGHT - height, width: 0.8, height }, svg("title", {}, describe(row)));
  };
  const bars = rows.map((row) => [
    bar(row, row.limit, "limit"),
    bar(row, row.used, row.used > row.limit ? "over" : "used"),
  ]);
  const size = { viewBox: `0 0 ${periods.length} ${HEIGHT}`, preserveAspectRatio: "none", height: HEIGHT };
  const latest = rows.at(-1);
  return h(
    "figure",
    { class: "usage" },
    latest && h("figcaption", {}, h("strong", {}, latest.budget), ` ${describe(latest)}`),
    svg("svg", { ...size, role: "img", "aria-label": rows.map(describe).join(", ") }, bars),
    h("div", { class: "muted" }, h("span", {}, periods[0]), h("span", {}, periods.at(-1))),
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
