// Renders log lines as table rows.

import { get, type Page, type Query } from "../api.ts";
import { type Child, h } from "../dom.ts";
import { formatMillis, formatTimeOfDay } from "../format.ts";
import { href } from "../router.ts";
import { traceLink } from "../trace/link.ts";
import { badge, statusBadge } from "../ui.ts";

export interface LogLine {
  time: string;
  level: string;
  kind: "access" | "module" | "gateway";
  message?: string;
  exchange_id?: string;
  trace_id?: string;
  namespace?: string;
  route?: string;
  module?: string;
  status?: number;
  latency_ms?: number;
  [field: string]: string | number | boolean | null | undefined;
}

/** Fetches all matching lines in the gateway's buffer, newest first. */
export async function fetchAllLines(filters: Query, signal: AbortSignal): Promise<LogLine[]> {
  const lines: LogLine[] = [];
  let cursor: string | null = null;
  do {
    const page: Page<LogLine> = await get("logs", { ...filters, limit: 1000, cursor }, signal);
    lines.push(...page.items);
    cursor = page.next;
  } while (cursor);
  return lines;
}

/** Links to the request that had this ID at a time. Clients can choose the ID, so it is not unique. */
export const requestHref = (id: string, at: string) => href(["logs"], { request: id, at });

/** Renders a request's status, which counts as a failure if the response broke off after its headers. */
export function outcomeBadge({ status = 0, error_kind }: LogLine): HTMLElement {
  const hasFailed = status < 400 && error_kind && error_kind !== "client_closed";
  return hasFailed ? badge(status, "bad") : statusBadge(status);
}

/** Fields omitted from the message, because they have a column or appear in the request details. */
const OMITTED_FIELDS = /^(time|level|kind|message|exchange_id|trace_id|span_id|namespace|route|module)$/;
/** Error fields that duplicate the request's access log record. */
const DUPLICATE_FIELDS = /^(status|method|path|client|revision)$/;

const formatTimeWithMillis = (time: string) =>
  `${formatTimeOfDay(time)}.${String(new Date(time).getMilliseconds()).padStart(3, "0")}`;

function renderMessage(line: LogLine): Child {
  if (line.kind === "access") {
    const failure = line.error_kind && h("span", { class: "muted" }, ` ${line.error_kind}`);
    return [
      `${line.method ?? "–"} `,
      h("span", { class: "muted" }, `${line.host ?? ""}`),
      `${line.path ?? ""}`,
      failure,
    ];
  }
  const fields = Object.entries(line).filter(
    ([name]) => !OMITTED_FIELDS.test(name) && !(line.exchange_id && DUPLICATE_FIELDS.test(name)),
  );
  const rest = fields.map(([name, value]) => ` ${name}=${value}`).join("");
  return [line.message || "(no message)", h("span", { class: "muted" }, rest)];
}

/** Traces the next requests with this line's route, consumer and, if it failed, status. */
export function traceSimilar(line: LogLine, label?: string): Child {
  const { namespace, route, consumer, status = 0 } = line;
  const path = route ? undefined : line.path;
  return traceLink({ namespace, route, consumer, path, status: status >= 400 ? status : undefined }, label);
}

/** Renders one log line. With `linked`, the row links to its request's details. */
export function logRow(line: LogLine, linked: boolean): HTMLElement {
  const target = linked && line.exchange_id && requestHref(line.exchange_id, line.time);
  const tone = line.level === "error" ? "bad" : line.level === "warn" ? "warn" : undefined;
  const source = line.module ?? line.route;
  return h(
    "tr",
    {},
    h("td", { class: "muted" }, h("time", { datetime: line.time, title: line.time }, formatTimeWithMillis(line.time))),
    h("td", {}, line.kind === "access" && line.status ? outcomeBadge(line) : badge(line.level, tone)),
    h("td", { class: "muted" }, source && `${line.namespace}/${source}`),
    h("td", {}, target ? h("a", { href: target }, renderMessage(line)) : renderMessage(line)),
    h("td", { class: "number muted" }, line.kind === "access" && formatMillis(line.latency_ms)),
    h("td", { class: "number" }, linked && line.kind === "access" && traceSimilar(line)),
  );
}

export function logTable(label: string, body: HTMLElement): HTMLElement {
  const titles = ["Time", "Status", "Route or module", "Message", "Latency", h("span", { class: "unseen" }, "Action")];
  const head = titles.map((title) => h("th", { scope: "col", class: title === "Latency" && "number" }, title));
  return h("table", { class: "log", "aria-label": label }, h("thead", {}, h("tr", {}, head)), body);
}
