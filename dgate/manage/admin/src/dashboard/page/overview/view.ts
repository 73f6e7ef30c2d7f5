// The Overview view, which shows the gateway's health and recent traffic. All statistics are computed by the gateway.

import { get, mayWrite, poll, session, updateSession } from "../api.ts";
import { type Child, h, patchChildren, setChildren } from "../dom.ts";
import { formatCount, formatMillis, formatPercent, formatRate } from "../format.ts";
import { href, type View } from "../router.ts";
import { quotaPanel } from "../state/quotas.ts";
import { button, emptyMessage, heading, panel, statTile, table, withInlineCode } from "../ui.ts";
import {
  alertPanels,
  gatewayPanel,
  qualifiedLink,
  renderHealth,
  type Status,
  type TruncatedList,
  utilizationPanels,
} from "./status.ts";
import { type TokenStats, tokens } from "./tokens.ts";
import { type Point, type RequestStats, trafficCharts } from "./traffic.ts";
import { welcome } from "./welcome.ts";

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

function renderTotals({ total }: Traffic): Child {
  const upstream = total.upstream_errors;
  return [
    statTile("Requests/s", formatRate(total.requests_per_second)),
    statTile("Error rate", formatPercent(total.error_rate), total.errors > 0),
    upstream !== undefined && statTile("Upstream errors", formatCount(upstream), upstream > 0),
    statTile("Latency p50", formatMillis(total.latency_p50_ms)),
    statTile("Latency p95", formatMillis(total.latency_p95_ms)),
    statTile("Latency p99", formatMillis(total.latency_p99_ms)),
  ];
}

function routeTable(title: string, items: Route[], emptyText: string, status?: string): HTMLElement {
  const numbers = ["Req/s", "Errors", "Rate", "p99"].map((title) => ({ title, number: true as const }));
  const rows = items.map(({ namespace, route, figures }) => [
    [
      qualifiedLink(href(["logs"], { namespace, route, status }), namespace, route),
      status && figures.main_cause && h("div", { class: "muted" }, withInlineCode(figures.main_cause)),
    ],
    formatRate(figures.requests_per_second),
    formatCount(figures.errors),
    h("span", { class: figures.errors ? "bad" : "muted" }, formatPercent(figures.error_rate)),
    formatMillis(figures.latency_p99_ms),
  ]);
  return rows.length ? table(title, ["Route", ...numbers], rows) : emptyMessage(emptyText);
}

/** The number of failing routes that are shown until the user asks for all. */
const FIRST_FAILING_ROUTES = 10;

function failingPanel({ items, omitted }: TruncatedList<Route>, isExpanded: boolean, expand: () => void): HTMLElement {
  const shown = isExpanded ? items : items.slice(0, FIRST_FAILING_ROUTES);
  const hiddenCount = items.length - shown.length + omitted;
  const more =
    shown.length < items.length
      ? button(`Show ${formatCount(hiddenCount)} more`, expand)
      : h("a", { href: href(["logs"], { status: "failed" }) }, `and ${formatCount(hiddenCount)} more in the log`);
  const title = "Failing routes";
  return panel(
    title,
    routeTable(title, shown, "No route has failed", "failed"),
    hiddenCount > 0 && h("div", { class: "body" }, more),
  );
}

export async function show({ root, signal }: View): Promise<void> {
  const plots = trafficCharts(signal);
  const healthSection = h("section", { class: "panel body stack live", "aria-label": "Health" });
  const numbers = h("dl", { class: "panel tiles" });
  const alerts = h("div", { class: "panels" });
  const lists = h("div", { class: "columns" });
  const welcomeSection = h("div", { class: "stack" });
  const gatewaySection = h("div");
  const chartGrid = h(
    "div",
    { class: "charts" },
    plots.map(({ element }) => element),
  );
  const usage = h("div", { class: "panels" });
  const period = h("span", { class: "muted" });
  const add = h("a", { class: "button", href: href(["resources", "application"]) }, "Add an application");
  // Stop re-rendering the welcome form once it is used, to preserve the input and the API key that is shown only once.
  let isWelcomeInUse = false;
  welcomeSection.addEventListener("input", () => (isWelcomeInUse = true));
  let renderedWelcomeKey = "";
  let showsAllFailing = false;
  function renderLists(traffic: Traffic): void {
    const expand = () => {
      showsAllFailing = true;
      renderLists(traffic);
    };
    patchChildren(
      lists,
      panel("Busiest routes", routeTable("Busiest routes", traffic.busiest.items, "No route has had a request")),
      failingPanel(traffic.failing, showsAllFailing, expand),
    );
  }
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
    if (welcomeKey !== renderedWelcomeKey && !isWelcomeInUse) {
      setChildren(welcomeSection, isEmpty && (await welcome(status, signal)));
      renderedWelcomeKey = welcomeKey;
    }
    patchChildren(period, "Statistics for the last 5 minutes", status.cluster && ` on node ${status.cluster.node}`);
    patchChildren(healthSection, renderHealth(status));
    patchChildren(numbers, renderTotals(traffic));
    if (isIdle) setChildren(lists);
    else renderLists(traffic);
    patchChildren(alerts, alertPanels(status));
    patchChildren(usage, utilizationPanels(status), traffic.tokens && tokens(traffic.tokens));
    patchChildren(gatewaySection, gatewayPanel(status));
    for (const plot of plots) plot.draw(traffic.history, traffic.step_seconds);
  });
  const quotas = quotaPanel(signal);
  root.append(
    heading("Overview", period, add),
    healthSection,
    welcomeSection,
    numbers,
    chartGrid,
    alerts,
    lists,
    quotas,
    usage,
    gatewaySection,
  );
}
