// The panel with a route's traffic statistics and its latest requests.

import { get, type Page } from "../api.ts";
import { type Child, h } from "../dom.ts";
import { formatCount, formatMillis, formatPercent } from "../format.ts";
import { type LogLine, logRow, logTable } from "../logs/lines.ts";
import { searchResources } from "../resources/search.ts";
import { emptyMessage, statTile } from "../ui.ts";
import { livePanel } from "./live.ts";

const LATEST_REQUESTS = 5;
/** The search for a route's key also finds routes whose names or paths contain that key. */
const SEARCHED_ROUTES = 100;

export function trafficPanel(key: string, signal: AbortSignal): HTMLElement {
  const [namespace, route] = key.split("/");
  const title = ["Traffic ", h("span", { class: "muted" }, "in the last 5 minutes")];
  return livePanel(title, signal, async (): Promise<Child> => {
    const [found, log] = await Promise.all([
      searchResources({ kind: "route", namespace, q: key }, SEARCHED_ROUTES, signal),
      get<Page<LogLine>>("logs", { namespace, route, since: "5m", limit: 100 }, signal),
    ]);
    const stats = found.items[0]?.state.traffic[key];
    if (!stats?.requests) return emptyMessage("No requests");
    const latest = log.items.filter(({ kind }) => kind === "access").slice(0, LATEST_REQUESTS);
    const rows = latest.map((line) => logRow(line, true));
    return [
      h(
        "dl",
        { class: "tiles" },
        statTile("Requests", formatCount(stats.requests)),
        statTile("Error rate", formatPercent(stats.error_rate), stats.errors > 0),
        statTile("4xx responses", formatCount(stats.client_errors)),
        statTile("Latency p50", formatMillis(stats.latency_p50_ms)),
        statTile("Latency p95", formatMillis(stats.latency_p95_ms)),
        statTile("Latency p99", formatMillis(stats.latency_p99_ms)),
      ),
      rows.length > 0 && logTable("Latest requests", h("tbody", {}, rows)),
    ];
  });
}
