// The searchable resource list. Searching is server-side, so the browser loads only the displayed rows.

import { get, isAbort, mayWrite, onThisNode, poll, session } from "../api.ts";
import { type Child, h, patchChildren, setChildren } from "../dom.ts";
import { tagLinks } from "../editor/stored.ts";
import { formatCount } from "../format.ts";
import type { Status } from "../overview/status.ts";
import { href, type View } from "../router.ts";
import { accessCell } from "../state/access.ts";
import { certificateBadge } from "../state/certificates.ts";
import { serviceBadge } from "../state/endpoints.ts";
import { button, emptyMessage, errorNotice, field, heading, table } from "../ui.ts";
import { nameCell } from "./cells.ts";
import { consumerTable } from "./consumers.ts";
import { moduleTable } from "./modules.ts";
import { routesInCode, routeTable } from "./routes.ts";
import { type Results, type SearchHit, searchResources } from "./search.ts";
import { serviceTable } from "./services.ts";

export const KINDS = [
  "route",
  "service",
  "module",
  "stream",
  "domain",
  "consumer",
  "secret",
  "collection",
  "namespace",
];

/** The number of rows shown initially, and added by "Show more". */
const PAGE = 100;

/** The explanation shown for each kind when its list is empty. */
const PURPOSES: Record<string, string> = {
  module: "A module is a function in TypeScript that handles requests inside the gateway.",
  route: "A route sends the requests for a host or a path to an application.",
  service: "A service is a group of endpoints that run the same application.",
  consumer: "A consumer is a client with credentials, such as an API key.",
};

const SEARCH_HINTS: Record<string, string> = {
  module: "Name or tag:NAME",
  service: "Name, URL or tag:NAME",
  consumer: "Name, group or tag:NAME",
};

/** What the summary of each kind contains. */
const SUMMARY_TITLES: Record<string, string> = {
  stream: "Ports and destination",
  domain: "Hosts",
};

/** The health of a service, or the certificates of a domain. */
function stateBadge(item: SearchHit): Child {
  if (item.kind === "domain") {
    // Drop the last pattern if the summary was truncated within it.
    const patterns = item.summary.split(" ").filter((word) => !word.endsWith("…"));
    return certificateBadge(item.state.certificates, item.key, patterns);
  }
  const service = item.kind === "service" && item.state.services[item.key];
  return service && serviceBadge(service);
}

/** The table for resources of any kind. */
function resourceTable(title: string, items: SearchHit[], kind: string): HTMLElement {
  const hasAccess = items.some(({ access }) => access);
  const hasSummary = items.some(({ summary }) => summary);
  const columns = [
    "Name",
    ...(hasAccess ? ["Access"] : []),
    ...(kind ? [] : ["Kind"]),
    "Namespace",
    ...(hasSummary ? [SUMMARY_TITLES[kind] ?? "Summary"] : []),
    "Tags",
  ];
  const rows = items.map((item) => [
    [nameCell(item), stateBadge(item)],
    ...(hasAccess ? [item.access && accessCell(item.access)] : []),
    ...(kind ? [] : [item.kind]),
    item.kind !== "namespace" && item.namespace,
    ...(hasSummary ? [item.summary && h("span", { class: "mono muted" }, item.summary)] : []),
    tagLinks(item.tags),
  ]);
  return h("div", { class: "resources" }, table(title, columns, rows));
}

/** Lists resources of all kinds, or of the kind given in `only`. */
export async function showList(view: View, title: string, only?: string): Promise<void> {
  const status = await get<Status>("status", {}, view.signal);
  let kind = only ?? view.query.get("kind") ?? "";
  let searching: AbortController | undefined;
  let rowLimit = PAGE;
  let timer = 0;
  const input = h("input", {
    type: "search",
    value: view.query.get("q"),
    placeholder: SEARCH_HINTS[only ?? ""] ?? "Name, host, path, upstream or tag:NAME",
    oninput: () => {
      clearTimeout(timer);
      timer = setTimeout(refresh, 120);
    },
  });
  const create = h("a", { class: "button primary" });
  const results = h("div", { class: "panel found" });
  const total = h("span", { class: "muted", role: "status" });
  const scope = h("span", { class: "muted" }, `Statistics${onThisNode()}`);
  const filters = ["", ...KINDS].map((name) => {
    const onclick = () => {
      kind = name;
      refresh();
    };
    return { name, element: h("button", { type: "button", onclick }) };
  });

  function renderTable(items: SearchHit[]): HTMLElement {
    if (kind === "route") return routeTable(items, status);
    if (kind === "service") return serviceTable(items);
    if (kind === "module") return moduleTable(items);
    if (kind === "consumer") return consumerTable(items);
    return resourceTable(title, items, kind);
  }

  function draw({ items, counts, next }: Results, q: string): void {
    const matches = (name: string) => (name ? (counts[name] ?? 0) : Object.values(counts).reduce((a, b) => a + b, 0));
    for (const { name, element } of filters) {
      patchChildren(element, name ? `${name}s` : "all", " ", h("span", { class: "muted" }, formatCount(matches(name))));
      element.ariaPressed = String(name === kind);
    }
    create.href = kind === "module" ? href(["modules", "new"]) : href(["resources", "new"], { kind });
    create.hidden = !mayWrite(kind);
    setChildren(create, `New ${kind || "resource"}`);
    patchChildren(total, `${formatCount(items.length)} of ${formatCount(matches(kind))}`);
    scope.hidden = !onThisNode() || !["route", "service", "module"].includes(kind);
    if (items.length === 0) {
      const title = q ? "Nothing matches this search." : `There are no ${kind || "resource"}s yet.`;
      setChildren(results, emptyMessage(title, !q && PURPOSES[kind]));
      return;
    }
    patchChildren(results, renderTable(items), next && h("div", { class: "body" }, button("Show more", showMore)));
  }

  async function search(): Promise<void> {
    searching?.abort();
    const controller = new AbortController();
    searching = controller;
    const q = input.value.trim();
    view.setQuery({ q, kind: only ? "" : kind });
    try {
      draw(await searchResources({ q, kind }, rowLimit, AbortSignal.any([controller.signal, view.signal])), q);
    } catch (error) {
      if (!isAbort(error)) setChildren(results, errorNotice(error));
    }
    if (searching === controller) searching = undefined;
  }

  async function showMore(): Promise<void> {
    const firstNew = rowLimit;
    rowLimit += PAGE;
    await search();
    results.querySelectorAll<HTMLElement>("td:first-child > a")[firstNew]?.focus();
  }

  function refresh(): void {
    rowLimit = PAGE;
    void search();
  }

  const [inCode] = await Promise.all([
    only === "route" && routesInCode(view.signal),
    poll(view.signal, 10_000, async () => searching ?? search()),
  ]);
  const add = h("a", { class: "button", href: href(["resources", "application"]) }, "Add an application");
  const kinds = filters.map(({ element }) => element);
  setChildren(
    view.root,
    heading(title, scope, (!only || only === "route") && mayWrite("route") && add, session.canWrite && create),
    h("div", { class: "toolbar search" }, field("Search", input), total),
    !only && h("div", { class: "kinds", role: "group", "aria-label": "Kind" }, kinds),
    results,
    inCode,
  );
}
