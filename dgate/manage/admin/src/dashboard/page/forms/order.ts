// Renders a route's plugins in execution order, as reported by the gateway's validation endpoint.

import { isAbort, mayWrite, request } from "../api.ts";
import { type Child, h, setChildren } from "../dom.ts";
import type { CheckResult } from "../editor/draft.ts";
import { linkTo, type Resource } from "../editor/stored.ts";
import { moduleOf } from "../format.ts";
import { href, resourceHref, type View } from "../router.ts";
import { badge, errorNotice, panel, sentence } from "../ui.ts";

type PluginOrder = Pick<CheckResult, "plugins" | "resource">;

/** Shows where a plugin is configured, as a link if that is another resource. */
function originBadge(origin: string, route: Resource | null): HTMLElement {
  const keys: Record<string, unknown> = {
    namespace: route?.namespace,
    service: `${route?.namespace}/${route?.service}`,
  };
  if (!(origin in keys)) return badge(origin);
  return h("a", { class: "badge", href: resourceHref(origin, `${keys[origin]}`) }, origin);
}

function renderOverridden(plugins: CheckResult["plugins"] = []): Child {
  const unused = plugins.filter(({ runs }) => !runs);
  return unused.map(({ name, origin }) =>
    h("p", { class: "help" }, sentence(`\`${name}\` (${origin}) does not run: only the most specific one applies.`)),
  );
}

export function renderExecutionOrder({ plugins, resource }: PluginOrder): Child {
  if (!plugins) return h("p", { class: "muted" }, "The plugin order is shown when the route is valid.");
  if (plugins.length === 0) return h("p", { class: "muted" }, "No plugin runs on this route.");
  const running = plugins.filter(({ runs }) => runs);
  const items = running.map(({ name, origin, moved }) =>
    h(
      "li",
      {},
      h("code", {}, name),
      " ",
      originBadge(origin, resource),
      moved && h("p", { class: "help" }, sentence(moved)),
    ),
  );
  return [
    h("p", { class: "muted" }, "Plugins run in this order:"),
    h("ol", { class: "order", "aria-label": "Running order" }, items),
    renderOverridden(plugins),
  ];
}

/** The stages of a request on a stored route: its plugins, its modules and its service. */
function renderChain(route: Resource, plugins: CheckResult["plugins"] = []): Child {
  const { methods = [], hosts = [], paths = [] } = route as Record<string, string[] | undefined>;
  const { modules = [], service } = route as { modules?: (string | { name: string })[]; service?: string };
  const stage = (name: string, ...content: Child[]) =>
    h("li", {}, h("span", { class: "muted" }, name), h("div", { class: "row" }, content));
  const link = (kind: string, name: string, text = name) => linkTo({ kind, key: `${route.namespace}/${name}` }, text);
  const running = plugins.filter(({ runs }) => runs);
  const stages = [
    stage("Request", h("code", {}, [methods, hosts, paths].map((list) => list.join(", ")).join(" "))),
    running.map(({ name, origin, moved }) => {
      const module = moduleOf(name);
      const title = h("strong", {}, module ? link("module", module, name) : name);
      return stage("Plugin", title, originBadge(origin, route), moved && h("p", { class: "help" }, sentence(moved)));
    }),
    modules.map((entry) => stage("Module", link("module", typeof entry === "string" ? entry : entry.name))),
    service && stage("Service", link("service", service)),
  ];
  return [h("ol", { class: "way", "aria-label": "Plugin chain" }, stages), renderOverridden(plugins)];
}

/** Creates a stored route's plugin chain panel. It loads asynchronously, so that it does not delay the view. */
export function pluginsPanel(view: View, route: Resource): HTMLElement {
  const body = h("div", { class: "rows" });
  request<CheckResult>("POST", "check/route", { json: route, signal: view.signal }).then(
    ({ data }) => setChildren(body, data.plugins ? renderChain(route, data.plugins) : renderExecutionOrder(data)),
    (error) => isAbort(error) || setChildren(body, errorNotice(error)),
  );
  const edit = h("a", { class: "button", href: href(["resources", ...view.path], { edit: 1 }) }, "Add a plugin");
  const canWrite = mayWrite("route", String(route.namespace));
  return panel("Plugin chain", h("div", { class: "body stack" }, body, canWrite && h("div", {}, edit)));
}
