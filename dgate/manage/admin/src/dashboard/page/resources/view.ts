// The Resources view: the resource list, and a detail page with a resource's live state, YAML and references.

import { get, mayWrite, type Page, session } from "../api.ts";
import { showApplication } from "../application/form.ts";
import { type Child, h, setChildren } from "../dom.ts";
import { renderTokens, tokenize } from "../editor/highlight.ts";
import { withSummaries } from "../editor/openapi.ts";
import { deleteButton } from "../editor/review.ts";
import * as stored from "../editor/stored.ts";
import { pluginsPanel } from "../forms/order.ts";
import { getField } from "../forms/schema.ts";
import { href, resourceHref, type View } from "../router.ts";
import { accessPanel } from "../state/access.ts";
import { certificatePanel } from "../state/certificates.ts";
import { resetButton, suspendButton } from "../state/consumer.ts";
import { credentialPanel } from "../state/credentials.ts";
import { endpointPanel } from "../state/endpoints.ts";
import { quotaPanel } from "../state/quotas.ts";
import { latestRequestsPanel, trafficSection } from "../state/traffic.ts";
import { usagePanel } from "../state/usage.ts";
import { traceLink } from "../trace/link.ts";
import { badge, emptyMessage, heading, panel, withInlineCode } from "../ui.ts";
import { showEditor } from "./edit.ts";
import { showList } from "./list.ts";
import { queuePanels } from "./queue.ts";

export async function show(view: View): Promise<void> {
  const [kind, ...names] = view.path;
  if (!kind) return showList(view, "Resources");
  if (kind === "application") return showApplication(view);
  if (kind === "new") {
    const requestedKind = view.query.get("kind") || "route";
    if (!mayWrite(requestedKind)) throw new Error(`your access to ${requestedKind}s is read-only`);
    return requestedKind === "module" ? location.replace(href(["modules", "new"])) : showEditor(view, requestedKind);
  }
  const key = names.slice(kind === "namespace" ? 1 : 0).join("/");
  if (kind === "module") return location.replace(resourceHref(kind, key));
  const found = await stored.fetchResource(kind, key, view.signal);
  const canWrite = mayWrite(kind, key.split("/")[0]);
  const hasDraft = canWrite && !!stored.loadFromSession(stored.draftStorageKey(kind, key));
  if (!found && !hasDraft) throw new Error(`${kind} \`${key}\` does not exist`);
  const references = found && kind !== "document" ? await stored.fetchReferences(kind, key, view.signal) : undefined;
  const hasUnsafeInteger = stored.hasUnsafeInteger(found?.resource);
  const canEdit = canWrite && !hasUnsafeInteger;
  if (!found || hasDraft || (canEdit && view.query.has("edit"))) {
    return showEditor(view, kind, { key, stored: found, references });
  }

  const { namespace, name } = found.resource as { namespace: string; name: string };
  const sensitiveField = kind !== "consumer" && references?.sensitive?.slice(1).replace("/", ".");
  const roundingNotice =
    "The browser rounds a large integer of this resource. Read and change it with the command line.";
  const consumer = kind === "consumer" && { namespace, consumer: name };
  const hasLogs = ["route", "service", "consumer"].includes(kind) && session.role !== "data";
  const logFilter = hasLogs && { namespace, [kind]: name };
  const trafficFilter = (kind === "route" || kind === "service") && logFilter;
  const endpointOptions = {
    isFromFile: !!references?.from_file,
    hasActiveChecks: !!getField(found.resource.health_check, "active"),
  };
  const isDisabled = kind === "consumer" && found.resource.disabled === true;
  const isQueue = kind === "collection" && found.resource.queue === true;
  const configuration = [
    renderYaml(stored.resourceToYaml(withSummaries(found.resource)), references?.uses ?? []),
    sensitiveField && h("p", { class: "muted" }, withInlineCode(`\`${sensitiveField}\` is set, and is never shown.`)),
  ];
  const hasFullMainColumn = kind === "route" || kind === "consumer";
  view.title(`${kind} ${key}`);
  setChildren(
    view.root,
    heading(
      [h("span", { class: "muted" }, `${kind} `), key],
      logFilter && h("a", { class: "button", href: href(["logs"], logFilter) }, "Logs"),
      logFilter && traceLink(logFilter),
      consumer && canWrite && suspendButton(key, isDisabled),
      canWrite && deleteButton(kind, key, found, references?.from_file),
      canEdit && h("a", { class: "button primary", href: href(["resources", ...view.path], { edit: 1 }) }, "Edit"),
    ),
    isDisabled && h("p", { class: "notice warn" }, "This consumer is disabled, so its requests get 403."),
    hasUnsafeInteger && h("p", { class: "notice warn" }, roundingNotice),
    trafficFilter && (await trafficSection(trafficFilter, view.signal)),
    kind === "service" && endpointPanel(key, endpointOptions, view.signal),
    isQueue && (await queuePanels(view, { namespace, collection: name })),
    trafficFilter && latestRequestsPanel(trafficFilter, view.signal),
    h(
      "div",
      { class: "workbench" },
      h(
        "div",
        { class: "stack" },
        kind === "route" && pluginsPanel(view, found.resource),
        references?.access && accessPanel(references.access, references.side_doors),
        kind === "domain" && certificatePanel(key, found.resource.patterns as string[], view.signal),
        kind === "consumer" && (await credentialPanel(key, view.signal)),
        consumer && quotaPanel(view.signal, consumer, () => mayWrite("route", namespace) && resetButton(key)),
        consumer && usagePanel(view.signal, consumer),
        !hasFullMainColumn && configuration,
        kind === "collection" && !isQueue && (await documentsPanel(view, namespace, name)),
      ),
      h("div", { class: "stack" }, stored.detailsPanel(found.resource, references), hasFullMainColumn && configuration),
    ),
  );
}

/** Renders highlighted YAML with links to the referenced resources. */
function renderYaml(yaml: string, uses: stored.Summary[]): HTMLElement {
  let section = "";
  const lines = yaml.trimEnd().split("\n");
  const rows = lines.slice(0, 5000).map((line) => {
    section = /^\w+/.exec(line)?.[0] ?? section;
    const [, before = "", kind, name, after] =
      /^(.*?\$\{(secret):)([^}]+)(.*)/.exec(line) ??
      /^( *(namespace|service|secret|collection): "?)([^"]+)("?)$/.exec(line) ??
      (section === "plugins" ? /^(.*? "?(module)\/)([^"]+)("?)$/.exec(line) : null) ??
      (section === "modules" ? /^((?: {2}- | {2}- name: | {4}name: )"?)()([^":]+)("?)$/.exec(line) : null) ??
      [];
    const target = uses.find((entry) => entry.kind === (kind || "module") && entry.key.split("/").at(-1) === name);
    const [tokens = []] = tokenize(target ? before : line, "yaml");
    return h("div", {}, h("span", {}, renderTokens(tokens), target && [stored.linkTo(target, name), after]));
  });
  const rest = lines.length > rows.length && h("p", {}, `… and ${lines.length - rows.length} more lines`);
  const listing = h("div", { class: "listing", role: "group", "aria-label": "YAML" }, rows, rest);
  return panel(["Configuration ", h("span", { class: "muted" }, "in YAML")], listing);
}

async function documentsPanel(view: View, namespace?: string, collection?: string): Promise<Child> {
  const query = { namespace, collection };
  const { items, next } = await get<Page<{ id: string }>>("document", { ...query, limit: 50 }, view.signal);
  const link = (id: string) => stored.linkTo({ kind: "document", key: `${namespace}/${collection}/${id}` }, id);
  const create = href(["resources", "new"], { ...query, kind: "document" });
  return panel(
    ["Documents ", next && badge("the first 50")],
    items.length === 0 && emptyMessage("There are no documents yet."),
    h(
      "div",
      { class: "body stack" },
      h(
        "ul",
        { class: "links" },
        items.map(({ id }) => h("li", {}, link(id))),
      ),
      mayWrite("document", namespace) && h("div", {}, h("a", { class: "button", href: create }, "New document")),
    ),
  );
}
