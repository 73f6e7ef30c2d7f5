// Renders a route's plugins in execution order, as reported by the gateway's validation endpoint.

import { isAbort, mayWrite, queryString, request } from "../api.ts";
import { type Child, h, setChildren } from "../dom.ts";
import type { CheckResult, OrderedPlugin } from "../editor/draft.ts";
import { fetchResource, linkTo, type Resource } from "../editor/stored.ts";
import { moduleOf } from "../format.ts";
import { href, resourceHref, type View } from "../router.ts";
import { badge, errorNotice, panel, sentence } from "../ui.ts";
import { getField } from "./schema.ts";
import { renderSettings } from "./summary.ts";

type PluginOrder = Pick<CheckResult, "plugins" | "modules" | "responder" | "resource">;

/** The key of the resource that lists a route's plugin. Global plugins have none. */
function originKey(origin: string, route: Resource | null): string | undefined {
  const keys: Record<string, string> = {
    namespace: `${route?.namespace}`,
    service: `${route?.namespace}/${route?.service}`,
    route: `${route?.namespace}/${route?.name}`,
  };
  return keys[origin];
}

/** Shows where a plugin is configured, as a link if that is another resource. */
function originBadge(origin: string, route: Resource | null): HTMLElement {
  const key = originKey(origin, route);
  if (!key || origin === "route") return badge(origin);
  return h("a", { class: "badge", href: resourceHref(origin, key) }, origin);
}

/** Explains why each of the entries that do not run is skipped. */
function renderSkipped(entries: OrderedPlugin[]): Child {
  const skipped = entries.filter(({ runs }) => !runs);
  return skipped.map(({ name, origin, note }) =>
    h("p", { class: "help" }, sentence(`\`${name}\` (${origin}) ${note}`)),
  );
}

/** Explains where an entry runs, if that differs from its position in the list. */
function renderDeviations({ moved, note }: OrderedPlugin): Child {
  return [moved, note].map((text) => text && h("p", { class: "help" }, sentence(text)));
}

export function renderExecutionOrder({ plugins, resource }: PluginOrder): Child {
  if (!plugins) return h("p", { class: "muted" }, "The plugin order is shown when the route is valid.");
  if (plugins.length === 0) return h("p", { class: "muted" }, "No plugin runs on this route.");
  const running = plugins.filter(({ runs }) => runs);
  const items = running.map((plugin) =>
    h("li", {}, h("code", {}, plugin.name), " ", originBadge(plugin.origin, resource), renderDeviations(plugin)),
  );
  return [
    h("p", { class: "muted" }, "Plugins run in this order:"),
    h("ol", { class: "order", "aria-label": "Running order" }, items),
    renderSkipped(plugins),
  ];
}

/** The resources that list a route's plugins, by kind. */
type Origins = Record<string, Resource | undefined>;

async function loadOrigins(route: Resource, plugins: OrderedPlugin[], signal: AbortSignal): Promise<Origins> {
  const origins: Origins = { route };
  for (const { origin } of plugins) {
    const key = originKey(origin, route);
    if (key && !(origin in origins)) origins[origin] = (await fetchResource(origin, key, signal))?.resource;
  }
  return origins;
}

/** A plugin's main settings, and a link to its form in the resource that lists it. */
function renderConfiguration({ name, origin, index }: OrderedPlugin, route: Resource, origins: Origins): Child {
  const key = originKey(origin, route);
  if (!key) return h("div", { class: "settings" }, "Configured in the gateway's configuration file");
  const entry = (origins[origin]?.plugins as unknown[] | undefined)?.[index];
  const form = resourceHref(origin, key) + queryString({ edit: 1, focus: `/plugins/${index}` });
  return [
    mayWrite(origin, String(route.namespace)) &&
      h("a", { class: "edit", href: form, "aria-label": `Configure ${name}` }, "Configure"),
    !!entry && h("div", { class: "settings" }, renderSettings(name, getField(entry, "config"))),
  ];
}

/** The stages of a request on a stored route: its plugins, its modules and its service. */
function renderChain(route: Resource, order: PluginOrder, origins: Origins): Child {
  const { plugins = [], modules = [], responder } = order;
  const { methods = [], hosts = [], paths = [] } = route as Record<string, string[] | undefined>;
  const { service } = route as { service?: string };
  const stage = (name: string, ...content: Child[]) =>
    h("li", {}, h("span", { class: "muted" }, name), h("div", { class: "row" }, content));
  const link = (kind: string, name: string, text = name) => linkTo({ kind, key: `${route.namespace}/${name}` }, text);
  const running = plugins.filter(({ runs }) => runs);
  const stages = [
    stage("Request", h("code", {}, [methods, hosts, paths].map((list) => list.join(", ")).join(" "))),
    running.map((plugin) => {
      const { name, origin } = plugin;
      const module = moduleOf(name);
      const title = h("strong", {}, module ? link("module", module, name) : name);
      return stage(
        "Plugin",
        title,
        originBadge(origin, route),
        renderConfiguration(plugin, route, origins),
        renderDeviations(plugin),
      );
    }),
    modules.map((entry) => entry.runs && stage("Module", link("module", entry.name), renderDeviations(entry))),
    service && !responder && stage("Service", link("service", service)),
  ];
  return [h("ol", { class: "way", "aria-label": "Plugin chain" }, stages), renderSkipped([...plugins, ...modules])];
}

/** Creates a stored route's plugin chain panel. It loads asynchronously, so that it does not delay the view. */
export function pluginsPanel(view: View, route: Resource): HTMLElement {
  const body = h("div", { class: "rows" });
  async function load(): Promise<void> {
    const { data } = await request<CheckResult>("POST", "check/route", { json: route, signal: view.signal });
    if (!data.plugins) return setChildren(body, renderExecutionOrder(data));
    setChildren(body, renderChain(route, data, await loadOrigins(route, data.plugins, view.signal)));
  }
  load().catch((error) => isAbort(error) || setChildren(body, errorNotice(error)));
  const edit = h("a", { class: "button", href: href(["resources", ...view.path], { edit: 1 }) }, "Add a plugin");
  const canWrite = mayWrite("route", String(route.namespace));
  return panel("Plugin chain", h("div", { class: "body stack" }, body, canWrite && h("div", {}, edit)));
}
