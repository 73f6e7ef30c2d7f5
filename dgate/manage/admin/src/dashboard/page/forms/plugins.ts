// The plugin editor for routes, services and namespaces: a form per plugin, and a picker for adding plugins.

import { get } from "../api.ts";
import { type Child, h, setChildren } from "../dom.ts";
import { moduleOf } from "../format.ts";
import { href } from "../router.ts";
import { errorNotice, field as labelled, select, toast, withInlineCode } from "../ui.ts";
import { renderConditions } from "./conditions.ts";
import { readOnlyValue, renderControl, renderObject } from "./fields.ts";
import { PRIMARY_FIELDS_BY_PLUGIN, type PrimaryFields } from "./primary.ts";
import { type NewRow, renderRows } from "./rows.ts";
import { type Fields, getField, isEmpty, isObject, listShapes, type Schema } from "./schema.ts";
import { actionButton, type Binding, bindField, helpText, withAriaLabel, wrapControl } from "./slot.ts";

interface ShippedModule {
  name: string;
  permissions: { net: string[]; state: string[] };
  schedule?: string[];
}

export interface Plugin {
  name: string;
  schema?: Schema;
  /** The module that the gateway creates for a shipped plugin. */
  module?: ShippedModule;
}

interface Catalogue {
  items: Plugin[];
  shipped: Plugin[];
}

/** The native and shipped plugins, and the modules of a namespace if the user may read it. */
export async function loadPlugins(namespace: string, signal: AbortSignal): Promise<Plugin[]> {
  const page = get<Catalogue>("plugin", { namespace }, signal).catch(() => get<Catalogue>("plugin", {}, signal));
  const { items, shipped } = await page;
  return [...items, ...shipped];
}

/** The built-in plugins by purpose, the most used first. */
const PLUGIN_CATEGORIES: Record<string, string[]> = {
  Authentication: ["key-auth", "basic-auth", "oidc", "jwt", "forward-auth", "hmac-auth"],
  "Access control": ["acl", "ip-restriction", "cors", "csrf", "body-validation", "openapi"],
  Limits: ["rate-limit", "concurrency-limit", "request-size-limit", "request-timeout", "token-usage"],
  "Files, redirects and pages": ["files", "redirect", "error-pages", "mock"],
  Performance: ["cache", "compress"],
  "Headers and bodies": ["request-transform", "response-transform", "request-id"],
  "Releases and tests": ["traffic-split", "mirror", "fault-injection"],
};

/** Explains where credentials are configured, for authentication plugins that take them from consumers. */
function credentialsHint(plugin: string): Child {
  if (plugin !== "key-auth" && plugin !== "basic-auth") return;
  const consumers = h("a", { href: href(["resources"], { kind: "consumer" }) }, "consumers");
  const credentials = plugin === "key-auth" ? "keys" : "passwords";
  return [` It needs no settings: the ${credentials} come from the namespace's `, consumers, "."];
}

/** Tells the user what saving a shipped plugin creates, unless the namespace already has the module. */
function newModuleNotice(module: ShippedModule | undefined, plugins: Plugin[]): Child {
  if (!module || plugins.some(({ name }) => moduleOf(name) === module.name)) return;
  const hosts = module.permissions.net.map((host) => (host === "*" ? "all public addresses" : host));
  const sentences = [
    `Saving creates the module \`${module.name}\`, which is upgraded with the gateway.`,
    `Network access: ${hosts.join(", ") || "none"}.`,
    `Collections: ${module.permissions.state.join(", ") || "none"}.`,
    module.schedule ? `Schedule: \`${module.schedule.join(", ")}\`.` : "",
  ];
  return h("p", { class: "notice info" }, withInlineCode(sentences.join(" ")));
}

/** An entry is a name, or an object with `name`, `config`, `when`, `unless` and `position`. */
const pluginName = (entry: unknown) => String(isObject(entry) ? entry.name : entry);

const POSITIONS = {
  listed: "Passes requests on (listed)",
  last: "Directly before the service (last)",
  "before-auth": "Before access control (before-auth)",
  "after-auth": "After access control (after-auth)",
};

/** `entry` is bound to an entry in its long form. */
function renderPosition(entry: Binding): HTMLElement {
  const field = bindField(entry, "position");
  const value = String(field.get() ?? "");
  const options: [string, string][] = [["", "Default position"], ...Object.entries(POSITIONS)];
  if (!options.some(([known]) => known === value)) options.push([value, value]);
  const chooser = select(options, value, (chosen) => field.set(chosen || undefined));
  return wrapControl(field, false, false, withAriaLabel(chooser, field.label));
}

function renderPluginSettings(entry: Binding, plugins: Plugin[]): HTMLElement {
  const name = pluginName(entry.get());
  const { schema = {}, module } = plugins.find((plugin) => plugin.name === name) ?? {};
  const longForm = () => (isObject(entry.get()) ? (entry.get() as Fields) : { name });
  const hadEmptyConfig = isEmpty(getField(entry.get(), "config"));
  const binding: Binding = {
    context: { ...entry.context, root: schema },
    name: "config",
    isRequired: true,
    pointer: () => `${entry.pointer()}/config`,
    label: () => "config",
    get: () => getField(entry.get(), "config"),
    set(config) {
      const fields: Fields = { ...longForm(), config };
      if (config === undefined || (isEmpty(config) && !hadEmptyConfig)) delete fields.config;
      entry.set(fields);
    },
  };
  const body = configFields(binding, schema, PRIMARY_FIELDS_BY_PLUGIN[name]);
  const longEntry = { ...entry, get: longForm };
  return h(
    "div",
    { class: "rows group" },
    h("p", { class: "help" }, helpText(schema), credentialsHint(name)),
    newModuleNotice(module, plugins),
    body,
    h("div", { class: "condition-fields" }, renderConditions(longEntry), renderPosition(longEntry)),
  );
}

/** The controls for a plugin's `config`. */
export function configFields(binding: Binding, schema: Schema, primaryFields?: PrimaryFields): HTMLElement {
  const shapes = listShapes(schema, schema);
  const [shape] = shapes;
  const hasFields = shapes.length === 1 && shape?.properties && isObject(binding.get() ?? {});
  const allowsNonObjects = !shapes.every(({ type }) => type === "object");
  return hasFields
    ? renderObject(binding, shape, primaryFields)
    : renderControl(binding, allowsNonObjects ? { type: "object" } : schema);
}

/** Groups the available plugins by purpose. A custom build can add plugins or omit built-in ones. */
function optionGroups(plugins: Plugin[]): HTMLElement[] {
  const available = plugins.map(({ name }) => name);
  const shipped = plugins.filter(({ module }) => module).map(({ name }) => name);
  const builtIn = Object.values(PLUGIN_CATEGORIES).flat();
  const modules = available.filter((name) => moduleOf(name));
  const others = available.filter((name) => ![...builtIn, ...shipped, ...modules].includes(name));
  const groups = { ...PLUGIN_CATEGORIES, "Shipped TypeScript plugins": shipped, Modules: modules, Other: others };
  return Object.entries(groups).flatMap(([label, names]) => {
    const options = names.filter((name) => available.includes(name)).map((name) => h("option", {}, name));
    return options.length > 0 ? [h("optgroup", { label }, options)] : [];
  });
}

interface Placement {
  index: number;
  explanation?: string;
}

/** Moves a new entry to where the gateway says that it works, unless the user has reordered the list meanwhile. */
async function placeEntry(row: NewRow, plugin: string, namespace: string): Promise<void> {
  const earlierNames = () => row.earlier()?.map(pluginName).join(",");
  const listed = earlierNames();
  if (!listed) return;
  const fields = row.earlier()?.map((entry) => getField(entry, "position") ?? "");
  const query = { namespace, plugin, listed, positions: fields?.join(",") };
  const { index, explanation } = await get<Placement>("placement", query);
  if (earlierNames() !== listed) return;
  row.moveUpTo(index);
  if (explanation) toast(withInlineCode(`\`${plugin}\` is listed ${explanation}.`), 8000);
}

function renderPluginPicker(plugins: Plugin[], namespace: () => string, add: (entry: unknown) => NewRow): HTMLElement {
  const help = h("div", { class: "help", role: "status" });
  const describe = (name: string) =>
    setChildren(help, helpText(plugins.find((entry) => entry.name === name)?.schema ?? {}));
  const chooser = select([["", "Choose…"]], "", describe);
  chooser.append(...optionGroups(plugins));
  chooser.className = "shape";
  // Adding requires a button click, because arrow keys fire `change` for every option that they pass.
  const onclick = async () => {
    if (!chooser.value) return chooser.focus();
    const showError = (error: unknown) => setChildren(help, errorNotice(error));
    const name = chooser.value;
    chooser.value = "";
    describe("");
    await placeEntry(add({ name }), name, namespace()).catch(showError);
  };
  const button = actionButton("Add", () => "Add the plugin", onclick);
  return h("div", { class: "rows" }, h("div", { class: "toolbar" }, labelled("Add a plugin", chooser), button), help);
}

export function pluginList(binding: Binding, plugins: Plugin[], namespace: () => string): HTMLElement {
  const list = () =>
    renderRows(binding, {}, false, {
      title: pluginName,
      control: (entry) => renderPluginSettings(entry, plugins),
      adder: (add) => renderPluginPicker(plugins, namespace, add),
    });
  return wrapControl(binding, false, false, Array.isArray(binding.get() ?? []) ? list() : readOnlyValue(binding, list));
}
