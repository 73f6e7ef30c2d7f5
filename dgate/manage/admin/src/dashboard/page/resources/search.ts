// Searches for resources through the Admin API, including their health, certificate and traffic data.

import { get, type Query } from "../api.ts";
import type { Child } from "../dom.ts";
import { draftStorageKey, linkTo, loadFromSession, type Summary } from "../editor/stored.ts";
import type { Status } from "../overview/status.ts";
import type { Certificate } from "../state/certificates.ts";
import { type EndpointStats, type HealthState, type ListedService, worstHealth } from "../state/endpoints.ts";
import { badge } from "../ui.ts";

/** The Admin API's maximum page size. */
const MAX_PAGE = 1000;

interface RouteStats extends Record<`latency_p${50 | 95 | 99}_ms`, number | null> {
  requests: number;
  errors: number;
  client_errors: number;
  error_rate: number | null;
}

interface ListState {
  services: Record<string, ListedService>;
  endpoints: EndpointStats[];
  endpoints_down: Status["endpoints_down"]["items"];
  open_circuits: Status["open_circuits"]["items"];
  namespace_hosts: Record<string, string[]>;
  certificates: Certificate[];
  has_default_certificate: boolean;
  traffic: Record<string, RouteStats>;
}

export interface SearchHit extends Summary {
  namespace: string;
  name: string;
  /** The runtime state shared by all items on the same page. */
  state: ListState;
}

export interface Results<Item = SearchHit> {
  items: Item[];
  counts: Record<string, number>;
  next: string | null;
}

/** Fetches the first `wanted` matches, following pagination. */
export async function searchResources(query: Query, wanted: number, signal: AbortSignal): Promise<Results> {
  const results: Results = { items: [], counts: {}, next: null };
  do {
    const range = { cursor: results.next, limit: Math.min(wanted - results.items.length, MAX_PAGE) };
    const page = await get<Results<Summary> & { state: ListState }>(
      "search",
      { ...query, ...range, state: true },
      signal,
    );
    for (const item of page.items) {
      const [namespace = "", name = namespace] = item.key.split("/");
      results.items.push({ ...item, namespace, name, state: page.state });
    }
    results.counts = page.counts;
    results.next = page.next;
  } while (results.next && results.items.length < wanted);
  return results;
}

export function nameCell(item: SearchHit): Child {
  const isUnsaved = !!loadFromSession(draftStorageKey(item.kind, item.key));
  return [linkTo(item, item.name), item.from_file && badge("file"), isUnsaved && badge("unsaved", "warn")];
}

/** Returns the worst health among the named services in the item's namespace. */
export function servicesHealth({ namespace, state }: SearchHit, services: string[]): HealthState | undefined {
  const status = {
    endpoints_down: { items: state.endpoints_down, omitted: 0 },
    open_circuits: { items: state.open_circuits, omitted: 0 },
  };
  const keys = services.map((name) => `${namespace}/${name}`);
  return worstHealth({ status, counts: state.endpoints }, state.services, keys);
}
