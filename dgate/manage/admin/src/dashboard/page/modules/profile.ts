// Records a CPU profile of a module, and shows its costliest functions.

import { isAbort, onThisNode, request } from "../api.ts";
import { type Child, h, setChildren } from "../dom.ts";
import { formatMillis, formatPercent } from "../format.ts";
import { button, type Column, emptyMessage, errorNotice, panel, qualified, table } from "../ui.ts";
import { locationLink, type OpenModule } from "./location.ts";

const SECONDS = 10;
const SHOWN_FUNCTIONS = 10;

interface ProfiledFunction {
  name: string;
  module: string;
  /** Null for native functions, like `line`. */
  file: string | null;
  line: number | null;
  self_ms: number;
  total_ms: number;
}

interface Recording {
  cpu_ms: number;
  truncated: boolean;
  /** Sorted by `self_ms`, highest first. */
  functions: ProfiledFunction[];
  /** The contents of a `.cpuprofile` file. */
  profile: object;
}

const COLUMNS: Column[] = [
  "Function",
  "Source",
  { title: "Share", number: true },
  { title: "Self time", number: true },
  { title: "Total time", number: true },
];

function download(name: string, profile: object): void {
  const url = URL.createObjectURL(new Blob([JSON.stringify(profile)], { type: "application/json" }));
  h("a", { href: url, download: name }).click();
  URL.revokeObjectURL(url);
}

function renderRecording({ cpu_ms, truncated, functions, profile }: Recording, open: OpenModule): Child {
  if (cpu_ms === 0) return emptyMessage("No samples", "Send requests to the module while the profile is recorded.");
  const rows = functions
    .slice(0, SHOWN_FUNCTIONS)
    .map(({ name, module, file, line, self_ms, total_ms }) => [
      h("code", {}, name || "(anonymous)"),
      file && line ? locationLink({ module, file, line }, open) : h("span", { class: "muted" }, "built in"),
      formatPercent(self_ms / cpu_ms),
      formatMillis(self_ms),
      formatMillis(total_ms),
    ]);
  const summary = [
    `Sampled ${formatMillis(cpu_ms)} of running time in ${SECONDS} seconds. `,
    truncated && "There were too many different stacks to record them all. ",
    "Open the file in Chrome DevTools or VS Code for a flame chart.",
  ];
  const save = button("Download", () => download(`${open.module}.cpuprofile`, profile));
  return [
    table("Costliest functions", COLUMNS, rows),
    h("div", { class: "body row spread" }, h("span", { class: "muted" }, summary), save),
  ];
}

/** Creates the button, and the element in which its results appear. Leaving the view cancels a recording. */
export function profiler(open: OpenModule, signal: AbortSignal): { button: HTMLElement; element: HTMLElement } {
  const element = h("div", { "aria-live": "polite" });
  const show = (...content: Child[]) =>
    setChildren(element, panel(qualified("CPU profile", `of live traffic${onThisNode()}`), content));

  async function record(): Promise<void> {
    const controller = new AbortController();
    const cancel = button("Cancel", () => controller.abort());
    show(h("div", { class: "body row spread" }, `Recording for ${SECONDS} seconds…`, cancel));
    element.scrollIntoView({ block: "nearest" });
    const json = { namespace: open.namespace, module: open.module, duration: `${SECONDS}s` };
    try {
      const options = { json, signal: AbortSignal.any([signal, controller.signal]) };
      const { data } = await request<Recording>("POST", "profile", options);
      await open.checkSource();
      show(renderRecording(data, open));
    } catch (error) {
      if (isAbort(error)) setChildren(element);
      else show(errorNotice(error));
    }
  }

  return { button: button("Record profile", record), element };
}
