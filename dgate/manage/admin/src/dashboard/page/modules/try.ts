// The module test panel. It runs the editor's unsaved source against a request, and shows the response and log output.

import { get, isAbort, path, request } from "../api.ts";
import { type Child, fill, h } from "../dom.ts";
import type { Editor, Mark } from "../editor/code.ts";
import type { Draft, Position } from "../editor/draft.ts";
import { linkTo, loadFromSession, pathOf, type Summary, saveToSession } from "../editor/stored.ts";
import { count, seconds } from "../format.ts";
import { badge, button, field, panel, problem, select, sentence } from "../ui.ts";
import type { TestRunMode } from "./mode.ts";

interface Entry {
  kind: string;
  level: string;
  module: string | null;
  message: string;
  source_position: Position | null;
}

interface TestRunResult {
  route: string | null;
  mode: "plugin" | "module";
  response: { status: number; headers: string[][]; body: string | null; bytes: number; truncated: boolean } | null;
  error: string | null;
  duration_ms: number;
  log: Entry[];
  log_dropped: number;
}

const METHODS = ["GET", "POST", "PUT", "PATCH", "DELETE", "HEAD", "OPTIONS"];

const SANDBOX_NOTES = [
  "The modules of the matching route run, but no other plugins. Without such a route, this module runs alone.",
  "An echo server responds to service and fetch requests, unless you allow network access.",
  "The module reads the real documents. Its writes are discarded, and secrets are placeholders.",
  "Live traffic, metrics and the configuration do not change.",
];

/** Builds a sample request that matches the first route using the module. */
export async function sampleRequest(
  referrers: Summary[],
  signal: AbortSignal,
): Promise<{ method: string; url: string }> {
  const key = referrers.find(({ kind }) => kind === "route")?.key;
  if (!key) return { method: "GET", url: "/" };
  type Route = { namespace: string; paths?: string[]; hosts?: string[]; methods?: string[]; ports?: number[] };
  const route = await get<Route>(pathOf("route", key), {}, signal);
  const { namespace, paths = [], hosts = [], methods = [], ports = [] } = route;
  if (hosts.length === 0 && namespace !== "default") {
    const { items } = await get<{ items: { patterns: string[] }[] }>("domain", { namespace, limit: 10 }, signal);
    hosts.push(...items.flatMap(({ patterns }) => patterns));
  }
  const host = hosts.find((candidate) => !candidate.startsWith("/"))?.replaceAll("*", "www");
  const pattern = paths.find((candidate) => candidate.startsWith("/")) ?? "/";
  const sample = pattern.replace(/\/\*\*$/, "").replace(/\{(?:[^{}]|\{[^{}]*\})*\}|\*/g, "1") || "/";
  const authority = ports.length > 0 ? `${host ?? "localhost"}:${ports[0]}` : host;
  return { method: methods[0] ?? "GET", url: authority ? `http://${authority}${sample}` : sample };
}

/** Creates the panel. `onthrown` receives the exceptions that map to a line in the editor. */
export function tryPanel(
  draft: Draft,
  editor: Editor,
  mode: TestRunMode,
  sample: { method: string; url: string },
  onthrown: (marks: Mark[]) => void,
): HTMLElement {
  const name = `try ${draft.subject.key ?? ""}`;
  const last = { headers: "", body: "", ...sample, ...loadFromSession<object>(name) };
  const method = select(METHODS, last.method);
  const url = h("input", { class: "mono", value: last.url, spellcheck: "false", autocapitalize: "off" });
  const area = (text: string, placeholder?: string) =>
    h("textarea", { class: "mono", rows: 3, spellcheck: "false", placeholder }, text);
  const headers = area(last.headers, "Content-Type: application/json");
  const body = area(last.body);
  const network = h("input", { type: "checkbox" });
  const result = h("div", { class: "stack result" });
  const announcement = h("span", { class: "unseen", role: "status" });

  async function run(scheduled: boolean): Promise<void> {
    try {
      const checked = await draft.valid();
      if (!checked) throw new Error("the module has errors: correct them first");
      const { source } = draft.parts;
      const lines = headers.value.split("\n").filter((line) => line.trim());
      const json = {
        module: checked.resource,
        method: method.value,
        url: url.value.trim().replace(/[^!-~]+/g, encodeURI) || "/",
        headers: lines.map((line) => line.split(/:(.*)/, 2).map((part) => part.trim())),
        body: body.value,
        network: network.checked,
        scheduled,
        ...(!scheduled && mode.options),
      };
      const to = path("module", ...checked.key.split("/"), "try");
      const { data } = await request<TestRunResult>("POST", to, { json, signal: draft.view.signal });
      mode.mark();
      fill(result, outcome(data, checked.key, editor));
      fill(announcement, data.response ? `Response ${data.response.status}` : "The test run has finished");
      const thrown = data.log.filter(({ kind, source_position }) => kind === "exception" && source_position);
      const mark = ({ message, source_position }: Entry): Mark => ({
        tone: "bad",
        text: message.split("\n")[0] ?? "",
        ...source_position,
      });
      if (source === draft.parts.source) onthrown(thrown.map(mark));
    } catch (error) {
      if (isAbort(error)) return;
      mode.mark(error);
      fill(result, problem(error));
    }
  }

  const send = button("Send", () => run(false), "primary");
  send.title = "Ctrl+Enter";
  const onkeydown = (event: KeyboardEvent) => {
    const isWanted = event.ctrlKey || event.metaKey || event.target === url;
    if (event.key !== "Enter" || event.isComposing || !isWanted || document.querySelector("dialog")) return;
    event.preventDefault();
    send.click();
  };
  addEventListener("keydown", onkeydown, { signal: draft.view.signal });
  const job = button("Run scheduled", () => run(true));
  const offerJob = () => (job.hidden = !/\bscheduled\b/.test(draft.parts.source ?? ""));
  editor.input.addEventListener("input", offerJob);
  offerJob();
  const oninput = () =>
    saveToSession(name, { method: method.value, url: url.value, headers: headers.value, body: body.value });
  return panel(
    "Try the unsaved source",
    h(
      "div",
      { class: "body stack", oninput },
      h("div", { class: "request" }, field("Method", method), field("URL", url), send),
      mode.element,
      h(
        "details",
        { open: !!(last.headers || last.body) },
        h("summary", {}, "Headers and body"),
        h("div", { class: "stack" }, field("Headers", headers), field("Body", body)),
      ),
      h(
        "details",
        {},
        h("summary", {}, "What a test run can access"),
        h(
          "ul",
          { class: "muted" },
          SANDBOX_NOTES.map((text) => h("li", {}, text)),
        ),
      ),
      h(
        "div",
        { class: "row spread" },
        h("label", {}, network, " Allow the network: send real service and fetch requests"),
        job,
      ),
      announcement,
      result,
    ),
  );
}

function outcome(result: TestRunResult, key: string, editor: Editor): Child {
  const { route, mode, response, error, duration_ms, log, log_dropped } = result;
  const [namespace, name] = key.split("/");
  const status = response?.status ?? 0;
  const tone = error || status >= 500 ? "bad" : status >= 400 ? "warn" : "good";
  const entry = ({ kind, level, module, message, source_position: at }: Entry) =>
    h(
      "li",
      { class: level === "error" ? "bad" : level === "warn" && "warn" },
      h("span", { class: "muted" }, kind === "console" ? level : kind),
      h("pre", {}, module && module !== name && `${module}: `, message),
      at && h("button", { type: "button", onclick: () => editor.goTo(at.line, at.column) }, `Line ${at.line}`),
    );
  return [
    h(
      "div",
      { class: "row" },
      badge(status || (error ? "Failed" : "Done"), tone),
      h("span", { class: "muted" }, seconds(duration_ms / 1000)),
      response && h("span", { class: "muted" }, `${response.truncated ? "first " : ""}${count(response.bytes)} bytes`),
      response && h("span", { class: "muted" }, mode === "plugin" ? "as a plugin" : "as a route module"),
      response &&
        (route
          ? h("span", { class: "muted" }, "route ", linkTo({ kind: "route", key: `${namespace}/${route}` }, route))
          : h("span", { class: "muted" }, "alone, without a route")),
    ),
    error && !log.some(({ kind }) => kind === "exception") && h("p", { class: "notice bad" }, sentence(error)),
    log.length > 0 && h("ul", { class: "entries", "aria-label": "Log", tabindex: 0 }, log.map(entry)),
    log_dropped > 0 && h("p", { class: "muted" }, `${count(log_dropped)} more entries were dropped.`),
    response &&
      h(
        "pre",
        { class: "code response", role: "group", "aria-label": "Response", tabindex: 0 },
        response.headers.map(([name, value]) => [h("span", { class: "muted" }, `${name}: `), value, "\n"]),
        response.headers.length > 0 && "\n",
        response.body === null ? h("span", { class: "muted" }, "The body is not text.") : readable(response.body),
      ),
  ];
}

/** Indents JSON, unless parsing would change one of its values. */
function readable(text: string): string {
  try {
    const value = JSON.parse(text);
    if (JSON.stringify(value) === text.trim()) return JSON.stringify(value, null, 2);
  } catch {}
  return text;
}
