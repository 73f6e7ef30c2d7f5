// Determines and renders the health of a service's endpoints. An endpoint is shown as healthy only if probes or traffic
// confirm it.

import { get, mayWrite } from "../api.ts";
import { type Child, h } from "../dom.ts";
import { resourcePath } from "../editor/stored.ts";
import { formatCount } from "../format.ts";
import type { Status } from "../overview/status.ts";
import { badge, type Column, sentence, type Tone, table, withInlineCode } from "../ui.ts";
import {
  areAllDrained,
  configuredEndpoints,
  drainButton,
  drainProgress,
  type NodeLoad,
  type Service,
} from "./drain.ts";
import { livePanel } from "./live.ts";

export interface EndpointStats {
  namespace: string;
  service: string;
  url: string;
  requests: number;
  errors: number;
  inflight?: number;
  health?: string;
}

export interface Health {
  status: Pick<Status, "endpoints_down" | "open_circuits">;
  counts: EndpointStats[];
}

export interface HealthState {
  state: string;
  tone?: Tone;
}

interface Endpoint extends HealthState {
  url: string;
  reason?: string;
  counts?: EndpointStats;
}

const REASONS: Record<string, string> = {
  unreachable: "The last attempts got no response.",
  unresolved: "This hostname could not be resolved.",
  ejected: "Too many requests have failed.",
};

async function loadHealth(signal: AbortSignal): Promise<Health> {
  const [status, stats] = await Promise.all([
    get<Status>("status", {}, signal),
    get<{ endpoints: EndpointStats[] }>("stats", {}, signal),
  ]);
  return { status, counts: stats.endpoints };
}

/**
 * Whether a reported endpoint name refers to `url`. The name is the URL, the URL plus an IP address, or an unresolved
 * hostname.
 */
function refersToUrl(name: string, url: string): boolean {
  const plain = url.replace(/\/$/, "");
  return name === plain || name.startsWith(`${plain} (`) || url.split(/[/:]+/)[1] === name;
}

/** Determines the state of each endpoint of the service `key`, from health checks, circuit breakers and traffic. */
function resolveEndpointStates(
  { status, counts }: Health,
  key: string,
  urls: string[],
  hasActiveChecks = false,
): Endpoint[] {
  const belongsToService = (candidate: { namespace: string; service: string }) =>
    `${candidate.namespace}/${candidate.service}` === key;
  const down = status.endpoints_down.items.filter(belongsToService);
  const circuits = status.open_circuits.items.filter(belongsToService);
  // Ignore counters left over from removed endpoints.
  const serviceStats = counts.filter(
    (candidate) =>
      belongsToService(candidate) && (candidate.health || urls.some((url) => refersToUrl(candidate.url, url))),
  );
  const reportedUrls = [...new Set([...down, ...serviceStats].map(({ url }) => url ?? ""))];
  const unreportedUrls = urls.filter((url) => !reportedUrls.some((name) => refersToUrl(name, url)));
  return [...reportedUrls, ...unreportedUrls].sort().map((url): Endpoint => {
    const counts = serviceStats.find((candidate) => candidate.url === url);
    const { requests = 0, errors = 0, health } = counts ?? {};
    const failure = down.find((candidate) => candidate.url === url);
    const state = failure?.state ?? health;
    const row = { url, counts };
    if (state && state !== "healthy") return { ...row, state, tone: "bad", reason: failure?.reason ?? REASONS[state] };
    if (circuits.some((candidate) => !candidate.url || candidate.url === url))
      return { ...row, state: "circuit open", tone: "bad" };
    if (requests > 0 && errors === requests) return { ...row, state: "failing", tone: "warn" };
    // The endpoint may be down but missing from the truncated list.
    if (status.endpoints_down.omitted > 0 && !hasActiveChecks) return { ...row, state: "unknown" };
    if (!health) return { ...row, state: "not checked" };
    return hasActiveChecks || requests > 0 ? { ...row, state: health, tone: "good" } : { ...row, state: "no failures" };
  });
}

export interface ListedService {
  urls: string[];
  has_active_checks: boolean;
}

/** Returns the worst endpoint state among the given services. */
export function worstHealth(
  health: Health,
  services: Record<string, ListedService>,
  keys: string[],
): HealthState | undefined {
  const all = keys.flatMap((key) =>
    resolveEndpointStates(health, key, services[key]?.urls ?? [], services[key]?.has_active_checks),
  );
  const down = all.filter(({ tone }) => tone === "bad").length;
  if (down > 0) return { state: all.length > 1 ? `${down} of ${all.length} down` : "down", tone: "bad" };
  return all.find(({ tone }) => tone === "warn") ?? all.find(({ tone }) => !tone) ?? all[0];
}

const NO_ACTIVE_CHECKS = "Without `health_check.active`, the gateway notices a failure only when it sends a request.";

const NUMBER_COLUMNS: Column[] = ["Weight", "In flight", "Attempts", "Failed"].map((title) => ({
  title,
  number: true,
}));

export function endpointPanel(key: string, isFromFile: boolean, signal: AbortSignal): HTMLElement {
  const [namespace, name] = key.split("/");
  return livePanel("Endpoints", signal, async () => {
    const service = await get<Service>(resourcePath("service", key), {}, signal);
    const [health, { nodes }] = await Promise.all([
      loadHealth(signal),
      get<{ nodes: NodeLoad[] }>("in-flight", { namespace, service: name }, signal),
    ]);
    const configured = configuredEndpoints(service);
    const ignoresWeights = configured.length > 0 && areAllDrained(configured);
    const hasActiveChecks = !!service.health_check?.active;
    const canWrite = mayWrite("service", namespace);

    function row({ url, state, tone, reason, counts }: Endpoint): Child[] {
      const entry = configured.find((candidate) => refersToUrl(url, candidate.url));
      const progress = entry?.weight === 0 && !ignoresWeights && drainProgress(service, nodes, entry.url);
      const cells: Child[] = [
        [h("code", {}, url), " ", entry?.backup && badge("backup")],
        [badge(state, tone), " ", progress, reason && h("div", {}, sentence(reason))],
        formatCount(entry && (entry.weight ?? 1)),
        formatCount(counts?.inflight ?? 0),
        formatCount(counts?.requests ?? 0),
        h("span", { class: !!counts?.errors && "bad" }, formatCount(counts?.errors ?? 0)),
      ];
      if (canWrite) cells.push(entry && drainButton(key, entry, isFromFile));
      return cells;
    }

    const urls = configured.map(({ url }) => url);
    const rows = resolveEndpointStates(health, key, urls, hasActiveChecks).map(row);
    const columns = ["Endpoint", "State", ...NUMBER_COLUMNS];
    if (canWrite) columns.push({ title: "Action", number: true });
    return [
      h("div", { class: "endpoints" }, table("Endpoints", columns, rows)),
      ignoresWeights && h("p", { class: "body warn" }, "All endpoints have weight 0, so they all receive requests."),
      !hasActiveChecks && h("p", { class: "body muted" }, withInlineCode(NO_ACTIVE_CHECKS)),
    ];
  });
}
