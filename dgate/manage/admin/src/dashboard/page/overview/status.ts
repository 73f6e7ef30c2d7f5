// Shows the gateway's status in the overview: its problems, and the endpoints, circuits and certificates that cause
// them.

import type { Identity } from "../api.ts";
import { type Child, h } from "../dom.ts";
import { count, now, plural, span, time } from "../format.ts";
import { href, listHref, resourceHref } from "../router.ts";
import { badge, type Column, facts, panel, prose, sentence, table } from "../ui.ts";

export interface Bounded<T> {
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

export interface Status extends Identity {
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
  in_flight?: Bounded<{ namespace: string; service: string; url: string | null; requests: number }>;
  module_memory?: Bounded<{ namespace: string; module: string; bytes: number }>;
  endpoints_down: Bounded<Endpoint>;
  open_circuits: Bounded<Endpoint>;
  certificates: Bounded<Certificate>;
  cluster: { node: number; role: string; leader: number | null; voters: number; reachable_voters: number } | null;
  backups?: { newest_at: string | null };
  rollouts: Bounded<{ id: number; namespace: string; status: string; share: string; step: number; steps: number }>;
}

/** Where a person finds more about a problem. */
const MORE: Record<string, [text: string, target: string]> = {
  traffic: ["Show the failed requests", href(["logs"], { status: "5xx" })],
  rollouts: ["Show the rollouts", href(["rollouts"])],
  plugins: ["Show the warnings", href(["logs"], { level: "warn" })],
  side_door: ["Show the routes", href(["routes"])],
};

function cause(detail: string, code?: string): Child {
  if (code === "side_door") return detail.split("\n").map((door) => h("p", { class: "muted" }, sentence(door)));
  return detail.includes("\n") ? h("pre", { class: "code" }, detail) : h("span", { class: "muted" }, prose(detail));
}

export function health(status: Status): Child {
  const line = (tone: string, ...text: Child[]) => h("div", { class: "health" }, h("i", { class: tone }), text);
  const problems = status.problems.map(({ severity, subject, summary, detail, code }) => {
    const more = MORE[code ?? subject] ?? MORE[subject];
    return line(
      severity === "error" ? "red" : "amber",
      h("span", { class: "unseen" }, `${severity}: `),
      h("strong", {}, sentence(summary)),
      code && badge(h("code", {}, code)),
      detail && cause(detail, code),
      more && h("a", { href: more[1] }, more[0]),
    );
  });
  return problems.length ? problems : line("good", h("strong", {}, status.summary));
}

/** A link to a resource, after its namespace. */
export function named(target: string, namespace: string, name: string): HTMLElement {
  return h("a", { href: target, class: "name" }, h("span", { class: "muted" }, `${namespace}/`), name);
}

const resource = (kind: string, namespace: string, name: string) =>
  named(resourceHref(kind, `${namespace}/${name}`), namespace, name);

function listed<T>(title: string, list: Bounded<T>, columns: Column[], row: (item: T) => Child[]): Child {
  const more = list.omitted > 0 && h("p", { class: "body muted" }, `and ${count(list.omitted)} more`);
  return list.items.length > 0 && panel(title, table(title, columns, list.items.map(row)), more);
}

/** A panel for each list that is not empty. */
export function attention(status: Status): Child {
  const endpoint = ({ namespace, service, url, state, reason }: Endpoint) => [
    resource("service", namespace, service),
    [url ? h("code", {}, url) : "all", reason && h("div", { class: "muted" }, reason)],
    badge(state.replace("_", " "), state === "half_open" ? "warn" : "bad"),
  ];
  return [
    listed("Endpoints that are down", status.endpoints_down, ["Service", "Endpoint", "State"], endpoint),
    listed("Open circuits", status.open_circuits, ["Service", "Endpoint", "State"], endpoint),
    listed("Certificates", status.certificates, ["Name", "Valid until", "State"], (one) => [
      one.namespace && one.kind !== "automatic" ? resource(one.kind, one.namespace, one.name) : one.name,
      one.not_after && time(one.not_after),
      [badge(one.state, one.state === "expiring" ? "warn" : "bad"), one.error && h("div", {}, one.error)],
    ]),
    listed("Rollouts", status.rollouts, ["Rollout", "Namespace", "Share", "Status"], (one) => [
      h("a", { href: href(["rollouts", one.id]) }, `Rollout ${one.id}`),
      one.namespace,
      `${one.share}, step ${one.step + 1} of ${one.steps}`,
      badge(one.status, one.status === "paused" ? "warn" : "info"),
    ]),
    notices(status),
  ];
}

/** Where requests are waiting, and which modules use memory. */
export function load({ in_flight, module_memory }: Status): Child {
  return [
    in_flight &&
      listed("Requests in flight", in_flight, ["Service", "Endpoint", { title: "Requests", number: true }], (one) => [
        resource("service", one.namespace, one.service),
        h("code", {}, one.url),
        count(one.requests),
      ]),
    module_memory &&
      listed("Module memory", module_memory, ["Module", { title: "Memory", number: true }], (one) => [
        resource("module", one.namespace, one.module),
        `${(one.bytes / 2 ** 20).toFixed(1)} MiB`,
      ]),
  ];
}

function age(time: string | null): string {
  return time ? `${span((now() - Date.parse(time)) / 1000)} ago` : "none yet";
}

/** Conditions that do not affect the health, such as drift from the configuration file. */
function notices(status: Status): Child {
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

export function gateway(status: Status): HTMLElement {
  const { cluster, resources, revision } = status;
  const kinds = (["route", "service", "module"] as const).map((kind, at) => [
    at > 0 && ", ",
    h("a", { href: listHref(kind) }, plural(resources[`${kind}s`], kind)),
  ]);
  const listeners = status.listeners.map(({ role, address, tls, protocols }) => {
    const spoken = [tls && "TLS", ...protocols].filter(Boolean).join(", ");
    const value = [h("code", {}, address), " ", h("span", { class: "muted" }, spoken)];
    return [`${role.charAt(0).toUpperCase()}${role.slice(1)} listener`, value] as const;
  });
  const list = facts([
    ["Version", status.version],
    ["Uptime", span((now() - Date.parse(status.started_at)) / 1000)],
    ["Revision", revision ? h("a", { href: href(["revisions", revision]) }, revision) : "0"],
    ["Resources", kinds],
    ["Requests in flight", status.requests_in_flight],
    ["Newest backup", status.backups && age(status.backups.newest_at)],
    ...listeners,
    ["This node", cluster && `${cluster.node}, ${cluster.role}`],
    ["Leader", cluster && (cluster.leader ?? "none")],
    ["Reachable voters", cluster && `${cluster.reachable_voters} of ${cluster.voters}`],
  ]);
  return panel("Gateway", h("div", { class: "body" }, list));
}
