// Creates or edits a resource as YAML, beside the fields that its kind has.

import { get, homeNamespace, mayWrite, path } from "../api.ts";
import { fill, h } from "../dom.ts";
import { Editor } from "../editor/code.ts";
import { Draft } from "../editor/draft.ts";
import { actions } from "../editor/review.ts";
import { FROM_FILE, type References, type Stored, yamlOf } from "../editor/stored.ts";
import { quoted } from "../editor/yaml.ts";
import { go, href, type View } from "../router.ts";
import { field, heading, panel, prose, select } from "../ui.ts";
import { KINDS } from "./list.ts";

interface Schema {
  properties: Record<string, { description?: string; readOnly?: boolean }>;
  required?: string[];
}

const TEMPLATES: Record<string, string> = {
  route: "paths:\n  - /**\nservice: SERVICE\n",
  service: "urls:\n  - http://127.0.0.1:9000\n",
  stream: "ports:\n  - 5432\nservice: SERVICE\n",
  domain: "patterns:\n  - example.com\n",
  consumer: "groups: []\n# credentials:\n#   - key: …\n",
};

export interface Existing {
  key: string;
  stored?: Stored;
  references?: References;
}

/** A resource with the usual fields. A route names a service that exists. */
async function template(view: View, kind: string): Promise<string> {
  const given = view.query.get("namespace") ?? homeNamespace();
  if (kind === "namespace") return "name: my-namespace\n";
  if (kind === "document")
    return yamlOf({ id: "my-id", collection: view.query.get("collection"), namespace: given, data: {} });
  const query = { namespace: given, limit: 1 };
  const services =
    kind === "route" ? await get<{ items: { name: string }[] }>("service", query, view.signal) : undefined;
  const fields = (TEMPLATES[kind] ?? "").replace("SERVICE", services?.items[0]?.name ?? "my-service");
  return yamlOf({ name: `my-${kind}`, namespace: given }) + fields;
}

export async function showEditor(view: View, kind: string, existing?: Existing): Promise<void> {
  const [schema, text] = await Promise.all([
    get<Schema>(path("schema", kind), {}, view.signal),
    existing ? "" : template(view, kind),
  ]);
  const editor = new Editor({ label: "YAML", language: "yaml", oninput: (resource) => draft.edit({ resource }) });
  // The value of a secret stays out of the text, which is on the screen and in the storage of the tab.
  const secret = h("textarea", {
    class: "secret",
    rows: 2,
    autocomplete: "off",
    spellcheck: "false",
    placeholder: existing && "Leave it empty to keep the stored value",
    oninput: () => draft.edit({}),
  });
  const draft: Draft = new Draft(view, {
    kind,
    key: existing?.key,
    stored: existing?.stored,
    template: { resource: text },
    fromFile: existing?.references?.from_file,
    partsOf: (resource) => ({ resource: yamlOf(resource) }),
    body: ({ resource = "" }) => (secret.value ? `${resource}\ndata: ${quoted(secret.value)}\n` : resource),
    hasMore: () => secret.value !== "",
    showParts: ({ resource = "" }) => (editor.text = resource),
    showFindings(findings) {
      const isOwn = (pointer: string) => kind !== "secret" || pointer !== "/data";
      editor.mark(findings.map((f) => ({ tone: f.tone, text: f.detail, ...(isOwn(f.pointer) && f.position) })));
    },
    focusError({ pointer, position }) {
      if (kind === "secret" && pointer === "/data") secret.focus();
      else editor.goTo(position?.line ?? 1, position?.column);
    },
  });
  const title = existing ? `Edit ${kind} ${existing.key}` : `New ${kind}`;
  const choose = (kind: string) =>
    go(kind === "module" ? href(["modules", "new"]) : href(["resources", "new"], { kind }));
  const kinds = KINDS.filter((kind) => mayWrite(kind));
  const hidden = kind !== "secret" && existing?.references?.sensitive?.slice(1).replace("/", ".");
  const writable = Object.entries(schema.properties).filter(([, field]) => !field.readOnly);
  const fields = writable.map(([name, { description = "" }]) =>
    h(
      "div",
      {},
      h("dt", {}, h("code", {}, name), schema.required?.includes(name) && " required"),
      h("dd", {}, prose(description)),
    ),
  );
  view.title(title);
  fill(
    view.root,
    heading(title, actions(draft)),
    existing?.references?.from_file && h("p", { class: "notice info" }, FROM_FILE),
    h(
      "div",
      { class: "workbench" },
      h(
        "div",
        { class: "stack" },
        !existing && h("div", { class: "toolbar" }, field("Kind", select(kinds, kind, choose))),
        editor.element,
        kind === "secret" && field("Value", secret),
        hidden && h("p", { class: "muted" }, prose(`\`${hidden}\` is never shown. It is kept unless you write it.`)),
      ),
      panel("Fields", h("div", { class: "body fields", tabindex: 0 }, h("dl", {}, fields))),
    ),
  );
  draft.start();
}
