// Shows the gateway's status in the overview: its problems, and the endpoints, circuits and certificates that cause
// them.

import type { SessionInfo } from "../api.ts";
import { type Child, h } from "../dom.ts";
import { formatCount, formatDuration, now, plural, timeElement } from "../format.ts";
import { href, listHref, resourceHref } from "../router.ts";
import { badge, type Column, descriptionList, panel, sentence, table, withInlineCode } from "../ui.ts";

export interface TruncatedList<T> {
  items: T[];
  omitted: number;
}

interface Endpoint {
  namespace: string;
  service: string;
  url: string | null;
  state: string;
  reason?: string;
}

interface Certificate {
  kind: string;
  namespace: string | null;
  name: string;
  state: string;
  not_after: string | null;
  error: string | null;
}

export interface Listener {
  role: string;
  address: string;
  tls: boolean;
  protocols: string[];
}

export const portOf = ({ address }: Listener) => address.split(":").at(-1);

export interface Status extends SessionInfo {
  health: "ok" | "warning" | "error";
  summary: string;
  problems: { severity: "warning" | "error"; subject: string; summary: string; detail: string | null; code?: string }[];
  notices: { code: string; summary: string; detail: string | null }[];
  revision: number;
  started_at: string;
  resources: { namespaces: number; routes: number; services: number; modules: number };
  listeners: Listener[];
  automatic_certificates: boolean;
  requests_in_flight?: number;
  in_flight?: TruncatedList<{ namespace: string; service: string; url: string | null; requests: number }>;
  module_memory?: TruncatedList<{ namespace: string; module: string; bytes: number }>;
  endpoints_down: TruncatedList<Endpoint>;
  open_circuits: TruncatedList<Endpoint>;
  certificates: TruncatedList<Certificate>;
  cluster: { node: number; role: string; leader: number | null; voters: number; reachable_voters: number } | null;
  backups?: { newest_at: string | null };
  rollouts: TruncatedList<{
    id: number;
    namespace: string;
    status: string;
    share: string;
    step: number;
    steps: number;
  }>;
}

/** Follow-up links by problem code or subject. */
const FOLLOW_UP_LINKS: Record<string, [text: string, target: string]> = {
  traffic: ["Show the failed requests", href(["logs"], { status: "failed" })],
  rollouts: ["Show the rollouts", href(["rollouts"])],
  plugins: ["Show the warnings", href(["logs"], { level: "warn" })],
  side_door: ["Show the routes", href(["routes"])],
};

/** Renders a problem's detail. The code `side_door` denotes authentication bypasses, one per line. */
function renderDetail(detail: string, code?: string): Child {
  if (code === "side_door") return detail.split("\n").map((bypass) => h("p", { class: "muted" }, sentence(bypass)));
  return detail.includes("\n")
    ? h("pre", { class: "code" }, detail)
    : h("span", { class: "muted" }, withInlineCode(detail));
}

export function renderHealth(status: Status): Child {
  const line = (tone: string, ...text: Child[]) => h("div", { class: "health" }, h("i", { class: tone }), text);
  const problems = status.problems.map(({ severity, subject, summary, detail, code }) => {
    const more = FOLLOW_UP_LINKS[code ?? subject] ?? FOLLOW_UP_LINKS[subject];
    return line(
      severity === "error" ? "red" : "amber",
      h("span", { class: "unseen" }, `${severity}: `),
      h("strong", {}, sentence(summary)),
      code && badge(h("code", {}, code)),
      detail && renderDetail(detail, code),
      more && h("a", { href: more[1] }, more[0]),
    );
  });
  return problems.length ? problems : line("good", h("strong", {}, status.summary));
}

/** Renders a link labelled `namespace/name`. */
export function qualifiedLink(target: string, namespace: string, name: string): HTMLElement {
  return h("a", { href: target, class: "name" }, h("span", { class: "muted" }, `${namespace}/`), name);
}

const resourceLink = (kind: string, namespace: string, name: string) =>
  qualifiedLink(resourceHref(kind, `${namespace}/${name}`), namespace, name);

function listPanel<T>(title: string, list: TruncatedList<T>, columns: Column[], row: (item: T) => Child[]): Child {
  const more = list.omitted > 0 && h("p", { class: "body muted" }, `and ${formatCount(list.omitted)} more`);
  return list.items.length > 0 && panel(title, table(title, columns, list.items.map(row)), more);
}

/** Renders a panel for each non-empty list of alerts, rollouts and notices. */
export function alertPanels(status: Status): Child {
  const endpoint = ({ namespace, service, url, state, reason }: Endpoint) => [
    resourceLink("service", namespace, service),
    [url ? h("code", {}, url) : "all", reason && h("div", { class: "muted" }, reason)],
    badge(state.replace("_", " "), state === "half_open" ? "warn" : "bad"),
  ];
  return [
    listPanel("Endpoints that are down", status.endpoints_down, ["Service", "Endpoint", "State"], endpoint),
    listPanel("Open circuits", status.open_circuits, ["Service", "Endpoint", "State"], endpoint),
    listPanel("Certificates", status.certificates, ["Name", "Valid until", "State"], (entry) => [
      entry.namespace && entry.kind !== "automatic"
        ? resourceLink(entry.kind, entry.namespace, entry.name)
        : entry.name,
      entry.not_after && timeElement(entry.not_after),
      [badge(entry.state, entry.state === "expiring" ? "warn" : "bad"), entry.error && h("div", {}, entry.error)],
    ]),
    listPanel("Rollouts", status.rollouts, ["Rollout", "Namespace", "Share", "Status"], (entry) => [
      h("a", { href: href(["rollouts", entry.id]) }, `Rollout ${entry.id}`),
      entry.namespace,
      `${entry.share}, step ${entry.step + 1} of ${entry.steps}`,
      badge(entry.status, entry.status === "paused" ? "warn" : "info"),
    ]),
    noticesPanel(status),
  ];
}

/** Renders the panels for requests in flight and module memory. */
export function utilizationPanels({ in_flight, module_memory }: Status): Child {
  return [
    in_flight &&
      listPanel(
        "Requests in flight",
        in_flight,
        ["Service", "Endpoint", { title: "Requests", number: true }],
        (entry) => [
          resourceLink("service", entry.namespace, entry.service),
          h("code", {}, entry.url),
          formatCount(entry.requests),
        ],
      ),
    module_memory &&
      listPanel("Module memory", module_memory, ["Module", { title: "Memory", number: true }], (entry) => [
        resourceLink("module", entry.namespace, entry.module),
        `${(entry.bytes / 2 ** 20).toFixed(1)} MiB`,
      ]),
  ];
}

function formatBackupAge(time: string | null): string {
  return time ? `${formatDuration((now() - Date.parse(time)) / 1000)} ago` : "none yet";
}

/** Conditions that do not affect the health, such as drift from the configuration file. */
function noticesPanel(status: Status): Child {
  const items = status.notices.map(({ summary, detail }) =>
    h(
      "div",
      { class: "body" },
      h("strong", {}, sentence(summary)),
      detail?.split("\n").map((line) => h("p", { class: "muted" }, sentence(line))),
    ),
  );
  return items.length > 0 && panel("Notices", items);
}

export function gatewayPanel(status: Status): HTMLElement {
  const { cluster, resources, revision } = status;
  const kinds = (["route", "service", "module"] as const).map((kind, at) => [
    at > 0 && ", ",
    h("a", { href: listHref(kind) }, plural(resources[`${kind}s`], kind)),
  ]);
  const listeners = status.listeners.map(({ role, address, tls, protocols }) => {
    const protocolList = [tls && "TLS", ...protocols].filter(Boolean).join(", ");
    const value = [h("code", {}, address), " ", h("span", { class: "muted" }, protocolList)];
    return [`${role.charAt(0).toUpperCase()}${role.slice(1)} listener`, value] as const;
  });
  const list = descriptionList([
    ["Version", status.version],
    ["Uptime", formatDuration((now() - Date.parse(status.started_at)) / 1000)],
    ["Revision", revision ? h("a", { href: href(["revisions", revision]) }, revision) : "0"],
    ["Resources", kinds],
    ["Requests in flight", status.requests_in_flight],
    ["Newest backup", status.backups && formatBackupAge(status.backups.newest_at)],
    ...listeners,
    ["This node", cluster && `${cluster.node}, ${cluster.role}`],
    ["Leader", cluster && (cluster.leader ?? "none")],
    ["Reachable voters", cluster && `${cluster.reachable_voters} of ${cluster.voters}`],
  ]);
  return panel("Gateway", h("div", { class: "body" }, list));
}
