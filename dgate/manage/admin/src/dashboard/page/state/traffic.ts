// The panel with a route's traffic statistics and its latest requests.

import { get, type Page } from "../api.ts";
import { type Child, h } from "../dom.ts";
import { count, milliseconds, percent } from "../format.ts";
import { type Line, lines, row } from "../logs/lines.ts";
import { find } from "../resources/search.ts";
import { empty, tile } from "../ui.ts";
import { livePanel } from "./live.ts";

const LATEST_REQUESTS = 5;
/** The search for a route's key also finds routes whose names or paths contain that key. */
const SEARCHED_ROUTES = 100;

export function trafficPanel(key: string, signal: AbortSignal): HTMLElement {
  const [namespace, route] = key.split("/");
  const title = ["Traffic ", h("span", { class: "muted" }, "in the last 5 minutes")];
  return livePanel(title, signal, async (): Promise<Child> => {
    const [found, log] = await Promise.all([
      find({ kind: "route", namespace, q: key }, SEARCHED_ROUTES, signal),
      get<Page<Line>>("logs", { namespace, route, since: "5m", limit: 100 }, signal),
    ]);
    const stats = found.items[0]?.state.traffic[key];
    if (!stats?.requests) return empty("No requests");
    const latest = log.items.filter(({ kind }) => kind === "access").slice(0, LATEST_REQUESTS);
    const rows = latest.map((line) => row(line, true));
    return [
      h(
        "dl",
        { class: "tiles" },
        tile("Requests", count(stats.requests)),
        tile("Error rate", percent(stats.error_rate), stats.errors > 0),
        tile("4xx responses", count(stats.client_errors)),
        tile("Latency p50", milliseconds(stats.latency_p50_ms)),
        tile("Latency p95", milliseconds(stats.latency_p95_ms)),
        tile("Latency p99", milliseconds(stats.latency_p99_ms)),
      ),
      rows.length > 0 && lines("Latest requests", h("tbody", {}, rows)),
    ];
  });
}
