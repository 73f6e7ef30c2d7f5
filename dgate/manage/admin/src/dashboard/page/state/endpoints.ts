// Renders the health of services and their endpoints. The gateway names each state, so all pages agree.

import { get, mayWrite } from "../api.ts";
import { type Child, h } from "../dom.ts";
import { formatCount } from "../format.ts";
import { badge, type Column, sentence, type Tone, table, withInlineCode } from "../ui.ts";
import { type Drain, drainBadge, drainButton, type NodeLoad, openStreams } from "./drain.ts";
import { livePanel } from "./live.ts";

/** From worst to best. */
export const SEVERITIES = ["error", "warning", "unknown", "ok"] as const;
type Severity = (typeof SEVERITIES)[number];

const TONES: Record<Severity, Tone | undefined> = { error: "bad", warning: "warn", unknown: undefined, ok: "good" };

export interface ListedService {
  urls: string[];
  /** The URLs that are drained. */
  drained?: string[];
  severity: Severity;
  /** The state of the endpoints, such as `responding` or `1 of 2 down`. */
  summary: string;
}

interface Endpoint {
  /** The item of the service's `urls`. */
  url: string;
  /** The URL, followed by the IP address if the URL resolves to several. */
  name: string;
  weight: number;
  backup: boolean;
  state: string;
  severity: Severity;
  reason?: string;
  requests: number;
  errors: number;
  in_flight: number;
  drain?: Drain;
}

export function serviceBadge({ summary, severity, drained, urls }: ListedService): Child {
  const drainedBadge = drained && badge(`${drained.length} of ${urls.length} drained`, "info");
  return [badge(summary, TONES[severity]), drainedBadge && h("div", { title: drained.join("\n") }, drainedBadge)];
}

const NO_ACTIVE_CHECKS = "Without `health_check.active`, the gateway notices a failure only when it sends a request.";

const NUMBER_COLUMNS: Column[] = ["Weight", "In flight", "Attempts", "Failed"].map((title) => ({
  title,
  number: true,
}));

interface PanelOptions {
  isFromFile: boolean;
  hasActiveChecks: boolean;
}

export function endpointPanel(key: string, options: PanelOptions, signal: AbortSignal): HTMLElement {
  const [namespace, service] = key.split("/");
  const canWrite = mayWrite("service", namespace);

  function row(endpoint: Endpoint, nodes: NodeLoad[]): Child[] {
    const { url, state, severity, reason, drain, errors } = endpoint;
    const cells: Child[] = [
      [h("code", {}, endpoint.name), " ", endpoint.backup && badge("backup")],
      [
        badge(state.replaceAll("_", " "), TONES[severity]),
        drain && [" ", drainBadge(drain)],
        reason && h("div", {}, sentence(reason)),
        drain && drain.state !== "drained" && h("div", { class: "muted" }, sentence(drain.detail)),
        drain?.state === "draining" && openStreams(nodes, url),
      ],
      formatCount(endpoint.weight),
      formatCount(endpoint.in_flight),
      formatCount(endpoint.requests),
      h("span", { class: errors > 0 && "bad" }, formatCount(errors)),
    ];
    if (canWrite) cells.push(drainButton(key, endpoint, options.isFromFile));
    return cells;
  }

  return livePanel("Endpoints", signal, async () => {
    const load = await get<{ endpoints: Endpoint[]; nodes: NodeLoad[] }>("in-flight", { namespace, service }, signal);
    const rows = load.endpoints.map((endpoint) => row(endpoint, load.nodes));
    const columns = ["Endpoint", "State", ...NUMBER_COLUMNS];
    if (canWrite) columns.push({ title: "Action", number: true });
    return [
      h("div", { class: "endpoints" }, table("Endpoints", columns, rows)),
      !options.hasActiveChecks && h("p", { class: "body muted" }, withInlineCode(NO_ACTIVE_CHECKS)),
    ];
  });
}
