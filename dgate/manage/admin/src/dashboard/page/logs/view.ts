// The Logs view. It polls for new lines every two seconds, because streaming would make a busy gateway format and send
// a line for every request.

import { get, isAbort, type Page, poll } from "../api.ts";
import { h, setChildren } from "../dom.ts";
import { formatTimeOfDay, plural } from "../format.ts";
import { href, type View } from "../router.ts";
import { button, emptyMessage, errorNotice, field, heading, select } from "../ui.ts";
import { fetchAllLines, type LogLine, logRow, logTable } from "./lines.ts";
import { renderRanking } from "./ranking.ts";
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
  "host",
  "field",
  "exchange_id",
  "trace_id",
  "since",
  "min_latency",
];
/** The suggestions for "Group by", which accepts any field. */
const GROUPINGS = ["host", "client", "consumer", "path", "route", "endpoint", "error_kind"];
const PAGE_SIZE = 100;
/** Maximum number of rows in live mode, above which the oldest rows are dropped. */
const MAX_LIVE_ROWS = 300;

interface LogPage extends Page<LogLine> {
  /** Set if older matching lines may have been evicted. */
  complete_since?: string;
}

export async function show(view: View): Promise<void> {
  const id = view.path[0] ?? view.query.get("request");
  if (id) return showRequest(view, id);

  const queryParam = (name: string) => view.query.get(name) ?? "";
  const body = h("tbody");
  const notes = h("div");
  const footer = h("div");
  const chips = h("div", { class: "row" });
  const liveStatus = h("span", { class: "muted live" });
  const table = logTable("Log lines", body);
  let live = true;
  let controller = new AbortController();

  const toggle = button("Pause", () => {
    setLive(!live);
    if (live) return restartPolling();
  });

  const refreshButton = button("Refresh", restartPolling);

  function setLive(value: boolean): void {
    live = value;
    setChildren(toggle, live ? "Pause" : "Resume");
    setChildren(liveStatus, live ? "Live" : "Paused");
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

  /** Cancels the previous poll, and starts polling with the filters in the URL. */
  async function restartPolling(): Promise<void> {
    controller.abort();
    controller = new AbortController();
    const signal = AbortSignal.any([view.signal, controller.signal]);
    const words = queryParam("q").toLowerCase().split(/\s+/).filter(Boolean);
    const from = Date.parse(queryParam("from"));
    const to = Date.parse(queryParam("to"));
    const filtersInBrowser = words.length > 0 || from > 0 || to > 0;
    const filters = Object.fromEntries(FILTERS.map((name) => [name, queryParam(name)]));
    if (filters.status === "failed") Object.assign(filters, { status: "", failed: "true" });
    const groupField = queryParam("group").replaceAll(".", "_");
    const query = { ...filters, limit: filtersInBrowser ? 1000 : PAGE_SIZE };
    const matches = (line: LogLine) => {
      const time = Date.parse(line.time);
      const displayText = `${line.namespace ?? ""}/${line.module ?? line.route ?? ""} ${line.host ?? ""}${line.path ?? ""}`;
      const text = words.length ? [...Object.values(line), displayText].join(" ").toLowerCase() : "";
      return !(time < from || time > to) && words.every((word) => text.includes(word));
    };
    // Log lines have no IDs, so deduplicate them by content.
    const lineKey = (line: LogLine) => `${line.time} ${line.exchange_id} ${line.message}`;
    let seen = new Set<string>();
    /** Older matching lines that have been fetched but not yet displayed. */
    let bufferedLines: LogLine[] = [];
    let cursor: string | null = null;

    const fetchPage = (cursor?: string) => get<LogPage>("logs", { ...query, cursor }, signal);

    function resetPagination(page: Page<LogLine>): void {
      bufferedLines = page.items.filter(matches);
      cursor = page.next;
    }

    async function takeOlderRows(): Promise<HTMLElement[]> {
      while (bufferedLines.length < PAGE_SIZE && cursor) {
        const page = await fetchPage(cursor);
        bufferedLines.push(...page.items.filter(matches));
        cursor = page.next;
      }
      return bufferedLines.splice(0, PAGE_SIZE).map((line) => logRow(line, true));
    }

    const showOlderButton = button("Show older lines", async () => {
      setLive(false);
      body.append(...(await takeOlderRows()));
      updateFooter();
    });

    function updateFooter(): void {
      table.hidden = !body.firstChild;
      if (table.hidden)
        setChildren(footer, emptyMessage("No line matches", "The gateway keeps only its newest lines."));
      else if (!bufferedLines.length && !cursor) setChildren(footer);
      else if (!showOlderButton.isConnected) setChildren(footer, h("div", { class: "body" }, showOlderButton));
    }

    let isFirst = true;
    async function refresh(): Promise<void> {
      if (!isFirst && !live) return;
      if (!isFirst && isInUse()) return setChildren(liveStatus, "Held while you hover over a line");
      const page = await fetchPage();
      if (!isFirst && (!live || isInUse())) return;
      const since = page.complete_since;
      const isIncomplete = since && (queryParam("since") || from < Date.parse(since));
      setChildren(
        notes,
        isIncomplete && h("p", { class: "notice" }, `Lines before ${formatTimeOfDay(since)} may have been evicted.`),
      );
      const fresh = page.items.filter((line) => !seen.has(lineKey(line)));
      /** If this page does not overlap the previous one, lines between the two may have been missed. */
      const hasGap = fresh.length === page.items.length && page.next !== null;
      const added = fresh.filter(matches);
      seen = new Set(page.items.map(lineKey));
      const isFull = body.childElementCount + added.length > MAX_LIVE_ROWS;
      if (isFirst || isFull || (hasGap && !filtersInBrowser)) {
        resetPagination(page);
        setChildren(body, await takeOlderRows());
      } else {
        body.prepend(...added.map((line) => logRow(line, true)));
      }
      const missed = !isFirst && hasGap && filtersInBrowser;
      setChildren(
        liveStatus,
        !live ? "Paused" : missed ? `Live, in the newest ${plural(query.limit, "line")}` : "Live",
      );
      isFirst = false;
      updateFooter();
    }

    async function showRanking(): Promise<void> {
      // Failed and slow requests are kept for longer, so older lines would distort the shares.
      const { complete_since } = await get<LogPage>("logs", { ...filters, limit: 1 }, signal);
      const lines = await fetchAllLines({ ...filters, since: complete_since ?? filters.since }, signal);
      const requests = lines.filter((line) => line.kind === "access" && matches(line));
      const linkTo = (value: string) => {
        const hasOwnFilter = ["host", "consumer", "route", "service", "namespace"].includes(groupField);
        const filter = hasOwnFilter ? { [groupField]: value } : { field: `${groupField}=${value}` };
        return href(["logs"], { ...Object.fromEntries(view.query), ...filter, group: undefined });
      };
      table.hidden = true;
      setChildren(body);
      setChildren(footer, renderRanking(requests, groupField, linkTo));
    }

    const filterChip = (label: string, ...names: string[]) =>
      names.some(queryParam) &&
      button(`${label} ×`, () => setFilters(Object.fromEntries(names.map((name) => [name, undefined]))));
    setChildren(
      chips,
      filterChip(
        `From ${from > 0 ? formatTimeOfDay(from) : "the start"} to ${to > 0 ? formatTimeOfDay(to) : "now"}`,
        "from",
        "to",
      ),
      filterChip(`Consumer ${queryParam("consumer")}`, "consumer"),
      filterChip(`Request ID ${queryParam("exchange_id")}`, "exchange_id"),
      filterChip(`Trace ID ${queryParam("trace_id")}`, "trace_id"),
    );
    // Disable live updates for a range with an end time, because no new line can match.
    setLive(!(to > 0));
    setChildren(notes);
    // A ranking reads the whole buffer, which is too costly to poll.
    toggle.hidden = liveStatus.hidden = !!groupField;
    refreshButton.hidden = !groupField;
    try {
      await (groupField ? showRanking() : poll(signal, 2000, refresh));
    } catch (error) {
      if (isAbort(error)) return;
      setChildren(body);
      setChildren(footer);
      setChildren(notes, errorNotice(error));
    }
  }

  function setFilters(values: Record<string, string | undefined>): Promise<void> {
    view.setQuery(values);
    return restartPolling();
  }

  function textFilter(name: string, label: string, hints?: { placeholder: string; list?: string }): HTMLElement {
    let timer: number | undefined;
    const oninput = () => {
      clearTimeout(timer);
      timer = setTimeout(() => setFilters({ [name]: element.value.trim() }), 250);
    };
    const element = h("input", { type: "search", value: queryParam(name), spellcheck: "false", oninput, ...hints });
    return field(label, element);
  }

  const selectFilter = (name: string, label: string, options: (string | [value: string, label: string])[]) =>
    field(
      label,
      select([["", "All"], ...options], queryParam(name), (value) => setFilters({ [name]: value })),
    );

  const filters = h(
    "search",
    { class: "filters" },
    textFilter("q", "Text"),
    textFilter("namespace", "Namespace"),
    textFilter("route", "Route"),
    textFilter("service", "Service"),
    textFilter("module", "Module"),
    textFilter("host", "Host"),
    textFilter("field", "Field", { placeholder: "tenant=acme" }),
    selectFilter("level", "Minimum level", ["debug", "info", "warn", "error"]),
    selectFilter("status", "Status", ["2xx", "3xx", "4xx", "5xx", ["failed", "Failed"]]),
    selectFilter("min_latency", "Minimum latency", ["50ms", "100ms", "250ms", "500ms", "1s", "5s"]),
    selectFilter("since", "In the last", ["1m", "5m", "15m", "1h"]),
    textFilter("group", "Group by", { placeholder: "host, tenant…", list: "log-groupings" }),
    h(
      "datalist",
      { id: "log-groupings" },
      GROUPINGS.map((value) => h("option", { value })),
    ),
  );
  table.hidden = true;
  view.root.append(
    heading("Logs", liveStatus, toggle, refreshButton),
    filters,
    chips,
    notes,
    h("div", { class: "panel" }, table, footer),
  );
  await restartPolling();
}
