// Loads stored resources from the Admin API, renders their metadata, and persists drafts in session storage.

import { ApiError, baseUrl, get, path, request, session } from "../api.ts";
import { type Child, h } from "../dom.ts";
import { timeElement } from "../format.ts";
import { href, resourceHref } from "../router.ts";
import type { Access, AuthBypass } from "../state/access.ts";
import { badge, descriptionList, panel } from "../ui.ts";
import { toYaml } from "./yaml.ts";

export type Resource = Record<string, unknown>;

export interface Stored {
  resource: Resource;
  etag: string;
}

export interface Summary {
  kind: string;
  key: string;
  summary: string;
  tags: string[];
  from_file: boolean;
  access?: Access;
}

export interface References {
  uses: Summary[];
  used_by: Summary[];
  used_by_count: number;
  from_file: boolean;
  sensitive: string | null;
  access?: Access;
  side_doors?: AuthBypass[];
}

export const FROM_FILE_NOTICE =
  "The configuration file declares this resource. A change here lasts until the file changes it, so change the file too.";

/** Builds a resource's API path. Slashes within a document ID are escaped. */
export function resourcePath(kind: string, key: string): string {
  const parts = key.split("/");
  return path(kind, ...(kind === "document" ? [...parts.slice(0, 2), parts.slice(2).join("/")] : parts));
}

/** Fetches a resource, or returns `undefined` if it does not exist. */
export async function fetchResource(kind: string, key: string, signal?: AbortSignal): Promise<Stored | undefined> {
  try {
    const { data, etag = "" } = await request<Resource>("GET", resourcePath(kind, key), { signal });
    return { resource: data, etag };
  } catch (error) {
    if (!(error instanceof ApiError && error.status === 404)) throw error;
  }
}

export const fetchReferences = (kind: string, key: string, signal: AbortSignal) =>
  get<References>(path("references", kind), { key }, signal);

/** Serializes a resource's editable fields as YAML, with the name first. */
export function resourceToYaml(resource: Resource): string {
  const { revision, version, created_at, updated_at, updated_by, owner, warnings, backlog, ...fields } = resource;
  const first = ["name", "id", "collection", "namespace"].filter((name) => name in fields);
  if (Array.isArray(fields.plugins))
    fields.plugins = fields.plugins.map((entry) => (entry?.name ? { name: entry.name, ...entry } : entry));
  return toYaml({ ...Object.fromEntries(first.map((name) => [name, fields[name]])), ...fields });
}

/** Whether JSON parsing may have rounded a large integer, in which case saving would corrupt it. */
export function hasUnsafeInteger(value: unknown): boolean {
  if (typeof value === "number") return Math.abs(value) > Number.MAX_SAFE_INTEGER && Math.abs(value) <= 2 ** 64;
  return typeof value === "object" && value !== null && Object.values(value).some(hasUnsafeInteger);
}

/** Stores a value in session storage, or removes it for `undefined`. Returns false if storage is full or blocked. */
export function saveToSession(name: string, value: unknown): boolean {
  try {
    const key = `dgate.${name} ${baseUrl.pathname}`;
    sessionStorage.removeItem(key);
    if (value !== undefined) sessionStorage.setItem(key, JSON.stringify(value));
    return true;
  } catch {
    return false;
  }
}

export function loadFromSession<T>(name: string): T | undefined {
  try {
    return JSON.parse(sessionStorage.getItem(`dgate.${name} ${baseUrl.pathname}`) ?? "");
  } catch {}
}

export const draftStorageKey = (kind: string, key = "") => `draft ${kind} ${key}`;

/**
 * The storage key for the draft that started a rollout. The draft is kept because the gateway discards a failed
 * candidate.
 */
export const candidateStorageKey = (kind: string, key: string) => `candidate ${kind} ${key}`;

export const linkTo = ({ kind, key }: { kind: string; key: string }, text = key) =>
  h("a", { href: resourceHref(kind, key) }, text);

export function tagLinks(tags: string[], view = "resources"): Child {
  return tags.map((tag) => h("a", { class: "badge", href: href([view], { q: `tag:${tag}` }) }, tag));
}

/**
 * Describes where a resource is defined. A tag such as `source:HTTPRoute/shop/orders` names the object that a
 * controller generated it from.
 */
function describeSource({ tags }: Resource, references: References): Child {
  const tag = (tags as string[] | undefined)?.find((entry) => entry.startsWith("source:"));
  if (references.from_file) return badge("Configuration file", "info");
  return tag ? `from ${tag.slice("source:".length).replace("/", " ")}` : "Admin API";
}

/** Renders a resource's revision metadata and its incoming and outgoing references. */
export function detailsPanel(resource: Resource, references?: References): HTMLElement {
  const { revision, version, updated_at, updated_by, owner, tags } = resource;
  const hasHistory = references && Number(revision) > 0 && session.role !== "data";
  const list = (title: string, items: Summary[], count = items.length) =>
    count > 0 && [
      h("h3", {}, title),
      h(
        "ul",
        { class: "links", "aria-label": title },
        items.map((item) =>
          h(
            "li",
            {},
            h("span", { class: "muted" }, item.kind),
            linkTo(item, item.key.split("/").at(-1)),
            h("span", { class: "muted mono" }, item.summary),
          ),
        ),
        count > items.length && h("li", { class: "muted" }, `and ${count - items.length} more`),
      ),
    ];
  return panel(
    "Details",
    h(
      "div",
      { class: "body stack about" },
      descriptionList([
        ["Revision", hasHistory && h("a", { href: `#/revisions/${revision}` }, `${revision}`)],
        ["Version", version as number | undefined],
        ["Package", typeof resource.package === "string" && `${resource.package} ${resource.package_version ?? ""}`],
        ["Changed", typeof updated_at === "string" && timeElement(updated_at)],
        ["Changed by", updated_by as string | undefined],
        ["Owner", owner !== "config file" && (owner as string | undefined)],
        ["Source", references && describeSource(resource, references)],
        ["Tags", Array.isArray(tags) && h("span", { class: "row" }, tagLinks(tags))],
      ]),
      references && [list("Uses", references.uses), list("Used by", references.used_by, references.used_by_count)],
    ),
  );
}
