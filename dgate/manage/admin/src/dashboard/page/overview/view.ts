// The Overview view, which shows the gateway's health and recent traffic. All statistics are computed by the gateway.

import { get, mayWrite, poll, session, updateSession } from "../api.ts";
import { type Child, fill, h, update } from "../dom.ts";
import { count, milliseconds, percent, rate } from "../format.ts";
import { href, type View } from "../router.ts";
import { quotaPanel } from "../state/quotas.ts";
import { empty, heading, panel, table, tile } from "../ui.ts";
import { chart, type Series } from "./chart.ts";
import { alertPanels, gateway, health, load, qualifiedLink, type Status, type TruncatedList } from "./status.ts";
import { type TokenStats, tokens } from "./tokens.ts";
import { welcome } from "./welcome.ts";

type Latencies = Record<`latency_p${50 | 95 | 99}_ms`, number | null>;

interface RequestStats extends Latencies {
  requests: number;
  requests_per_second: number;
  errors: number;
  error_rate: number | null;
}

interface Point extends Latencies {
  time: string;
  per_second: Record<`${1 | 2 | 3 | 4 | 5}xx` | "errors" | "upstream_errors", number>;
}

interface Route {
  namespace: string;
  route: string;
  figures: RequestStats;
}

interface Traffic {
  total: RequestStats & { upstream_errors?: number };
  step_seconds: number;
  history: Point[];
  busiest: TruncatedList<Route>;
  failing: TruncatedList<Route>;
  tokens?: TruncatedList<TokenStats>;
}

/**
 * Links to the logs for a point's interval. The range is padded, because requests are counted and logged at slightly
 * different times.
 */
function logsHref(point: Point, step: number, filter: { status?: string } = {}): string {
  const end = Date.parse(point.time);
  const [from, to] = [end - step * 1000 - 1000, end + 1000].map((time) => new Date(time).toISOString());
  return href(["logs"], { ...filter, from, to });
}

function charts(signal: AbortSignal) {
  const status = (name: `${2 | 3 | 4 | 5}xx`, tone: string): Series<Point> => ({
    name,
    tone,
    // A 101 is a success, like a 200.
    value: ({ per_second }) => per_second[name] + (name === "2xx" ? per_second["1xx"] : 0),
    href: href(["logs"], { status: name }),
  });
  const latency = (rank: 50 | 95 | 99, tone: string): Series<Point> => ({
    name: `p${rank}`,
    tone,
    value: (point) => point[`latency_p${rank}_ms`],
  });
  const failed = (point: Point, step: number) =>
    logsHref(point, step, point.per_second["5xx"] ? { status: "5xx" } : {});
  const attempts: Series<Point> = {
    name: "Failed attempts",
    tone: "red",
    value: (point) => point.per_second.upstream_errors,
  };
  const statuses = [status("5xx", "red"), status("4xx", "amber"), status("3xx", "grey"), status("2xx", "pale")];
  const latencies = [latency(50, "blue"), latency(95, "purple"), latency(99, "grey")];
  return [
    chart({ title: "Requests per second", kind: "bars", series: statuses, format: rate, details: failed }, signal),
    chart({ title: "Latency", kind: "lines", series: latencies, format: milliseconds, details: logsHref }, signal),
    chart(
      { title: "Upstream errors per second", kind: "bars", series: [attempts], format: rate, details: failed },
      signal,
    ),
  ];
}

function tiles({ total }: Traffic): Child {
  const upstream = total.upstream_errors;
  return [
    tile("Requests/s", rate(total.requests_per_second)),
    tile("Error rate", percent(total.error_rate), total.errors > 0),
    upstream !== undefined && tile("Upstream errors", count(upstream), upstream > 0),
    tile("Latency p50", milliseconds(total.latency_p50_ms)),
    tile("Latency p95", milliseconds(total.latency_p95_ms)),
    tile("Latency p99", milliseconds(total.latency_p99_ms)),
  ];
}

function routes(title: string, { items }: TruncatedList<Route>, none: string, status?: string): HTMLElement {
  const numbers = ["Req/s", "Errors", "Rate", "p99"].map((title) => ({ title, number: true as const }));
  const rows = items.map(({ namespace, route, figures }) => [
    qualifiedLink(href(["logs"], { namespace, route, status }), namespace, route),
    rate(figures.requests_per_second),
    count(figures.errors),
    h("span", { class: figures.errors ? "bad" : "muted" }, percent(figures.error_rate)),
    milliseconds(figures.latency_p99_ms),
  ]);
  return panel(title, rows.length ? table(title, ["Route", ...numbers], rows) : empty(none));
}

export async function show({ root, signal }: View): Promise<void> {
  const plots = charts(signal);
  const state = h("section", { class: "panel body stack live", "aria-label": "Health" });
  const numbers = h("dl", { class: "panel tiles" });
  const alerts = h("div", { class: "panels" });
  const lists = h("div", { class: "columns" });
  const start = h("div", { class: "stack" });
  const about = h("div");
  const chartGrid = h(
    "div",
    { class: "charts" },
    plots.map(({ element }) => element),
  );
  const usage = h("div", { class: "panels" });
  const period = h("span", { class: "muted" });
  const add = h("a", { class: "button", href: href(["resources", "application"]) }, "Add an application");
  // Stop re-rendering the welcome form once it is used, to preserve the input and the API key that is shown only once.
  let isStartInUse = false;
  start.addEventListener("input", () => (isStartInUse = true));
  let renderedWelcomeKey = "";
  await poll(signal, 2500, async () => {
    const [status, traffic] = await Promise.all([
      get<Status>("status", {}, signal),
      get<Traffic>("stats/figures", {}, signal),
    ]);
    updateSession(status);
    const isEmpty = status.resources.routes === 0;
    // A Rust application can serve routes defined in code, even if none is configured.
    const isIdle = isEmpty && traffic.total.requests === 0;
    numbers.hidden = period.hidden = isIdle;
    // Older nodes return no history to users who are restricted to namespaces.
    chartGrid.hidden = isIdle || (!!session.namespaces && traffic.history.length === 0);
    add.hidden = isEmpty || !mayWrite("route");
    const welcomeKey = isEmpty ? `${session.role} ${session.canWrite}` : "";
    if (welcomeKey !== renderedWelcomeKey && !isStartInUse) {
      fill(start, isEmpty && (await welcome(status, signal)));
      renderedWelcomeKey = welcomeKey;
    }
    update(period, "Statistics for the last 5 minutes", status.cluster && ` on node ${status.cluster.node}`);
    update(state, health(status));
    update(numbers, tiles(traffic));
    update(
      lists,
      !isIdle && routes("Busiest routes", traffic.busiest, "No route has had a request"),
      !isIdle && routes("Failing routes", traffic.failing, "No route has failed", "5xx"),
    );
    update(alerts, alertPanels(status));
    update(usage, load(status), traffic.tokens && tokens(traffic.tokens));
    update(about, gateway(status));
    for (const plot of plots) plot.draw(traffic.history, traffic.step_seconds);
  });
  const quotas = quotaPanel(signal);
  root.append(heading("Overview", period, add), state, start, numbers, chartGrid, alerts, lists, quotas, usage, about);
}
