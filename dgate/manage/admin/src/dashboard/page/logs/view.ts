// The Logs view. It polls for new lines every two seconds, because streaming would make a busy gateway format and send
// a line for every request.

import { get, isAbort, type Page, poll } from "../api.ts";
import { fill, h } from "../dom.ts";
import { clock, plural } from "../format.ts";
import type { View } from "../router.ts";
import { button, empty, field, heading, problem, select } from "../ui.ts";
import { type Line, lines, row } from "./lines.ts";
import { showRequest } from "./request.ts";

/** The server-side filters. `q`, `from` and `to` are applied in the browser. */
const FILTERS = [
  "namespace",
  "route",
  "service",
  "module",
  "level",
  "status",
  "consumer",
  "trace_id",
  "since",
  "min_latency",
];
const PAGE = 100;
/** Maximum number of rows in live mode, above which the oldest rows are dropped. */
const MAX_LIVE_ROWS = 300;

interface LogPage extends Page<Line> {
  /** Set if older matching lines may have been evicted. */
  complete_since?: string;
}

export async function show(view: View): Promise<void> {
  const id = view.path[0] ?? view.query.get("request");
  if (id) return showRequest(view, id);

  const queryParam = (name: string) => view.query.get(name) ?? "";
  const body = h("tbody");
  const notes = h("div");
  const below = h("div");
  const chips = h("div", { class: "row" });
  const state = h("span", { class: "muted live" });
  const table = lines("Log lines", body);
  let live = true;
  let controller = new AbortController();

  const toggle = button("Pause", () => {
    setLive(!live);
    if (live) return load();
  });

  function setLive(value: boolean): void {
    live = value;
    fill(toggle, live ? "Pause" : "Resume");
    fill(state, live ? "Live" : "Paused");
  }

  /**
   * Whether the user is hovering over, focusing or selecting rows. Updates pause meanwhile, so that the rows do not
   * move.
   */
  function isInUse(): boolean {
    const selection = getSelection();
    const isSelected = !!selection && !selection.isCollapsed && body.contains(selection.anchorNode);
    return isSelected || body.matches(matchMedia("(hover)").matches ? ":hover, :focus-within" : ":focus-within");
  }

  async function load(): Promise<void> {
    controller.abort();
    controller = new AbortController();
    const signal = AbortSignal.any([view.signal, controller.signal]);
    const words = queryParam("q").toLowerCase().split(/\s+/).filter(Boolean);
    const from = Date.parse(queryParam("from"));
    const to = Date.parse(queryParam("to"));
    const isScan = words.length > 0 || from > 0 || to > 0;
    const filters = Object.fromEntries(FILTERS.map((name) => [name, queryParam(name)]));
    const query = { ...filters, limit: isScan ? 1000 : PAGE };
    const matches = (line: Line) => {
      const time = Date.parse(line.time);
      const displayText = `${line.namespace ?? ""}/${line.module ?? line.route ?? ""} ${line.host ?? ""}${line.path ?? ""}`;
      const text = words.length ? [...Object.values(line), displayText].join(" ").toLowerCase() : "";
      return !(time < from || time > to) && words.every((word) => text.includes(word));
    };
    // Log lines have no IDs, so deduplicate them by content.
    const identity = (line: Line) => `${line.time} ${line.exchange_id} ${line.message}`;
    let seen = new Set<string>();
    /** Older matching lines that have been fetched but not yet displayed. */
    let waiting: Line[] = [];
    let cursor: string | null = null;

    const read = (cursor?: string) => get<LogPage>("logs", { ...query, cursor }, signal);

    function begin(page: Page<Line>): void {
      waiting = page.items.filter(matches);
      cursor = page.next;
    }

    async function older(): Promise<HTMLElement[]> {
      while (waiting.length < PAGE && cursor) {
        const page = await read(cursor);
        waiting.push(...page.items.filter(matches));
        cursor = page.next;
      }
      return waiting.splice(0, PAGE).map((line) => row(line, true));
    }

    const more = button("Show older lines", async () => {
      setLive(false);
      body.append(...(await older()));
      finish();
    });

    function finish(): void {
      table.hidden = !body.firstChild;
      if (table.hidden) fill(below, empty("No line matches", "The gateway keeps only its newest lines."));
      else if (!waiting.length && !cursor) fill(below);
      else if (!more.isConnected) fill(below, h("div", { class: "body" }, more));
    }

    let isFirst = true;
    async function refresh(): Promise<void> {
      if (!isFirst && !live) return;
      if (!isFirst && isInUse()) return fill(state, "Held while you hover over a line");
      const page = await read();
      if (!isFirst && (!live || isInUse())) return;
      const since = page.complete_since;
      const isIncomplete = since && (queryParam("since") || from < Date.parse(since));
      fill(notes, isIncomplete && h("p", { class: "notice" }, `Lines before ${clock(since)} may have been evicted.`));
      const fresh = page.items.filter((line) => !seen.has(identity(line)));
      const hasGap = fresh.length === page.items.length && page.next !== null;
      const added = fresh.filter(matches);
      seen = new Set(page.items.map(identity));
      const isFull = body.childElementCount + added.length > MAX_LIVE_ROWS;
      if (isFirst || isFull || (hasGap && !isScan)) {
        begin(page);
        fill(body, await older());
      } else {
        body.prepend(...added.map((line) => row(line, true)));
      }
      const missed = !isFirst && hasGap && isScan;
      fill(state, !live ? "Paused" : missed ? `Live, in the newest ${plural(query.limit, "line")}` : "Live");
      isFirst = false;
      finish();
    }

    const remove = (label: string, ...names: string[]) =>
      names.some(queryParam) &&
      button(`${label} ×`, () => change(Object.fromEntries(names.map((name) => [name, undefined]))));
    fill(
      chips,
      remove(`From ${from > 0 ? clock(from) : "the start"} to ${to > 0 ? clock(to) : "now"}`, "from", "to"),
      remove(`Consumer ${queryParam("consumer")}`, "consumer"),
      remove(`Trace ID ${queryParam("trace_id")}`, "trace_id"),
    );
    // Disable live updates for a range with an end time, because no new line can match.
    setLive(!(to > 0));
    fill(notes);
    try {
      await poll(signal, 2000, refresh);
    } catch (error) {
      if (isAbort(error)) return;
      fill(body);
      fill(below);
      fill(notes, problem(error));
    }
  }

  function change(values: Record<string, string | undefined>): Promise<void> {
    view.setQuery(values);
    return load();
  }

  function input(name: string, label: string): HTMLElement {
    let timer: number | undefined;
    const oninput = () => {
      clearTimeout(timer);
      timer = setTimeout(() => change({ [name]: element.value.trim() }), 250);
    };
    const element = h("input", { type: "search", value: queryParam(name), spellcheck: "false", oninput });
    return field(label, element);
  }

  const choice = (name: string, label: string, options: string[]) =>
    field(
      label,
      select([["", "All"], ...options], queryParam(name), (value) => change({ [name]: value })),
    );

  const filters = h(
    "search",
    { class: "filters" },
    input("q", "Text"),
    input("namespace", "Namespace"),
    input("route", "Route"),
    input("service", "Service"),
    input("module", "Module"),
    choice("level", "Minimum level", ["debug", "info", "warn", "error"]),
    choice("status", "Status", ["2xx", "3xx", "4xx", "5xx"]),
    choice("min_latency", "Minimum latency", ["50ms", "100ms", "250ms", "500ms", "1s", "5s"]),
    choice("since", "In the last", ["1m", "5m", "15m", "1h"]),
  );
  table.hidden = true;
  view.root.append(heading("Logs", state, toggle), filters, chips, notes, h("div", { class: "panel" }, table, below));
  await load();
}
