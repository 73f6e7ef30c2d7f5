// Computes the resource changes between two revisions, and renders diffs for the revision and rollout views.

import { ApiError, get, path } from "../api.ts";
import { type Child, h } from "../dom.ts";
import { diffView, onlyMapDiffers, withoutSourceMap } from "../editor/diff.ts";
import { withSummaries } from "../editor/openapi.ts";
import { toYaml } from "../editor/yaml.ts";
import { formatCount } from "../format.ts";
import { resourceHref } from "../router.ts";
import { badge, button, emptyMessage, panel } from "../ui.ts";

/** A change to one resource. `before` or `after` is `null` if the resource does not exist. List responses omit both. */
export interface Change {
  kind: string;
  key: string;
  op?: string;
  before?: unknown;
  after?: unknown;
}

export interface Revision {
  id: number;
  created_at: string;
  author: string;
  message: string;
  rollout?: number;
  change_count: number;
  changes: Change[];
}

export const resourceLabel = ({ kind, key }: Change) => `${kind} ${key}`;

/** Fetches a revision's changes, or none if it affects only namespaces that the user cannot read. */
async function fetchChanges(id: number, signal: AbortSignal): Promise<Change[]> {
  try {
    return (await get<Revision>(path("revision", id), {}, signal)).changes;
  } catch (error) {
    if (error instanceof ApiError && error.code === "forbidden") return [];
    throw error;
  }
}

/** Returns the net changes from revision `from` to revision `to`, in either direction. */
export async function fetchChangesBetween(from: number, to: number, signal: AbortSignal): Promise<Change[]> {
  const first = Math.min(from, to) + 1;
  const last = Math.max(from, to);
  const all = new Map<string, Change>();
  for (let id = first; id <= last; id += 6) {
    const ids = Array.from({ length: Math.min(6, last - id + 1) }, (_, at) => id + at);
    for (const change of (await Promise.all(ids.map((id) => fetchChanges(id, signal)))).flat()) {
      const { kind, key, before } = all.get(resourceLabel(change)) ?? change;
      all.set(resourceLabel(change), { kind, key, before, after: change.after });
    }
  }
  const changes = [...all.values()].filter(({ before, after }) => before || after);
  return from < to ? changes : changes.map((change) => ({ ...change, before: change.after, after: change.before }));
}

/** Whether the fields that the Admin API returns are the same. Sensitive fields may still differ. */
export const looksSame = ({ before, after }: Change) => JSON.stringify(before) === JSON.stringify(after);

function toDiffText(kind: string, spec: unknown): string {
  if (!spec) return "";
  const { source } = spec as { source?: unknown };
  return toYaml(
    kind === "module" && typeof source === "string"
      ? { ...spec, source: withoutSourceMap(source) }
      : withSummaries(spec),
  );
}

function renderDiff(change: Change): HTMLElement {
  const { kind, key, before, after } = change;
  const op = change.op ?? (before ? (after ? "update" : "delete") : "create");
  const old = toDiffText(kind, before);
  const edited = toDiffText(kind, after);
  const name = op === "update" ? h("a", { href: resourceHref(kind, key) }, key) : key;
  const title = [badge(op, op === "create" ? "good" : op === "delete" ? "bad" : "info"), ` ${kind} `, name];
  let content: Child;
  if (old !== edited) content = diffView(old, edited, `Changes of ${resourceLabel(change)}`);
  else if (!looksSame(change)) content = onlyMapDiffers();
  else if (before) content = h("p", { class: "muted" }, "Only sensitive fields differ. They are never shown.");
  return panel(title, content && h("div", { class: "body" }, content));
}

/** Renders a diff for each resource, twenty at a time. */
export function renderDiffs(changes: Change[]): HTMLElement {
  const list = h(
    "div",
    { class: "stack" },
    changes.length === 0 && h("div", { class: "panel" }, emptyMessage("No difference")),
  );
  const add = (from: number) => {
    list.append(...changes.slice(from, from + 20).map(renderDiff));
    if (changes.length <= from + 20) return;
    const more = button(`Show more (${formatCount(changes.length - from - 20)} left)`, () => {
      more.remove();
      add(from + 20);
    });
    list.append(more);
  };
  add(0);
  return list;
}

/** Summarizes the first two changes on one line. */
export function summarizeChanges(changes: Change[], total = changes.length): string {
  const descriptions = changes.slice(0, 2).map((change) => `${change.op} ${resourceLabel(change)}`);
  return descriptions.join(", ") + (total > 2 ? ` and ${formatCount(total - 2)} more` : "");
}
