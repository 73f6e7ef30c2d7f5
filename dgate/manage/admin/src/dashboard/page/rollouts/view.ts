// The Rollouts view: the rollout list, and a detail page with steps, statistics, changes and controls.

import { ApiError, get, mayWrite, type Page, path, poll, type Query, request } from "../api.ts";
import { type Child, h, patchChildren, setChildren } from "../dom.ts";
import { candidateStorageKey, draftStorageKey, loadFromSession, saveToSession } from "../editor/stored.ts";
import { formatDuration, now, timeElement } from "../format.ts";
import { type Change, type Revision, renderDiffs, summarizeChanges } from "../revisions/changes.ts";
import { href, navigate, resourceHref, type View } from "../router.ts";
import {
  badge,
  button,
  descriptionList,
  dialog,
  emptyMessage,
  heading,
  sentence,
  type Tone,
  table,
  withInlineCode,
} from "../ui.ts";
import { comparisonPanel, evidencePanel, type Shadow, shadowPanel, type Versions } from "./stats.ts";

interface Rollout {
  id: number;
  namespace: string;
  status: "running" | "paused" | "completed" | "rolled_back" | "aborted";
  steps: string[];
  step: number;
  share: string;
  reason: string | null;
  waiting_for: { code: string; detail: string } | null;
  created_at: string;
  updated_at: string;
  next_at: string | null;
  deadline_at: string | null;
  author: string;
  message: string;
  revision: number | null;
  changes: Change[];
  figures: Versions;
}

const TONES: Partial<Record<Rollout["status"], Tone>> = {
  running: "info",
  paused: "warn",
  completed: "good",
  rolled_back: "bad",
};

const isActive = ({ status }: Rollout) => status === "running" || status === "paused";
const rolloutBadge = ({ status }: Rollout) => badge(status.replace("_", " "), TONES[status]);

/** The buttons that end a wait, by its code. The gateway's own description names CLI commands. */
const AWAITED_BUTTONS: Record<string, string> = { resume: "Resume, Promote or Abort", next: "a click on Next step" };

function describeNextStep(rollout: Rollout): Child {
  const secondsLeft = (Date.parse(rollout.next_at ?? "") - now()) / 1000;
  if (secondsLeft > 0) return `in ${formatDuration(secondsLeft)} at the earliest`;
  const wait = rollout.waiting_for;
  return wait && ["waits for ", AWAITED_BUTTONS[wait.code] ?? withInlineCode(wait.detail)];
}

function renderSteps(rollout: Rollout): HTMLElement {
  const reached = rollout.status === "completed" ? rollout.steps.length + 1 : rollout.step;
  const items = [...rollout.steps, "commit"].map((name, at) => {
    const tone = at < reached ? "done" : at === reached && `reached ${TONES[rollout.status] ?? "muted"}`;
    return h("li", { class: tone, "aria-current": at === reached && "step" }, name);
  });
  return h("ol", { class: "steps", "aria-label": "Steps" }, items);
}

function progressPanel(rollout: Rollout): HTMLElement {
  const { revision, deadline_at } = rollout;
  const active = isActive(rollout);
  const about = descriptionList([
    ["Candidate's share", active && h("strong", {}, rollout.share)],
    ["Next step", active && describeNextStep(rollout)],
    ["Revision", revision && h("a", { href: href(["revisions", revision]) }, `Revision ${revision}`)],
    ["Namespace", rollout.namespace],
    ["Author", rollout.author],
    ["Started", timeElement(rollout.created_at)],
    ["Ended", !active && timeElement(rollout.updated_at)],
    ["Deadline", active && deadline_at && timeElement(deadline_at)],
    ["Message", rollout.message],
  ]);
  return h("div", { class: "panel body stack" }, renderSteps(rollout), about);
}

/** Fetches both versions of a rollout's resources. A revision has them in full, however large they are. */
async function fetchChanges(rollout: Rollout, signal: AbortSignal): Promise<Change[]> {
  const source = rollout.revision ? path("revision", rollout.revision) : path("rollout", rollout.id, "changes");
  try {
    return (await get<Pick<Revision, "changes">>(source, {}, signal)).changes;
  } catch (error) {
    if (error instanceof ApiError && [404, 409].includes(error.status)) return rollout.changes;
    throw error;
  }
}

/** Returns a button that restores the draft, if this tab started the rollout. */
function restoreDraftButton({ changes: [change], status, created_at }: Rollout): Child {
  if (!change || status === "completed") return;
  const { kind, key } = change;
  const candidate = loadFromSession<{ created_at: string; edit: unknown }>(candidateStorageKey(kind, key));
  if (candidate?.created_at !== created_at) return;
  return button("Edit the candidate", () => {
    const name = draftStorageKey(kind, key);
    if (loadFromSession(name)) throw new Error(`${kind} \`${key}\` has another unsaved edit: save or discard it first`);
    if (!saveToSession(name, candidate.edit)) throw new Error("the storage of this tab is full");
    navigate(resourceHref(kind, key));
  });
}

async function showDetails(view: View, id: string): Promise<void> {
  const { signal } = view;
  const content = h("div", { class: "stack" });
  let rollout: Rollout;
  let shadowDiff: Shadow | undefined;
  /** Counts user actions, so that a poll started before an action cannot overwrite its result. */
  let actionCount = 0;

  async function sendAction(action: string, query?: Query): Promise<void> {
    rollout = (await request<Rollout>("POST", path("rollout", id, action), { query })).data;
    actionCount++;
    render();
  }

  function controls(): Child {
    const confirmAction = (confirm: string, text: string, action: string, query?: Query) =>
      dialog({
        title: `${confirm}?`,
        body: h("p", {}, text),
        confirm,
        danger: action === "abort",
        action: () => sendAction(action, query),
      });
    const skip = () => {
      const { steps, step } = rollout;
      const text = steps[step + 1] ? `The next step is ${steps[step + 1]}.` : "The change is then committed.";
      return confirmAction(`End step ${step + 1}`, text, "next", { step });
    };
    const isPaused = () => rollout.status === "paused";
    // Reuse one element for Pause and Resume, so that it keeps focus.
    const toggle = button(isPaused() ? "Resume" : "Pause", () => sendAction(isPaused() ? "resume" : "pause"));
    toggle.dataset.key = "toggle";
    return [
      toggle,
      button("Next step", skip),
      button("Promote", () =>
        confirmAction(`Promote rollout ${id}`, "The candidate immediately receives all requests.", "promote"),
      ),
      button(
        "Abort",
        () => confirmAction(`Abort rollout ${id}`, "The live version gets all requests again.", "abort"),
        "danger",
      ),
    ];
  }

  function render(): void {
    const active = isActive(rollout);
    const canWrite = mayWrite("route", rollout.namespace);
    patchChildren(
      content,
      heading(
        [`Rollout ${id} `, rolloutBadge(rollout)],
        canWrite && (active ? controls() : restoreDraftButton(rollout)),
      ),
      h(
        "div",
        { role: "status" },
        rollout.reason && h("p", { class: `notice ${TONES[rollout.status] ?? ""}` }, sentence(rollout.reason)),
      ),
      progressPanel(rollout),
      evidencePanel(rollout.figures, active),
      comparisonPanel(
        active ? "Statistics for this step" : "Statistics for the last step",
        rollout.namespace,
        rollout.figures,
      ),
      shadowDiff && shadowPanel(shadowDiff),
    );
  }

  view.title(`Rollout ${id}`);
  const first = await get<Rollout>(path("rollout", id), {}, signal);
  const changes = await fetchChanges(first, signal);
  rollout = first;
  await poll(signal, 1000, async () => {
    if (content.firstChild && !isActive(rollout)) return;
    const before = actionCount;
    const fresh = await get<Rollout>(path("rollout", id), {}, signal);
    if (fresh.steps.includes("shadow") && (!shadowDiff || fresh.share === "0%")) {
      shadowDiff = await get<Shadow>(path("rollout", id, "diff"), {}, signal);
    }
    if (before === actionCount) rollout = fresh;
    render();
  });
  setChildren(view.root, content, renderDiffs(changes));
}

export async function show(view: View): Promise<void> {
  if (view.path[0]) return showDetails(view, view.path[0]);
  const list = h("div", { class: "panel history" });
  await poll(view.signal, 2000, async () => {
    const page = await get<Page<Rollout>>("rollout", { limit: 25, cursor: view.query.get("before") }, view.signal);
    const rows = page.items.map((rollout) => [
      h("a", { href: href(["rollouts", rollout.id]), "aria-label": `Rollout ${rollout.id}` }, rollout.id),
      [
        rollout.message && h("div", {}, rollout.message),
        h("div", { class: rollout.message && "muted" }, summarizeChanges(rollout.changes)),
      ],
      rolloutBadge(rollout),
      isActive(rollout) && rollout.share,
      isActive(rollout) && describeNextStep(rollout),
      rollout.author,
      timeElement(rollout.created_at),
    ]);
    const columns = ["Rollout", "Change", "Status", "Share", "Next step", "Author", "Started"];
    const older = page.next && h("a", { class: "button", href: href(["rollouts"], { before: page.next }) }, "Older");
    const how =
      "A rollout serves a change to a growing share of the traffic. To start one, edit a route, service or module, and click Roll out.";
    const none = emptyMessage("No rollouts yet", h("p", {}, how));
    patchChildren(
      list,
      rows.length ? table("Rollouts", columns, rows) : none,
      older && h("div", { class: "body" }, older),
    );
  });
  setChildren(view.root, heading("Rollouts"), list);
}
