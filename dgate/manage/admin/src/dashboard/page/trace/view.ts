// The Trace view, which records live requests that match a filter. Leaving the view ends the trace.

import { isAbort, mayWrite, request } from "../api.ts";
import { h, setChildren } from "../dom.ts";
import { plural } from "../format.ts";
import type { View } from "../router.ts";
import { emptyMessage, errorNotice, field, heading, select } from "../ui.ts";
import { type TracedRequest, waterfall } from "./waterfall.ts";

const MINUTES = 5;

type TraceEvent =
  | { name: "started" }
  | { name: "message"; data: TracedRequest }
  | { name: "unreachable"; data: { node: number; reason: string } }
  | { name: "lost"; data: { lost: number } }
  | { name: "end"; data: { reason: string } };

function headerFilter(text: string): Record<string, string> | undefined {
  if (!text.trim()) return undefined;
  const colon = text.indexOf(":");
  if (colon < 1) throw new Error(`\`${text}\` is not a header. Write it as \`name: value\`.`);
  return { [text.slice(0, colon).trim()]: text.slice(colon + 1).trim() };
}

/** The form's fields, and a function that reads their values by their names in the Admin API. */
function filterFields(query: URLSearchParams) {
  const controls = new Map<string, HTMLInputElement | HTMLSelectElement>();
  function add(name: string, label: string, control: HTMLInputElement | HTMLSelectElement): HTMLElement {
    controls.set(name, control);
    return field(label, control);
  }
  const input = (name: string, label: string) =>
    add(name, label, h("input", { value: query.get(name), spellcheck: "false", autocapitalize: "off" }));
  const choice = (name: string, label: string, options: string[]) =>
    add(name, label, select([["", "All"], ...options], query.get(name) ?? ""));
  const fields = [
    input("namespace", "Namespace"),
    input("route", "Route"),
    input("service", "Service"),
    input("consumer", "Consumer"),
    input("path", "Path prefix"),
    input("client", "Client IP or CIDR"),
    add("header", "Header", h("input", { placeholder: "name: value", spellcheck: "false", autocomplete: "off" })),
    choice("status", "Status", ["2xx", "3xx", "4xx", "5xx"]),
    choice("min_latency", "Minimum latency", ["50ms", "100ms", "250ms", "500ms", "1s", "5s"]),
    add("count", "Requests", select(["1", "5", "20", "100"], query.get("count") || "5")),
  ];
  const values = () => Object.fromEntries([...controls].map(([name, { value }]) => [name, value.trim() || undefined]));
  return { fields, values };
}

export function show(view: View): void {
  if (!mayWrite("route")) {
    const reason = emptyMessage(
      "Tracing requires write access",
      "A trace shows the headers of other people's requests.",
    );
    setChildren(view.root, heading("Trace"), h("div", { class: "panel" }, reason));
    return;
  }
  const { fields, values } = filterFields(view.query);
  const state = h("span", { class: "muted", role: "status" });
  const toggle = h("button", { class: "primary" }, "Start trace");
  const notices = h("div", { class: "stack" });
  const results = h("div", { class: "stack" });
  const about = "See what each plugin changed, and what the upstream received. Bodies are never captured.";
  const hint = h("div", { class: "panel" }, emptyMessage("No requests traced yet", about));
  let running: { controller: AbortController; filter: string } | undefined;

  /** Shows requests as they arrive, until the gateway ends the trace. */
  async function record(signal: AbortSignal): Promise<void> {
    // A header may contain personal data, so it stays out of the URL and the history.
    const { header = "", ...filter } = values();
    view.setQuery({ ...filter, start: undefined });
    const count = Number(filter.count);
    const lostNotice = h("p", { class: "notice warn" });
    let lost = 0;
    let hasEnded = false;
    function receive(event: TraceEvent): void {
      if (event.name === "message") {
        hint.hidden = true;
        results.append(waterfall(event.data, results.childElementCount === 0));
      } else if (event.name === "unreachable") {
        notices.append(h("p", { class: "notice warn" }, `Node ${event.data.node} is not traced: ${event.data.reason}`));
      } else if (event.name === "lost") {
        lost += event.data.lost;
        setChildren(lostNotice, `Dropped ${plural(lost, "request")}, because this page could not keep up.`);
        notices.append(lostNotice);
      } else if (event.name === "end") {
        hasEnded = true;
        const isExpired = event.data.reason === "duration";
        if (isExpired) notices.append(h("p", { class: "notice" }, `The trace ended after ${MINUTES} minutes.`));
      }
      setChildren(
        state,
        h("i", { class: "recording" }),
        `Waiting for ${plural(count - results.childElementCount, "request")}`,
      );
    }
    const json = { ...filter, count, headers: headerFilter(header), duration: `${MINUTES}m` };
    await request("POST", "trace", { json, signal, onEvent: (event) => receive(event as TraceEvent) });
    if (!hasEnded) throw new Error("The connection to the gateway was closed, which ended the trace.");
  }

  async function start(): Promise<void> {
    running?.controller.abort();
    const controller = new AbortController();
    running = { controller, filter: JSON.stringify(values()) };
    setChildren(toggle, "Stop");
    for (const element of [state, notices, results]) setChildren(element);
    hint.hidden = false;
    try {
      await record(AbortSignal.any([view.signal, controller.signal]));
    } catch (error) {
      if (!isAbort(error)) notices.append(errorNotice(error));
    }
    if (running?.controller !== controller) return;
    running = undefined;
    setChildren(toggle, "Start trace");
    setChildren(state, `Traced ${plural(results.childElementCount, "request")}`);
  }

  /** Enter in a filter starts a trace, or restarts it if the filters have changed. Only the button stops it. */
  function onsubmit(event: SubmitEvent): void {
    event.preventDefault();
    if (running && event.submitter === toggle) running.controller.abort();
    else if (running?.filter !== JSON.stringify(values())) void start();
  }

  // Enter activates the form's first button, which must not be the toggle.
  const defaultButton = h("button", { hidden: true });
  const filters = h("div", { class: "trace-filters" }, fields);
  setChildren(
    view.root,
    h("form", { class: "stack", onsubmit }, defaultButton, heading("Trace", state, toggle), filters),
    notices,
    hint,
    results,
  );
  if (view.query.has("start")) void start();
}
