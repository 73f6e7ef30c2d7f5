// The panels on a queue's page: its backlog, and its messages, which an operator can filter, replay and delete.

import { ApiError, get, mayWrite, type Page, path, poll, request } from "../api.ts";
import { type Child, h, patchChildren, setChildren } from "../dom.ts";
import { linkTo } from "../editor/stored.ts";
import { formatCount, formatDuration, now, plural, timeElement } from "../format.ts";
import { href, type View } from "../router.ts";
import {
  badge,
  button,
  dialog,
  emptyMessage,
  errorNotice,
  field,
  panel,
  select,
  statTile,
  table,
  toast,
  withInlineCode,
} from "../ui.ts";

const STATES = ["ready", "delayed", "dead"] as const;
type MessageState = (typeof STATES)[number];
type Backlog = Record<MessageState | "age_seconds", number>;

interface Message {
  id: string;
  revision: number;
  delivery?: { attempts: number; due?: string; error?: string; dead?: boolean };
}

interface Queue {
  namespace: string;
  collection: string;
}

const PAGE_SIZE = 50;

const ACTIONS = {
  Replay: {
    method: "PATCH",
    json: { delivery: null },
    done: "Replayed",
    effect: "A replayed message is due immediately, and gets all its retries again.",
  },
  Delete: { method: "DELETE", json: undefined, done: "Deleted", effect: "A rollback cannot restore a message." },
};
type Action = keyof typeof ACTIONS;

function stateOf({ delivery }: Message): MessageState {
  if (delivery?.dead) return "dead";
  return delivery?.due && Date.parse(delivery.due) > now() ? "delayed" : "ready";
}

/** A ready message is already due, and may be running. */
const actionsFor = (state: string): Action[] => (state === "ready" ? ["Delete"] : ["Replay", "Delete"]);

/** Asks for confirmation, and then changes each message unless it has changed since it was listed. */
async function confirmAndChange(action: Action, queue: Queue, messages: Message[]): Promise<void> {
  const { method, json, done, effect } = ACTIONS[action];
  // After an error, confirming again continues with the message that failed.
  const remaining = [...messages];
  let skipped = 0;
  const changeAll = async () => {
    for (const { id, revision } of [...remaining]) {
      const options = { json, headers: { "if-match": `"${revision}"` } };
      try {
        await request(method, path("document", queue.namespace, queue.collection, id), options);
      } catch (error) {
        if (!(error instanceof ApiError && error.status === 412)) throw error;
        skipped++;
      }
      remaining.shift();
    }
  };
  const isConfirmed = await dialog({
    title: messages.length === 1 ? `${action} message ${messages[0]?.id}?` : `${action} ${messages.length} messages?`,
    body: h("p", {}, effect),
    confirm: action,
    danger: action === "Delete",
    action: changeAll,
  });
  if (!isConfirmed) return;
  const note = skipped > 0 ? ` Skipped ${skipped} that changed meanwhile.` : "";
  toast(`${done} ${plural(messages.length - skipped, "message")}.${note}`);
}

export async function queuePanels(view: View, queue: Queue): Promise<Child> {
  const { namespace, collection } = queue;
  const canWrite = mayWrite("document", namespace);
  const tiles = h("dl", { class: "tiles" });
  const list = h("div");
  let state = view.query.get("state") ?? "";

  async function loadBacklog(): Promise<void> {
    const { backlog } = await get<{ backlog?: Backlog }>(path("collection", namespace, collection), {}, view.signal);
    patchChildren(
      tiles,
      statTile("Ready", formatCount(backlog?.ready)),
      statTile("Delayed", formatCount(backlog?.delayed)),
      statTile("Dead letters", formatCount(backlog?.dead), !!backlog?.dead),
      statTile("Longest wait", formatDuration(backlog?.age_seconds ?? 0)),
    );
  }

  const reload = () => Promise.all([loadBacklog(), loadMessages()]);

  function actionButton(action: Action, label: string, messages: Message[]): HTMLElement {
    const run = () => confirmAndChange(action, queue, messages).then(reload);
    return button(label, run, action === "Delete" ? "danger" : undefined);
  }

  function renderRow(message: Message): Child[] {
    const { id, delivery } = message;
    const current = stateOf(message);
    const buttons = actionsFor(current).map((action) => actionButton(action, `${action}…`, [message]));
    return [
      linkTo({ kind: "document", key: `${namespace}/${collection}/${id}` }, id),
      badge(current, current === "dead" ? "bad" : undefined),
      delivery?.attempts ?? 0,
      delivery?.due && timeElement(delivery.due),
      delivery?.error,
      ...(canWrite ? [h("div", { class: "row message-actions" }, buttons)] : []),
    ];
  }

  function renderMessages({ items, next }: Page<Message>): Child {
    if (items.length === 0) return emptyMessage(state ? `There are no ${state} messages.` : "The queue is empty.");
    const columns = ["ID", "State", "Attempts", "Due", "Error", ...(canWrite ? ["Actions"] : [])];
    const actions = canWrite && state && items.length > 1 ? actionsFor(state) : [];
    const buttons = actions.map((action) => actionButton(action, `${action} these ${items.length}…`, items));
    const truncation = `These are the first ${items.length}. \`dgate list documents\` shows all messages.`;
    return [
      table("Messages", columns, items.map(renderRow)),
      (next || buttons.length > 0) &&
        h("div", { class: "body row" }, buttons, next && h("span", { class: "muted" }, withInlineCode(truncation))),
    ];
  }

  // The list is not polled, so that no row moves while the user reaches for its button.
  async function loadMessages(): Promise<void> {
    const requested = state;
    const query = { ...queue, state, limit: PAGE_SIZE };
    const content = await get<Page<Message>>("document", query, view.signal).then(renderMessages, errorNotice);
    if (requested === state) setChildren(list, content);
  }

  const filter = select([["", "all"], ...STATES], state, (value) => {
    state = value;
    view.setQuery({ state });
    setChildren(list);
    return loadMessages();
  });
  const create = href(["resources", "new"], { ...queue, kind: "document" });
  await Promise.all([poll(view.signal, 5000, loadBacklog), loadMessages()]);
  return [
    panel("Backlog", tiles),
    panel(
      "Messages",
      h(
        "div",
        { class: "body toolbar" },
        field("State", filter),
        button("Refresh", reload),
        canWrite && h("a", { class: "button", href: create }, "New message"),
      ),
      list,
    ),
  ];
}
