// Tables that compare a rollout's live and candidate versions: errors, latencies, and response differences from the
// `shadow` step.
//
// The candidate is the new configuration. In the `shadow` step it receives copies of requests, and its responses are
// only compared.

import { type Child, h } from "../dom.ts";
import { formatCount, formatMillis, formatPercent } from "../format.ts";
import { href } from "../router.ts";
import { badge, emptyMessage, panel, type Tone, table, withInlineCode } from "../ui.ts";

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
  candidate: Version & { resources?: Evidence[] };
}

interface Uses {
  uses: number;
  errors: number;
}

interface Evidence {
  kind: string;
  name: string;
  url: string | null;
  state: "succeeded" | "degraded" | "failing" | "not_tried" | "unused";
  /** The hook, endpoint or route with the errors. */
  failing_part?: string | null;
  live: Uses;
  candidate: Uses;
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

const numericColumns = (...titles: string[]) => titles.map((title) => ({ title, number: true as const }));

function statsCells({ requests, errors, client_errors, latency_p99_ms, module_limits }: RequestStats): Child[] {
  const failed = h("span", { class: errors > 0 && "bad" }, formatPercent(errors / requests));
  return [
    formatCount(requests),
    formatCount(errors),
    failed,
    formatCount(client_errors),
    formatMillis(latency_p99_ms),
    formatCount(module_limits),
  ];
}

export function comparisonPanel(title: string, namespace: string, { live, candidate }: Versions): HTMLElement {
  const versionRows = (name: Child, old: RequestStats | undefined, changed: RequestStats) => [
    ...(old ? [[name, badge("live"), ...statsCells(old)]] : []),
    [!old && name, badge("candidate", "info"), ...statsCells(changed)],
  ];
  const routes = (candidate.routes ?? []).flatMap((entry, at) => {
    const name = h("a", { href: href(["logs"], { namespace, route: entry.route }) }, entry.route);
    return versionRows(name, entry.new ? undefined : live.routes?.[at], entry);
  });
  const columns = [
    "Route",
    "Version",
    ...numericColumns("Requests", "Errors", "Error rate", "4xx", "p99", "Module limits"),
  ];
  const rows = [...versionRows(h("strong", {}, "All routes"), live, candidate), ...routes];
  return panel(title, h("div", { class: "groups" }, table("Statistics", columns, rows)));
}

const EVIDENCE_TONES: Partial<Record<Evidence["state"], Tone>> = {
  succeeded: "good",
  degraded: "bad",
  failing: "bad",
  not_tried: "warn",
};

function describeEvidence(state: Evidence["state"], candidate: Uses, isActive: boolean): string {
  if (state !== "not_tried") return state;
  if (candidate.uses > 0) return "no success";
  return isActive ? "not tried yet" : "not tried";
}

const describeErrors = ({ errors, uses }: Uses) => `${formatCount(errors)} of ${formatCount(uses)}`;

/** Shows what requests have shown about each changed resource, in all steps so far. */
export function evidencePanel({ candidate: { resources = [] } }: Versions, isActive: boolean): Child {
  if (resources.length === 0) return;
  const rows = resources.map(({ kind, name, url, state, failing_part, live, candidate }) => [
    url ? `endpoint ${url} of ${name}` : `${kind} ${name}`,
    [
      badge(describeEvidence(state, candidate, isActive), EVIDENCE_TONES[state]),
      failing_part && h("div", { class: "muted" }, withInlineCode(failing_part)),
    ],
    h("span", { class: candidate.errors > 0 && "bad" }, describeErrors(candidate)),
    describeErrors(live),
  ]);
  const title = "Changed resources";
  const counts = numericColumns("Candidate errors", "Live errors");
  return panel(title, table(title, ["Resource", "Evidence", ...counts], rows));
}

export function shadowPanel({ routes }: Shadow): HTMLElement {
  const rows = routes.flatMap(({ route, compared, statuses, headers, paths, other_bodies }) => {
    const differences: [Child, number][] = [
      ...statuses.map((entry): [Child, number] => [`status ${entry.live} became ${entry.candidate}`, entry.count]),
      ...headers.map((entry): [Child, number] => [["header ", h("code", {}, entry.name)], entry.count]),
      ...paths.map((entry): [Child, number] => [h("code", {}, entry.path), entry.count]),
    ];
    if (other_bodies) differences.push(["body", other_bodies]);
    if (differences.length === 0) differences.push(["none", 0]);
    return differences
      .slice(0, 20)
      .map(([description, occurrences], at) => [
        at === 0 && route,
        description,
        formatCount(occurrences),
        formatCount(compared),
      ]);
  });
  const title = "Differences in shadow responses";
  const columns = ["Route", "Difference", ...numericColumns("Responses", "Compared")];
  return panel(
    title,
    rows.length ? table(title, columns, rows.slice(0, 200)) : emptyMessage("No responses compared yet"),
  );
}
