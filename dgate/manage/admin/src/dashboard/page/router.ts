// A hash-based router for URLs of the form `#/VIEW/a/b?q=…`. Using the fragment lets the dashboard work under any path
// prefix without proxy configuration.

import { isAbort, path, type Query, queryString, session } from "./api.ts";
import { h, setChildren } from "./dom.ts";
import { button, dialog, errorNotice, heading, isDialogBusy } from "./ui.ts";

/** The context that the router passes to a view when it opens. */
export interface View {
  root: HTMLElement;
  /** The decoded segments after the name of the view. */
  path: string[];
  query: URLSearchParams;
  /** Aborts when the user leaves the view. */
  signal: AbortSignal;
  title(text: string): void;
  /** Updates the URL's query without re-rendering. An empty value removes the parameter. */
  setQuery(values: Query): void;
  /** Requires confirmation before navigating away while `unsaved` returns true. */
  guard(unsaved: () => boolean): void;
}

export interface ViewEntry {
  title: string;
  load(): Promise<{ show(view: View): void | Promise<void> }>;
}

export const href = (segments: (string | number)[], query?: Query) => `#/${path(...segments)}${queryString(query)}`;

/** The link to a resource by its key: `namespace/name`, or the name of a namespace. */
export function resourceHref(kind: string, key: string): string {
  const parts = key.split("/");
  if (kind === "module") return href(["modules", ...parts]);
  // Encode the ID as one segment, because the router would drop the empty segment in an ID such as `/a`.
  if (kind === "document") return href(["resources", kind, ...parts.slice(0, 2), parts.slice(2).join("/")]);
  return href(["resources", kind, ...(parts.length === 1 ? ["-", key] : parts)]);
}

const KINDS_WITH_A_VIEW = ["route", "service", "consumer", "module"];

function listName(kind = ""): string {
  const hasView = KINDS_WITH_A_VIEW.includes(kind) || (kind === "document" && session.role === "data");
  return hasView ? `${kind}s` : "resources";
}

/** Returns the URL of the list for a resource kind. */
export const listHref = (kind: string) => href([listName(kind)]);

/** Navigates to `target`, or re-renders the view if that is already the current URL. */
export function navigate(target: string): void {
  if (target === location.hash) dispatchEvent(new Event("hashchange"));
  else location.hash = target;
}

function decodeSegment(segment: string): string {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

/** Starts the router, which renders views into `main`. The first entry is the default view. */
export function startRouter(main: HTMLElement, entries: Map<string, ViewEntry>, onshow: (name: string) => void): void {
  let controller: AbortController | undefined;
  let currentHash = location.hash;
  let unsaved = () => false;

  async function show(): Promise<void> {
    const isFirst = !controller;
    controller?.abort();
    controller = new AbortController();
    const { signal } = controller;
    currentHash = location.hash;
    unsaved = () => false;
    const [, hashPath = "", parameters] = /^#?\/?([^?]*)\??(.*)/s.exec(currentHash) ?? [];
    const [name = [...entries.keys()][0] ?? "", ...rest] = hashPath.split("/").filter(Boolean).map(decodeSegment);
    const entry = entries.get(name);
    const root = h("div", { class: "stack" });
    const query = new URLSearchParams(parameters);
    const view: View = {
      root,
      path: rest,
      query,
      signal,
      title(text) {
        if (!signal.aborted) document.title = `${text} · DGate`;
      },
      setQuery(values) {
        if (signal.aborted) return;
        for (const [key, value] of Object.entries(values)) query.set(key, String(value ?? ""));
        history.replaceState(null, "", href([name, ...rest], Object.fromEntries(query)));
        currentHash = location.hash;
      },
      guard(check) {
        if (!signal.aborted) unsaved = check;
      },
    };
    setChildren(main, root);
    onshow(name === "resources" ? listName(rest[0]) : name);
    view.title(entry?.title ?? "Not found");
    if (!isFirst) {
      // Move focus to the new view for keyboard and screen reader users.
      main.focus({ preventScroll: true });
      scrollTo(0, 0);
    }
    const fail = (error: unknown, action: HTMLElement) =>
      setChildren(root, heading(entry?.title ?? "Not found"), errorNotice(error), h("p", {}, action));
    if (!entry) return fail("This page does not exist.", h("a", { href: "#/" }, "Go to the overview"));
    const module = await entry.load().catch(() => undefined);
    if (signal.aborted) return;
    if (!module) {
      const reload = button("Reload", () => location.reload(), "primary");
      return fail("This view could not be loaded. The gateway is unreachable, or it was upgraded.", reload);
    }
    try {
      await module.show(view);
    } catch (error) {
      if (!isAbort(error)) fail(error, button("Try again", show));
    }
  }

  addEventListener("hashchange", async () => {
    if (isDialogBusy()) return history.replaceState(null, "", currentHash || "#/");
    if (unsaved()) {
      const target = location.hash;
      history.replaceState(null, "", currentHash);
      const body = h("p", {}, "Your changes are not saved.");
      if (!(await dialog({ title: "Discard the changes?", body, confirm: "Discard", danger: true }))) return;
      history.replaceState(null, "", target);
    }
    await show();
  });
  addEventListener("beforeunload", (event) => {
    if (unsaved() || isDialogBusy()) event.preventDefault();
  });
  void show();
}
