// Groups the logged requests by the value of a field, as `dgate logs --top` does.

import { type Child, h } from "../dom.ts";
import { formatCount, formatMillis, formatPercent, formatTimeOfDay, plural } from "../format.ts";
import { emptyMessage, table, withInlineCode } from "../ui.ts";
import type { LogLine } from "./lines.ts";

const MAX_GROUPS = 100;
const NUMERIC_COLUMNS = ["Requests", "Share", "4xx", "5xx", "Slowest"].map((title) => ({
  title,
  number: true as const,
}));

function fieldValue(request: LogLine, field: string): string | undefined {
  if (!Object.hasOwn(request, field)) return undefined;
  const value = String(request[field]);
  // The gateway's filter also ignores the port, a final dot and the case.
  return field === "host" ? value.replace(/\.?(:\d*)?$/, "").toLowerCase() : value;
}

/** Renders the largest groups. `requests` are ordered newest first, and `linkTo` returns the URL of a group's lines. */
export function renderRanking(requests: LogLine[], field: string, linkTo: (value: string) => string): Child {
  const oldest = requests.at(-1);
  if (!oldest) return emptyMessage("No request matches", "The gateway keeps only its newest lines.");
  const groups = [...Map.groupBy(requests, (request) => fieldValue(request, field))];
  if (groups.every(([value]) => value === undefined))
    return emptyMessage("No request has this field", withInlineCode("A module adds fields with `ctx.log`."));
  groups.sort(([, a], [, b]) => b.length - a.length);
  const rows = groups.slice(0, MAX_GROUPS).map(([value, group]) => {
    const serverErrors = group.filter(({ status = 0 }) => status >= 500).length;
    return [
      value === undefined ? h("span", { class: "muted" }, "(none)") : h("a", { href: linkTo(value) }, value || '""'),
      formatCount(group.length),
      formatPercent(group.length / requests.length),
      formatCount(group.filter(({ status = 0 }) => status >= 400 && status < 500).length),
      h("span", { class: serverErrors > 0 && "bad" }, formatCount(serverErrors)),
      formatMillis(Math.max(...group.map(({ latency_ms = 0 }) => latency_ms))),
    ];
  });
  const summary = [
    `Counted ${plural(requests.length, "logged request")} since ${formatTimeOfDay(oldest.time)}.`,
    groups.length > MAX_GROUPS && ` These are the largest of ${formatCount(groups.length)} groups.`,
  ];
  return [table(`Requests by ${field}`, [field, ...NUMERIC_COLUMNS], rows), h("p", { class: "body muted" }, summary)];
}
