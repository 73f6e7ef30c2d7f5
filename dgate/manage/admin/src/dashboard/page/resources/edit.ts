// The page for creating or editing a resource, either in a form or as YAML alongside a field reference.

import { defaultNamespace, get, mayWrite, type Page, path, queryString, session } from "../api.ts";
import { h, setChildren } from "../dom.ts";
import { Editor } from "../editor/code.ts";
import { Draft } from "../editor/draft.ts";
import { actionButtons } from "../editor/review.ts";
import { FROM_FILE_NOTICE, type References, type Resource, resourceToYaml, type Stored } from "../editor/stored.ts";
import { quoted } from "../editor/yaml.ts";
import { namespaceOf } from "../forms/form.ts";
import { loadPlugins } from "../forms/plugins.ts";
import { PRIMARY_FIELDS_BY_KIND } from "../forms/primary.ts";
import { credentialPattern, type Schema } from "../forms/schema.ts";
import { EditorModes } from "../forms/views.ts";
import { href, navigate, type View } from "../router.ts";
import { field, heading, panel, select, withInlineCode } from "../ui.ts";
import { KINDS } from "./list.ts";

const TEMPLATES: Record<string, Resource> = {
  route: { paths: ["/**"] },
  service: { urls: ["http://127.0.0.1:9000"] },
  stream: { ports: [5432] },
  domain: { patterns: ["example.com"] },
};

export interface Existing {
  key: string;
  stored?: Stored;
  references?: References;
}

/** Returns a template for users restricted to namespaces, who may use only their granted hosts and no ports. */
function restrictedTemplate(kind: string, namespace: string): Resource | undefined {
  const host = session.grants.find(({ namespaces, hosts }) => namespaces?.includes(namespace) && hosts[0])?.hosts[0];
  if (!host) return;
  if (kind === "domain") return { patterns: [host] };
  if (kind === "stream") return { hosts: [host] };
}

/** Returns a new resource's initial fields. A route targets the module in the URL, or otherwise an existing service. */
async function template(view: View, kind: string): Promise<Resource> {
  const namespace = view.query.get("namespace") ?? defaultNamespace();
  const module = view.query.get("module");
  if (kind === "namespace") return { name: "my-namespace" };
  if (kind === "document") return { id: "my-id", collection: view.query.get("collection"), namespace, data: {} };
  if (kind === "route" && module)
    return { name: module, namespace, paths: [`/${module}`], plugins: [`module/${module}`] };
  const fields = { name: `my-${kind}`, namespace, ...(restrictedTemplate(kind, namespace) ?? TEMPLATES[kind]) };
  if (kind !== "route" && kind !== "stream") return fields;
  const [service] = (await get<Page<{ name: string }>>("service", { namespace, limit: 1 }, view.signal)).items;
  return service ? { ...fields, service: service.name } : fields;
}

/** Names a new resource's template, so that each namespace, collection and module has its own draft. */
function templateName({ query }: View): string {
  return queryString(Object.fromEntries(["namespace", "collection", "module"].map((name) => [name, query.get(name)])));
}

export async function showEditor(view: View, kind: string, existing?: Existing): Promise<void> {
  const hasForm = Object.hasOwn(PRIMARY_FIELDS_BY_KIND, kind);
  const [schema, initial] = await Promise.all([
    get<Schema>(path("schema", kind), {}, view.signal),
    existing ? existing.stored?.resource : template(view, kind),
  ]);
  const pluginNamespace = namespaceOf(kind, initial);
  const plugins = hasForm && kind !== "consumer" ? await loadPlugins(pluginNamespace, view.signal) : [];
  const initialText = initial ? resourceToYaml(initial) : "";
  const editor = new Editor({
    label: "YAML",
    language: "yaml",
    oninput(resource) {
      modes?.setText(resource);
      draft.edit({ resource });
    },
  });
  const yamlPane = h("div", { class: "workbench" });
  const formOptions = {
    kind,
    schema,
    plugins,
    pluginNamespace,
    signal: view.signal,
    fixed: existing ? ["/name", "/namespace"] : [],
    hidden: existing?.references?.sensitive,
  };
  const onFormChange = (resource: string) => {
    editor.text = resource;
    draft.edit({ resource });
  };
  const modes: EditorModes | undefined = hasForm
    ? new EditorModes(view, yamlPane, formOptions, onFormChange)
    : undefined;
  // A secret's value has a separate input, because the YAML is displayed and saved in session storage.
  const secret = h("textarea", {
    class: "secret",
    rows: 2,
    autocomplete: "off",
    spellcheck: "false",
    placeholder: existing && "Leave it empty to keep the stored value",
    oninput: () => draft.edit({}),
  });
  const credential = credentialPattern([schema, plugins]);
  const draft: Draft = new Draft(view, {
    kind,
    key: existing?.key,
    stored: existing?.stored,
    template: { resource: existing ? "" : initialText },
    templateName: templateName(view),
    fromFile: existing?.references?.from_file,
    toBuffers: (resource) => ({ resource: resourceToYaml(resource) }),
    body: ({ resource = "" }) => (secret.value ? `${resource}\ndata: ${quoted(secret.value)}\n` : resource),
    hasExtraInput: () => secret.value !== "",
    hasSensitive: ({ resource = "" }) => credential.test(resource),
    isComplete: () => modes?.isComplete() ?? true,
    showBuffers({ resource = "" }) {
      editor.text = resource;
      modes?.setText(resource, resource === initialText ? initial : undefined);
    },
    showChecked: (checked) => modes?.form.showOrder(checked),
    showFindings(findings) {
      modes?.form.mark(findings);
      const isInYaml = (pointer: string) => kind !== "secret" || pointer !== "/data";
      editor.mark(findings.map((f) => ({ tone: f.tone, text: f.detail, ...(isInYaml(f.pointer) && f.position) })));
    },
    focusError({ pointer, position }) {
      if (modes?.isForm) modes.form.goTo(pointer);
      else if (kind === "secret" && pointer === "/data") secret.focus();
      else editor.goTo(position?.line ?? 1, position?.column);
    },
  });
  const title = existing ? `Edit ${kind} ${existing.key}` : `New ${kind}`;
  const switchKind = (kind: string) =>
    navigate(kind === "module" ? href(["modules", "new"]) : href(["resources", "new"], { kind }));
  const kinds = KINDS.filter((kind) => mayWrite(kind));
  const hidden = kind !== "secret" && existing?.references?.sensitive?.slice(1).replace("/", ".");
  const writable = Object.entries(schema.properties ?? {}).filter(([, field]) => !field.readOnly);
  const fields = writable.map(([name, { description = "" }]) =>
    h(
      "div",
      {},
      h("dt", {}, h("code", {}, name), schema.required?.includes(name) && " required"),
      h("dd", {}, withInlineCode(description)),
    ),
  );
  setChildren(
    yamlPane,
    h(
      "div",
      { class: "stack" },
      editor.element,
      kind === "secret" && field("Value", secret),
      hidden &&
        h("p", { class: "muted" }, withInlineCode(`\`${hidden}\` is never shown. It is kept unless you write it.`)),
    ),
    panel("Fields", h("div", { class: "body fields", tabindex: 0 }, h("dl", {}, fields))),
  );
  view.title(title);
  setChildren(
    view.root,
    heading(title, actionButtons(draft)),
    existing?.references?.from_file && h("p", { class: "notice info" }, FROM_FILE_NOTICE),
    h("div", { class: "toolbar" }, !existing && field("Kind", select(kinds, kind, switchKind)), modes?.switch),
    modes?.notice,
    modes?.form.element,
    yamlPane,
  );
  draft.start();
  const focus = view.query.get("focus");
  if (focus) await modes?.reveal(focus);
}
