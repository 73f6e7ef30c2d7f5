// The table of services, with the endpoints, health, traffic, errors and latency of each.

import { type Child, h } from "../dom.ts";
import { formatPercent, formatRate, plural } from "../format.ts";
import { href } from "../router.ts";
import { serviceBadge } from "../state/endpoints.ts";
import { type Column, table } from "../ui.ts";
import { detail, latencyCell, muted, nameCell, namespaceAndTags, shortList } from "./cells.ts";
import type { SearchHit } from "./search.ts";

const COLUMNS: Column[] = [
  "Service",
  "Endpoints",
  "Health",
  { title: "Traffic (5 min)", number: true },
  { title: "Errors", number: true },
  { title: "Latency", number: true },
];

function trafficCells({ key, namespace, name, state }: SearchHit): Child[] {
  const stats = state.service_traffic[key];
  if (!stats?.requests) return [muted("No requests"), muted("–"), muted("–")];
  const logs = (status?: string) => href(["logs"], { namespace, service: name, status });
  const errors = h("a", { class: "bad", href: logs("failed") }, formatPercent(stats.error_rate));
  return [
    [h("a", { href: logs() }, plural(stats.requests, "request")), detail(`${formatRate(stats.requests_per_second)}/s`)],
    stats.errors > 0 ? [errors, detail(plural(stats.errors, "error"))] : muted("0%"),
    latencyCell(stats),
  ];
}

function row(item: SearchHit): Child[] {
  const service = item.state.services[item.key];
  return [
    [nameCell(item), namespaceAndTags(item)],
    service && h("code", {}, shortList(service.urls)),
    service && serviceBadge(service),
    ...trafficCells(item),
  ];
}

export function serviceTable(items: SearchHit[]): HTMLElement {
  return h("div", { class: "cards services" }, table("Services", COLUMNS, items.map(row)));
}
