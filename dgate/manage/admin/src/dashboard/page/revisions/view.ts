// The Revisions view: history, comparison of any two revisions, undo and rollback.

import { get, mayWrite, type Page, path, poll, request, session } from "../api.ts";
import { type Child, h, patchChildren, setChildren } from "../dom.ts";
import { plural, timeElement } from "../format.ts";
import { href, navigate, type View } from "../router.ts";
import { showNewWarnings, type Warning } from "../state/access.ts";
import {
  badge,
  button,
  descriptionList,
  dialog,
  emptyMessage,
  field,
  heading,
  table,
  toast,
  withInlineCode,
} from "../ui.ts";
import {
  type Change,
  fetchChangesBetween,
  looksSame,
  type Revision,
  renderDiffs,
  summarizeChanges,
} from "./changes.ts";

interface Applied {
  revision: number;
  changes: Change[];
  warnings?: Warning[];
}

const fetchCurrentRevision = async (signal: AbortSignal) =>
  (await get<Page<Revision>>("revision", { limit: 1 }, signal)).revision;

/** Previews a rollback or undo, and applies it after confirmation. */
async function revert(target: { to: number } | { undo: number }, signal: AbortSignal): Promise<void> {
  const isUndo = "undo" in target;
  const actionLabel = isUndo ? `Undo revision ${target.undo}` : `Roll back to revision ${target.to}`;
  const preview = await request<Applied>("POST", "rollback", { query: { dry_run: true }, json: target, signal });
  const { revision: from, changes, warnings = [] } = preview.data;
  if (changes.length === 0) return toast(`There is nothing to change. ${warnings[0]?.detail ?? ""}`);
  const message = h("input", { autofocus: true, placeholder: "Why?" });
  const kept = isUndo ? "Secrets and documents" : "Secrets, documents, credentials and suspensions";
  const previewed = warnings.map(({ detail }) => detail);
  let created = from;
  const confirmed = await dialog({
    title: `${actionLabel}?`,
    wide: true,
    confirm: isUndo ? "Undo" : "Roll back",
    body: [
      h("p", {}, `A new revision changes ${plural(changes.length, "resource")}. ${kept} stay as they are.`),
      previewed.map((detail) => h("p", { class: "notice warn" }, withInlineCode(detail))),
      field("Message", message),
      renderDiffs(changes),
    ],
    async action() {
      // An undo needs no check here, because the gateway rejects it if its resources have changed.
      if (!isUndo && (await fetchCurrentRevision(signal)) !== from) {
        throw new Error("The configuration has changed since this preview. Cancel, and open the preview again.");
      }
      const json = { ...target, message: message.value.trim() || actionLabel };
      const query = { unchanged_since: from };
      const { data } = await request<Applied>("POST", "rollback", { json, query });
      created = data.revision;
      showNewWarnings(data.warnings, previewed);
    },
  });
  if (!confirmed) return;
  const result = isUndo ? `reverts revision ${target.undo}` : `has the resources of revision ${target.to}`;
  toast(`Revision ${created} ${result}.`);
  navigate(href(["revisions", created]));
}

const rollBackButton = (to: number, signal: AbortSignal) =>
  session.canWrite && session.role === "admin" && button(`Roll back to ${to}`, () => revert({ to }, signal));

const undoButton = ({ id, changes }: Revision, signal: AbortSignal) =>
  changes.every(({ kind, key }) => mayWrite(kind, key.split("/")[0] ?? "")) &&
  button(`Undo ${id}`, () => revert({ undo: id }, signal));

function compareForm(from: number, to: number, newest: number): HTMLElement {
  const number = (value: number) => h("input", { type: "number", min: 0, max: newest, required: true, value });
  const first = number(from);
  const second = number(to);
  const onsubmit = (event: Event) => {
    event.preventDefault();
    navigate(href(["revisions", second.valueAsNumber], { from: first.valueAsNumber }));
  };
  const controls = [field("From revision", first), field("To revision", second), h("button", {}, "Compare")];
  return h("form", { class: "toolbar compare", onsubmit }, controls);
}

async function showDetails(view: View, id: string): Promise<void> {
  const { signal } = view;
  const newest = await fetchCurrentRevision(signal);
  if (view.query.get("from")) {
    const from = Number(view.query.get("from"));
    const to = Number(id);
    if (![from, to].every((value) => Number.isInteger(value) && value >= 0 && value <= newest)) {
      throw new Error(`The revisions are numbers from 0 to ${newest}.`);
    }
    const title = `From revision ${from} to ${to}`;
    view.title(title);
    const pending = h("p", { class: "muted", role: "status" }, "Reading the revisions…");
    setChildren(view.root, heading(title), compareForm(from, to, newest), pending);
    const changes = await fetchChangesBetween(from, to, signal);
    // Over several revisions, a resource that looks the same was usually changed and changed back.
    const isShown = (change: Change) => Math.abs(to - from) === 1 || change.kind === "secret" || !looksSame(change);
    return pending.replaceWith(renderDiffs(changes.filter(isShown)));
  }
  const revision = await get<Revision>(path("revision", id), {}, signal);
  const isCurrent = revision.id === newest;
  const rollbackTarget = isCurrent ? revision.id - 1 : revision.id;
  const about = descriptionList([
    ["Time", timeElement(revision.created_at)],
    ["Author", revision.author],
    ["Rollout", revision.rollout && h("a", { href: href(["rollouts", revision.rollout]) }, revision.rollout)],
    ["Message", revision.message],
  ]);
  const compare = href(["revisions", newest], { from: revision.id });
  view.title(`Revision ${id}`);
  setChildren(
    view.root,
    heading(
      [`Revision ${id} `, isCurrent && badge("current", "good")],
      !isCurrent && h("a", { class: "button", href: compare }, "Compare with current"),
      undoButton(revision, signal),
      rollbackTarget > 0 && rollBackButton(rollbackTarget, signal),
    ),
    h("div", { class: "panel body" }, about),
    renderDiffs(revision.changes),
  );
}

export async function show(view: View): Promise<void> {
  if (view.path[0]) return showDetails(view, view.path[0]);
  const { signal } = view;
  const list = h("div", { class: "panel history" });
  let newest = 0;
  await poll(signal, 3000, async () => {
    const page = await get<Page<Revision>>("revision", { limit: 50, cursor: view.query.get("before") }, signal);
    newest = page.revision;
    const rows = page.items.map(({ id, message, changes, change_count, author, created_at }): Child[] => [
      h("a", { href: href(["revisions", id]), "aria-label": `Revision ${id}` }, id),
      [
        message && h("div", {}, message),
        h("div", { class: message && "muted" }, summarizeChanges(changes, change_count)),
      ],
      author,
      timeElement(created_at),
      id === newest ? badge("current", "good") : rollBackButton(id, signal),
    ]);
    const columns = ["Revision", "Change", "Author", "Time", { title: "Action", number: true as const }];
    const older = page.next && h("a", { class: "button", href: href(["revisions"], { before: page.next }) }, "Older");
    patchChildren(
      list,
      rows.length ? table("Revisions", columns, rows) : emptyMessage("No revisions yet", "Each change creates one."),
      older && h("div", { class: "body" }, older),
    );
  });
  setChildren(view.root, heading("Revisions"), newest > 0 && compareForm(newest - 1, newest, newest), list);
}
