// Tables that compare a rollout's live and candidate versions: errors, latencies, and response differences from the
// `shadow` step.

import { type Child, h } from "../dom.ts";
import { count, milliseconds, percent } from "../format.ts";
import { href } from "../router.ts";
import { badge, empty, panel, table } from "../ui.ts";

interface RequestStats {
  requests: number;
  errors: number;
  client_errors?: number;
  latency_p99_ms: number | null;
  module_limits: number;
}

interface Version extends RequestStats {
  routes?: (RequestStats & { route: string; new: boolean })[];
}

export interface Versions {
  live: Version;
  candidate: Version;
}

export interface Shadow {
  routes: {
    route: string;
    compared: number;
    statuses: { live: number; candidate: number; count: number }[];
    headers: { name: string; count: number }[];
    paths: { path: string; count: number }[];
    other_bodies: number;
  }[];
}

const numbers = (...titles: string[]) => titles.map((title) => ({ title, number: true as const }));

function cells({ requests, errors, client_errors, latency_p99_ms, module_limits }: RequestStats): Child[] {
  const failed = h("span", { class: errors > 0 && "bad" }, percent(errors / requests));
  return [
    count(requests),
    count(errors),
    failed,
    count(client_errors),
    milliseconds(latency_p99_ms),
    count(module_limits),
  ];
}

export function versions(title: string, namespace: string, { live, candidate }: Versions): HTMLElement {
  const both = (name: Child, old: RequestStats | undefined, changed: RequestStats) => [
    ...(old ? [[name, badge("live"), ...cells(old)]] : []),
    [!old && name, badge("candidate", "info"), ...cells(changed)],
  ];
  const routes = (candidate.routes ?? []).flatMap((entry, at) => {
    const name = h("a", { href: href(["logs"], { namespace, route: entry.route }) }, entry.route);
    return both(name, entry.new ? undefined : live.routes?.[at], entry);
  });
  const columns = ["Route", "Version", ...numbers("Requests", "Errors", "Error rate", "4xx", "p99", "Module limits")];
  const rows = [...both(h("strong", {}, "All routes"), live, candidate), ...routes];
  return panel(title, h("div", { class: "groups" }, table("Statistics", columns, rows)));
}

export function shadow({ routes }: Shadow): HTMLElement {
  const rows = routes.flatMap(({ route, compared, statuses, headers, paths, other_bodies }) => {
    const found: [Child, number][] = [
      ...statuses.map((entry): [Child, number] => [`status ${entry.live} became ${entry.candidate}`, entry.count]),
      ...headers.map((entry): [Child, number] => [["header ", h("code", {}, entry.name)], entry.count]),
      ...paths.map((entry): [Child, number] => [h("code", {}, entry.path), entry.count]),
    ];
    if (other_bodies) found.push(["body", other_bodies]);
    if (found.length === 0) found.push(["none", 0]);
    return found.slice(0, 20).map(([what, times], at) => [at === 0 && route, what, count(times), count(compared)]);
  });
  const title = "Differences in shadow responses";
  const columns = ["Route", "Difference", ...numbers("Responses", "Compared")];
  return panel(title, rows.length ? table(title, columns, rows.slice(0, 200)) : empty("No responses compared yet"));
}
