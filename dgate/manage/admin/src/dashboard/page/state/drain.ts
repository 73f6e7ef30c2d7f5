// Drains and restores an endpoint. As for `dgate drain`, the gateway decides whether draining is safe, and reports the
// progress.

import { ApiError, get, type Page, request } from "../api.ts";
import { type Child, h } from "../dom.ts";
import { FROM_FILE_NOTICE, resourcePath } from "../editor/stored.ts";
import { formatDuration } from "../format.ts";
import type { Revision } from "../revisions/changes.ts";
import { navigate } from "../router.ts";
import { badge, button, dialog, errorNotice, field, sentence, toast, withInlineCode } from "../ui.ts";
import type { Warning } from "./access.ts";

export interface Drain {
  state: "draining" | "drained" | "sticky_only" | "weight_ignored";
  detail: string;
}

interface Stream {
  client?: string;
  route?: string;
  age_seconds: number;
}

/** One node's requests in flight. */
export interface NodeLoad {
  endpoints?: { url: string; streams?: Stream[] }[];
}

interface WeightedUrl {
  url: string;
  weight?: number;
}

const MAX_LISTED_STREAMS = 5;

export const drainBadge = ({ state }: Drain) =>
  badge(state.replaceAll("_", " "), state === "drained" ? "info" : "warn");

/** Lists the oldest streams that keep an endpoint from being drained. */
export function openStreams(nodes: NodeLoad[], url: string): Child {
  const matching = nodes.flatMap(({ endpoints = [] }) => endpoints).filter((endpoint) => endpoint.url === url);
  const all = matching.flatMap(({ streams = [] }) => streams).sort((a, b) => b.age_seconds - a.age_seconds);
  return all.slice(0, MAX_LISTED_STREAMS).map(({ client, route, age_seconds }) => {
    const parts = [client && `from ${client}`, route && `on route ${route}`, `for ${formatDuration(age_seconds)}`];
    return h("div", { class: "muted" }, `Open ${parts.filter(Boolean).join(" ")}`);
  });
}

const warningNotice = (text: string) => h("p", { class: "notice warn" }, sentence(text));

async function confirmDrain(key: string, url: string, isFromFile: boolean): Promise<boolean> {
  const send = (force: boolean, dry_run?: true) =>
    request<{ warnings?: Warning[] }>("POST", `${resourcePath("service", key)}/drain`, {
      json: { url, force },
      query: { dry_run, message: `Drain ${url}` },
    });
  let objection: ApiError | undefined;
  const preview = await send(false, true).catch((error) => {
    if (!(error instanceof ApiError && error.code === "no_healthy_endpoint")) throw error;
    objection = error;
    return send(true, true);
  });
  const warnings = (preview.data.warnings ?? []).map(({ detail }) => detail);
  const effect = `This sets the weight of \`${url}\` to 0 in a new revision. Requests in flight can finish.`;
  return dialog({
    title: "Drain this endpoint?",
    body: [
      h("p", {}, withInlineCode(effect)),
      objection && errorNotice(objection),
      warnings.map(warningNotice),
      isFromFile && warningNotice(FROM_FILE_NOTICE),
    ],
    confirm: objection ? "Drain anyway" : "Drain",
    danger: true,
    action: () => send(!!objection),
  });
}

const expanded = (entry: string | WeightedUrl) => (typeof entry === "string" ? { url: entry } : entry);

interface Service {
  urls?: (string | WeightedUrl)[];
}

/** Finds an endpoint's last weight above 0 in the service's history. */
async function fetchPreviousWeight(key: string, url: string): Promise<number | undefined> {
  let cursor: string | null = null;
  do {
    const page: Page<Revision> = await get("revision", { kind: "service", key, limit: 20, cursor });
    for (const { before } of page.items.flatMap(({ changes }) => changes)) {
      const endpoint = (before as Service | null)?.urls?.map(expanded).find((entry) => entry.url === url);
      if (!endpoint) return;
      if (endpoint.weight !== 0) return endpoint.weight ?? 1;
    }
    cursor = page.next;
  } while (cursor);
}

async function confirmRestore(key: string, url: string, isFromFile: boolean): Promise<boolean> {
  const path = resourcePath("service", key);
  const { data, etag = "" } = await request<Service>("GET", path);
  const { urls = [] } = data;
  const isTarget = (entry: string | WeightedUrl) => expanded(entry).url === url;
  if (!urls.some(isTarget)) throw new Error(`\`${url}\` is no longer an endpoint of this service`);
  const weight = await fetchPreviousWeight(key, url);
  const input = h("input", { type: "number", min: 1, value: weight, required: true });
  const action = () =>
    request("PATCH", path, {
      json: {
        urls: urls.map((entry) => (isTarget(entry) ? { ...expanded(entry), weight: input.valueAsNumber } : entry)),
      },
      type: "application/merge-patch+json",
      // The patch replaces the whole list, which must not undo a concurrent change.
      headers: { "if-match": etag },
      query: { message: `Restore ${url}` },
    });
  const body = [
    h("p", {}, withInlineCode(`\`${url}\` will receive requests again.`)),
    field("Weight", input),
    h(
      "p",
      { class: "muted" },
      weight ? `Its weight was ${weight} before the drain.` : "The history has no earlier weight.",
    ),
    isFromFile && warningNotice(FROM_FILE_NOTICE),
  ];
  return dialog({ title: "Restore this endpoint?", body, confirm: "Restore", action });
}

/** The button that drains an endpoint, or restores a drained one. */
export function drainButton(key: string, { url, weight }: WeightedUrl, isFromFile: boolean): HTMLElement {
  const isDrained = weight === 0;
  const label = isDrained ? "Restore…" : "Drain…";
  const confirm = isDrained ? confirmRestore : confirmDrain;
  const element = button(label, async () => {
    if (!(await confirm(key, url, isFromFile))) return;
    toast(`${isDrained ? "Restored" : "Draining"} ${url}.`);
    navigate(location.hash);
  });
  // A refresh can move another endpoint into this row, and must then replace the listener.
  element.dataset.key = `${label} ${url}`;
  return element;
}
