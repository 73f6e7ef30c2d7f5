// Asks the gateway for the resources that match a search, together with their health, certificates and traffic.

import { get, type Query } from "../api.ts";
import type { Child } from "../dom.ts";
import { draftName, linkTo, recall, type Summary } from "../editor/stored.ts";
import type { Status } from "../overview/status.ts";
import type { Certificate } from "../state/certificates.ts";
import { type Counts, type ListedService, type Verdict, worstHealth } from "../state/endpoints.ts";
import { badge } from "../ui.ts";

/** The gateway sends at most so many items in one response. */
const MAX_PAGE = 1000;

interface RouteStats extends Record<`latency_p${50 | 95 | 99}_ms`, number | null> {
  requests: number;
  errors: number;
  client_errors: number;
  error_rate: number | null;
}

interface ListState {
  services: Record<string, ListedService>;
  endpoints: Counts[];
  endpoints_down: Status["endpoints_down"]["items"];
  open_circuits: Status["open_circuits"]["items"];
  namespace_hosts: Record<string, string[]>;
  certificates: Certificate[];
  has_default_certificate: boolean;
  traffic: Record<string, RouteStats>;
}

export interface Found extends Summary {
  namespace: string;
  name: string;
  /** The state of all items that came in the same response. */
  state: ListState;
}

export interface Results<Item = Found> {
  items: Item[];
  counts: Record<string, number>;
  next: string | null;
}

/** The first `wanted` matches. */
export async function find(query: Query, wanted: number, signal: AbortSignal): Promise<Results> {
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

export function nameCell(item: Found): Child {
  const isUnsaved = !!recall(draftName(item.kind, item.key));
  return [linkTo(item, item.name), item.from_file && badge("file"), isUnsaved && badge("unsaved", "warn")];
}

/** The health of some services in the namespace of an item. */
export function healthOf({ namespace, state }: Found, services: string[]): Verdict | undefined {
  const status = {
    endpoints_down: { items: state.endpoints_down, omitted: 0 },
    open_circuits: { items: state.open_circuits, omitted: 0 },
  };
  const keys = services.map((name) => `${namespace}/${name}`);
  return worstHealth({ status, counts: state.endpoints }, state.services, keys);
}
