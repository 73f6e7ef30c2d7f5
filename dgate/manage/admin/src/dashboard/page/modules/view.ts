// The Modules view: the module list, and a module's page with its activity, source, settings and test panel.

import { defaultNamespace, mayWrite } from "../api.ts";
import { h, setChildren } from "../dom.ts";
import { type Diagnostic, Editor } from "../editor/code.ts";
import { type Buffers, Draft, type Finding } from "../editor/draft.ts";
import { actionButtons, deleteButton } from "../editor/review.ts";
import {
  detailsPanel,
  draftStorageKey,
  FROM_FILE_NOTICE,
  fetchReferences,
  fetchResource,
  loadFromSession,
  type Resource,
  resourceToYaml,
} from "../editor/stored.ts";
import { quoted } from "../editor/yaml.ts";
import { showList } from "../resources/list.ts";
import { href, type View } from "../router.ts";
import { moduleLogPanel, trafficSection } from "../state/traffic.ts";
import { field, heading, withInlineCode } from "../ui.ts";
import { exceptionsPanel } from "./exceptions.ts";
import { BundleFiles } from "./files.ts";
import type { OpenModule } from "./location.ts";
import { TestRunMode } from "./mode.ts";
import { profiler } from "./profile.ts";
import { sampleRequest, testPanel } from "./try.ts";

const TEMPLATE = `import type { HandlerContext } from "dgate";

export const position = "last";

export function requestHandler(ctx: HandlerContext) {
  const name = new URL(ctx.request.url).searchParams.get("name") ?? "world";
  console.log("greeting", name);
  return Response.json({ hello: name });
}
`;

const SETTINGS_HELP = "YAML with `env`, `permissions`, `limits`, `schedule`, `tags` and the other fields of a module.";

function packageNotice(name: string, isShipped: boolean): string {
  return isShipped
    ? `The source of \`${name}\` is part of the gateway, and is upgraded with it. \`dgate module new --template\` creates a fork.`
    : `This source comes from the npm package \`${name}\`. To upgrade it, install a newer version and run \`dgate apply\`.`;
}

/** Normalizes line endings to LF, as a `textarea` does. */
const normalizeNewlines = (source: unknown) => String(source).replace(/\r\n?/g, "\n");

function toBuffers({ name, namespace, source, ...fields }: Resource): Buffers {
  return { source: normalizeNewlines(source), settings: resourceToYaml(fields).replace(/^\{\}\n$/, "") };
}

export async function show(view: View): Promise<void> {
  if (view.path.length === 0) return showList(view, "Modules", "module");
  const key = view.path.join("/") === "new" ? undefined : view.path.join("/");
  const canWrite = mayWrite("module", key && view.path[0]);
  const stored = key ? await fetchResource("module", key, view.signal) : undefined;
  if (!stored && key && !(canWrite && loadFromSession(draftStorageKey("module", key))))
    throw new Error(`module \`${key}\` does not exist`);
  if (!key && !canWrite) throw new Error("your access to modules is read-only");
  const references = key && stored ? await fetchReferences("module", key, view.signal) : undefined;
  const [namespace = "", module = ""] = view.path;
  const sample = await sampleRequest(module, canWrite ? (references?.used_by ?? []) : [], view.signal);

  const packageName = stored?.resource.package as string | undefined;
  const isShipped = !!packageName?.startsWith("dgate/");
  let validationDiagnostics: Diagnostic[] = [];
  let runtimeDiagnostics: Diagnostic[] = [];
  const source = new Editor({
    label: "Source",
    language: "script",
    readOnly: !canWrite || !!packageName,
    oninput(source) {
      runtimeDiagnostics = [];
      draft.edit({ source });
    },
  });
  const files = stored && BundleFiles.from(normalizeNewlines(stored.resource.source), source.element);
  const settings = new Editor({
    label: "Settings",
    language: "yaml",
    readOnly: !canWrite,
    oninput: (settings) => draft.edit({ settings }),
  });
  const settingsSection = h(
    "details",
    { class: "settings" },
    h("summary", {}, "Settings"),
    h("div", { class: "stack" }, h("p", { class: "muted" }, withInlineCode(SETTINGS_HELP)), settings.element),
  );
  const input = (part: string): HTMLInputElement =>
    h("input", {
      spellcheck: "false",
      oninput: (event) => draft.edit({ [part]: (event.target as HTMLInputElement).value }),
    });
  const nameInputs = { "/name": input("name"), "/namespace": input("namespace") };
  // The settings come first in the submitted YAML, so their line numbers match the settings editor.
  const inSettings = ({ position }: Finding) => !!position && position.line <= settings.input.value.split("\n").length;
  const testRunMode = new TestRunMode();
  const draft: Draft = new Draft(view, {
    kind: "module",
    key,
    stored,
    template: { source: TEMPLATE, settings: "", name: "hello", namespace: defaultNamespace() },
    fromFile: references?.from_file,
    toBuffers,
    body(parts) {
      const [namespace = "", name = ""] = key ? view.path : [parts.namespace, parts.name];
      const old = String(stored?.resource.source);
      let text = parts.source ?? "";
      if (stored && text === normalizeNewlines(old)) text = old;
      else if (old.includes("\r\n")) text = text.replaceAll("\n", "\r\n");
      return `${parts.settings}\nname: ${quoted(name)}\nnamespace: ${quoted(namespace)}\nsource: ${quoted(text)}\n`;
    },
    showBuffers(parts) {
      source.text = parts.source ?? "";
      settings.text = parts.settings ?? "";
      settingsSection.open ||= !!parts.settings;
      nameInputs["/name"].value = parts.name ?? "";
      nameInputs["/namespace"].value = parts.namespace ?? "";
    },
    showChecked: (checked) => testRunMode.showChecked(checked),
    showFindings(all) {
      const settingsFindings = all.filter(inSettings);
      settings.mark(settingsFindings.map(({ tone, detail, position }) => ({ tone, text: detail, ...position })));
      settingsSection.open ||= settingsFindings.length > 0;
      const others = all.filter((finding) => !inSettings(finding));
      validationDiagnostics = others.map(({ tone, detail, source_position }) => ({
        tone,
        text: detail,
        ...source_position,
      }));
      source.mark([...validationDiagnostics, ...runtimeDiagnostics]);
    },
    focusError(error) {
      const { pointer, position, source_position: at } = error;
      if (inSettings(error)) settings.goTo(position?.line ?? 1, position?.column);
      else if (!key && (pointer === "/name" || pointer === "/namespace")) nameInputs[pointer].focus();
      else reveal({ file: "", line: 1, ...at });
    },
  });
  const onthrown = (marks: Diagnostic[]) => {
    runtimeDiagnostics = marks;
    source.mark([...validationDiagnostics, ...runtimeDiagnostics]);
  };

  const openedSource = normalizeNewlines(stored?.resource.source);
  let liveSource = openedSource;
  const isSourceEdited = () => draft.parts.source !== openedSource;

  function reveal({ file, line, column }: { file: string; line: number; column?: number }, exception?: string): void {
    if (files?.show(file, line)) return;
    // After an edit, the line may contain other code.
    if (exception && !isSourceEdited()) onthrown([{ tone: "bad", text: exception, line, column }]);
    source.goTo(line, column);
  }

  const open: OpenModule = {
    namespace,
    module,
    reveal: isShipped ? undefined : reveal,
    isOutdated: () => liveSource !== openedSource,
    async checkSource() {
      const latest = await fetchResource("module", `${namespace}/${module}`, view.signal);
      liveSource = normalizeNewlines(latest?.resource.source);
    },
  };
  const filter = { namespace, module };
  const profile = stored && canWrite ? profiler(open, view.signal) : undefined;
  const [traffic, exceptions] = stored
    ? await Promise.all([trafficSection(filter, view.signal), exceptionsPanel(open, view.signal)])
    : [];
  const isUnused = references?.used_by_count === 0 && !stored?.resource.schedule && !stored?.resource.consumes;
  const newRoute = href(["resources", "new"], { kind: "route", namespace, module });
  const addRouteNotice = h(
    "div",
    { class: "notice info heading" },
    "No route sends requests to this module yet.",
    h("a", { class: "button", href: newRoute }, "Add a route"),
  );
  view.title(key ? `module ${key}` : "New module");
  setChildren(
    view.root,
    heading(
      key ? [h("span", { class: "muted" }, "module "), key] : "New module",
      stored && h("a", { class: "button", href: href(["logs"], filter) }, "Logs"),
      profile?.button,
      canWrite && actionButtons(draft),
    ),
    canWrite && references?.from_file && h("p", { class: "notice info" }, FROM_FILE_NOTICE),
    canWrite && isUnused && addRouteNotice,
    profile?.element,
    traffic,
    exceptions?.element,
    h(
      "div",
      { class: "workbench module" },
      h(
        "div",
        { class: "stack" },
        !key &&
          h(
            "div",
            { class: "toolbar" },
            field("Name", nameInputs["/name"]),
            field("Namespace", nameInputs["/namespace"]),
          ),
        packageName && h("p", { class: "notice info" }, withInlineCode(packageNotice(packageName, isShipped))),
        !isShipped && (files?.element ?? source.element),
        settingsSection,
      ),
      h(
        "div",
        { class: "stack" },
        canWrite && testPanel(draft, { editor: source, files }, testRunMode, sample, onthrown),
        key &&
          stored && [
            detailsPanel(stored.resource, references),
            canWrite && h("div", { class: "row" }, deleteButton("module", key, stored, references?.from_file)),
          ],
      ),
    ),
    stored && moduleLogPanel(filter, view.signal),
  );
  if (canWrite) draft.start();
  else if (stored) draft.subject.showBuffers(toBuffers(stored.resource));
  // The files are those of the stored source, so an unsaved edit opens in the editor.
  if (isSourceEdited()) files?.show("");
  const line = Number(view.query.get("line"));
  const file = view.query.get("file") ?? "";
  if (line > 0) reveal({ file, line }, exceptions?.thrownAt(file, line));
}
