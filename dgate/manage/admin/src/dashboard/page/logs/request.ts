// The request details page, which shows one request's access log record, timings and other log lines.

import { type Child, h, setChildren, svg } from "../dom.ts";
import { formatMillis, plural, timeElement } from "../format.ts";
import { href, resourceHref, type View } from "../router.ts";
import { descriptionList, emptyMessage, heading, panel, table, withInlineCode } from "../ui.ts";
import { fetchAllLines, type LogLine, logRow, logTable, outcomeBadge, traceSimilar } from "./lines.ts";

/** The fields of an access record with their labels. */
const FIELD_LABELS = {
  Request: {
    time: "Time",
    scheme: "Scheme",
    host: "Host",
    client: "Client",
    consumer: "Consumer",
    protocol: "Protocol",
    user_agent: "User agent",
    referer: "Referer",
    request_bytes: "Body bytes",
    exchange_id: "Request id",
  },
  Routing: {
    namespace: "Namespace",
    route: "Route",
    operation: "Operation",
    service: "Service",
    endpoint: "Endpoint",
    attempt: "Attempts",
    revision: "Revision",
    rollout: "Rollout",
    trace_id: "Trace ID",
  },
  Response: {
    status: "Status",
    grpc_status: "gRPC status",
    responded_by: "Responded by",
    error_kind: "Error",
    error_detail: "Detail",
    cache: "Cache",
    latency_ms: "Latency",
    upstream_ms: "Last attempt",
    bytes: "Body bytes",
  },
};

/** The fields of an access record that the page shows outside its lists, or omits. */
const UNLISTED_FIELDS = /^(level|kind|message|method|path|cause|timing|span_id)$/;
const MAX_LINES = 500;

/** Renders a `Server-Timing` header as bars scaled to the longest entry. */
function timingPanel(header: string): HTMLElement {
  const entries = [...header.matchAll(/([\w-]+)(?:;desc="((?:[^"\\]|\\.)*)")?;dur=([\d.]+)/g)];
  const longest = Math.max(...entries.map((entry) => Number(entry[3]))) || 1;
  const rows = entries.map(([, name, description, duration]) => {
    const bar = svg("rect", { class: "bars blue", height: 8, width: `${(100 * Number(duration)) / longest}%` });
    return [
      name,
      description?.replace(/\\(.)/g, "$1"),
      formatMillis(Number(duration)),
      svg("svg", { width: "100%", height: 8, "aria-hidden": "true" }, bar),
    ];
  });
  return panel("Timing", table("Timing", ["Step", "Detail", { title: "Time", number: true }, "Share"], rows));
}

function detailPanels(line: LogLine): HTMLElement {
  const link = (target: string, text: Child) => h("a", { href: target }, text);
  const renderValue = (name: string, text: string): Child => {
    if (name === "route" || name === "service") return link(resourceHref(name, `${line.namespace}/${text}`), text);
    if ((name === "revision" && text !== "0") || name === "rollout") return link(href([`${name}s`, text]), text);
    if (["trace_id", "consumer", "host"].includes(name)) return link(href(["logs"], { [name]: text }), text);
    if (name === "time") return timeElement(text);
    if (name === "attempt") return Number(text) + 1;
    return name.endsWith("_ms") ? formatMillis(Number(text)) : text;
  };
  const parts = Object.entries(FIELD_LABELS).map(([title, labels]) => {
    const populated = Object.entries(labels).filter(([name]) => line[name] !== undefined);
    const list = descriptionList(populated.map(([name, label]) => [label, renderValue(name, String(line[name]))]));
    return populated.length > 0 && panel(title, h("div", { class: "body" }, list));
  });
  const isLabelled = (name: string) => Object.values(FIELD_LABELS).some((labels) => Object.hasOwn(labels, name));
  const others = Object.entries(line)
    .filter(([name]) => !isLabelled(name) && !UNLISTED_FIELDS.test(name))
    .map(
      ([name, value]) => [name, link(href(["logs"], { field: `${name}=${value}` }), String(value) || '""')] as const,
    );
  const otherPanel = others.length > 0 && panel("Other fields", h("div", { class: "body" }, descriptionList(others)));
  return h("div", { class: "panels parts" }, parts, otherPanel);
}

function explainHref({ method, scheme, host, path, client }: LogLine): string {
  const url = `${scheme}://${host ?? "localhost"}${path}`;
  // With `log.client: network`, the client is a CIDR range.
  return href(["explain"], { method, url, client_ip: String(client ?? "").split("/")[0] });
}

/** Pads a timestamp's fraction, so that timestamps compare as strings with their full precision. */
function sortable(time: string): string {
  const [seconds, fraction = ""] = time.replace("Z", "").split(".");
  return `${seconds}.${fraction.padEnd(9, "0")}`;
}

/**
 * Selects one request's lines among those with the same request ID, oldest first: the request that has a line at the
 * time `at`, or else the next to end, or else the latest.
 */
function selectRequest(lines: LogLine[], at: string | null): LogLine[] {
  // A line without a trace ID stays with the line before it.
  let trace = lines.find(({ trace_id }) => trace_id)?.trace_id;
  const traces = Map.groupBy(lines, (line) => {
    trace = line.trace_id ?? trace;
    return trace;
  });
  const requests = [...traces.values()].flatMap(splitAtAccessRecords);
  const end = (request: LogLine[]) => sortable(request.at(-1)?.time ?? "");
  requests.sort((a, b) => (end(a) < end(b) ? -1 : 1));
  const exact = requests.find((request) => request.some(({ time }) => time === at));
  return exact ?? requests.find((request) => at && end(request) >= sortable(at)) ?? requests.at(-1) ?? [];
}

/** Separates the requests of one trace. Each ends with its access record, and only the last gets later lines. */
function splitAtAccessRecords(lines: LogLine[]): LogLine[][] {
  const requests: LogLine[][] = [];
  let start = 0;
  for (const [index, { kind }] of lines.entries()) {
    if (kind !== "access") continue;
    requests.push(lines.slice(start, index + 1));
    start = index + 1;
  }
  const last = requests.pop() ?? [];
  return [...requests, [...last, ...lines.slice(start)]];
}

export async function showRequest(view: View, id: string): Promise<void> {
  view.title("Request");
  const all = await fetchAllLines({ exchange_id: id }, view.signal);
  // Workers hand over their lines in batches, so the gateway's order is not always that of the times.
  all
    .reverse()
    .sort((a, b) => Number(sortable(a.time) > sortable(b.time)) - Number(sortable(a.time) < sortable(b.time)));
  const lines = selectRequest(all, view.query.get("at"));
  const access = lines.find(({ kind }) => kind === "access");
  const request = access ?? lines.find(({ method, path }) => method && path);
  const explain = access?.scheme && access.path && explainHref(access);
  const otherCount = all.filter((line) => line.kind === "access" && line !== access).length;
  const others = h("a", { href: href(["logs"], { exchange_id: id }) }, plural(otherCount, "other request"));
  const title = request?.path ? `${request.method} ${request.path}` : "Request";
  const causes = lines.filter((line) => line.error && /warn|error/.test(line.level)).slice(0, 3);
  const rows = lines.slice(-MAX_LINES).map((line) => logRow(line, false));
  setChildren(
    view.root,
    heading(
      [request?.status && outcomeBadge(request), " ", title],
      request && traceSimilar(request, "Trace similar requests"),
      explain && h("a", { class: "button primary", href: explain }, "Explain this request"),
    ),
    otherCount > 0 && h("p", { class: "notice info" }, "This request ID is also used by ", others, "."),
    !!access?.cause && h("p", { class: "notice" }, h("strong", {}, "Cause: "), withInlineCode(String(access.cause))),
    causes.map(({ error }) => h("pre", { class: "notice bad cause" }, String(error))),
    access && detailPanels(access),
    !!access?.timing && timingPanel(String(access.timing)),
    panel(
      "Lines",
      rows.length
        ? logTable("Lines of the request", h("tbody", {}, rows))
        : emptyMessage("This request is not in the log", "Each node keeps only its own most recent log lines."),
    ),
  );
}
