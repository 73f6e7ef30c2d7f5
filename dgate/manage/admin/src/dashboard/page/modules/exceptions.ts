// The panel with a module's latest exceptions, grouped by source line.

import { get, isAbort, onThisNode, path, poll } from "../api.ts";
import { type Child, h, patchChildren, setChildren } from "../dom.ts";
import { formatAge, plural, timeElement } from "../format.ts";
import { requestHref } from "../logs/lines.ts";
import { badge, descriptionList, errorNotice, panel, qualified } from "../ui.ts";
import { formatLocation, locationLink, type OpenModule, type SourceLocation } from "./location.ts";

export interface ExceptionGroup {
  location: SourceLocation | null;
  count: number;
  first_at: string;
  last_at: string;
  /** False if an earlier version or the candidate of a rollout threw the exceptions. */
  is_live: boolean;
  hook: string;
  /** The latest exception with its stack. */
  message: string;
  exchange_id: string;
}

/** The start of the exception on one line, without its stack. */
export const headline = ({ message }: ExceptionGroup) =>
  message
    .replace(/\n {4}at .*/s, "")
    .replace(/\s+/g, " ")
    .slice(0, 300);

/** Identifies a group across polls. */
const keyOf = ({ location, first_at, hook }: ExceptionGroup) =>
  `${first_at} ${location ? formatLocation(location) : hook}`;

function locationCell(group: ExceptionGroup, open: OpenModule): Child {
  const { location, is_live } = group;
  if (!location) return h("span", { class: "muted" }, "No stack");
  // The line numbers of another version do not match the stored source.
  return is_live
    ? locationLink(location, open, headline(group))
    : h("code", { class: "muted" }, formatLocation(location));
}

/** Resolves once the exceptions have loaded. The panel is hidden while there are none. */
export async function exceptionsPanel(open: OpenModule, signal: AbortSignal) {
  const title = qualified("Latest exceptions", `by source line, since startup${onThisNode()}`);
  const element = h("div", { class: "live" });
  const expanded = new Set<string>();
  let liveGroups: ExceptionGroup[] = [];

  function item(group: ExceptionGroup): HTMLElement {
    const key = keyOf(group);
    const ontoggle = ({ target }: Event) =>
      (target as HTMLDetailsElement).open ? expanded.add(key) : expanded.delete(key);
    const request = h("a", { href: requestHref(group.exchange_id, group.last_at) }, group.exchange_id);
    return h(
      "li",
      { "data-key": `${key} ${group.is_live}` },
      h("div", {}, locationCell(group, open)),
      h(
        "details",
        { open: expanded.has(key), ontoggle },
        h("summary", { class: group.is_live ? "bad" : "muted" }, headline(group)),
        h("pre", { class: "code" }, group.message),
        descriptionList([
          ["In", group.hook],
          ["First", timeElement(group.first_at)],
          ["Latest", timeElement(group.last_at)],
          ["Latest request", request],
        ]),
      ),
      h("div", {}, !group.is_live && badge("other version")),
      h("div", { class: "number" }, plural(group.count, "time")),
      h("div", { class: "number muted" }, formatAge(group.last_at)),
    );
  }

  await poll(signal, 5000, async () => {
    const endpoint = path("module", open.namespace, open.module, "exceptions");
    const { items } = await get<{ items: ExceptionGroup[] }>(endpoint, {}, signal);
    const live = items.filter(({ is_live }) => is_live);
    if (live.some((group) => !liveGroups.some((known) => keyOf(known) === keyOf(group)))) await open.checkSource();
    liveGroups = live;
    // Sorting by the latest occurrence would move the rows at every poll.
    items.sort((a, b) => Number(b.is_live) - Number(a.is_live) || b.first_at.localeCompare(a.first_at));
    const list = h("ul", { class: "exceptions", "aria-label": "Latest exceptions" }, items.map(item));
    patchChildren(element, items.length > 0 && panel(title, list));
  }).catch((error) => isAbort(error) || setChildren(element, panel(title, errorNotice(error))));
  return {
    element,
    /** Returns the exception that the live version has thrown at a line of its own source. */
    thrownAt(file: string, line: number): string | undefined {
      const group = liveGroups.find(
        ({ location: at }) => at?.module === open.module && at.file === file && at.line === line,
      );
      return group && headline(group);
    },
  };
}
