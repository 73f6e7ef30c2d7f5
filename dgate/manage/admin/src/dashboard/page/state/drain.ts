// Drains an endpoint by setting its weight to 0, as `dgate drain` does, and reports the progress.

import { request } from "../api.ts";
import { type Child, h } from "../dom.ts";
import { FROM_FILE_NOTICE, resourcePath } from "../editor/stored.ts";
import { plural } from "../format.ts";
import { navigate } from "../router.ts";
import { badge, button, dialog, field, toast, withInlineCode } from "../ui.ts";

export interface ConfiguredEndpoint {
  url: string;
  weight?: number;
  backup?: boolean;
}

export interface Service {
  revision: number;
  urls?: (string | ConfiguredEndpoint)[];
  health_check?: { active?: object };
  load_balancer?: { sticky?: string };
}

/** One node's requests in flight. */
export interface NodeLoad {
  node: number | null;
  revision: number | null;
  error?: string;
  endpoints?: { url: string; requests: number }[];
}

const expanded = (entry: string | ConfiguredEndpoint) => (typeof entry === "string" ? { url: entry } : entry);

export const configuredEndpoints = ({ urls = [] }: Service): ConfiguredEndpoint[] => urls.map(expanded);

/** If all endpoints have weight 0, the load balancer uses them all. */
export const areAllDrained = (endpoints: ConfiguredEndpoint[]) => endpoints.every(({ weight }) => weight === 0);

function requestsInFlight(nodes: NodeLoad[], url: string): number {
  const matching = nodes.flatMap(({ endpoints = [] }) => endpoints).filter((endpoint) => endpoint.url === url);
  return matching.reduce((sum, { requests }) => sum + requests, 0);
}

/** An endpoint counts as drained only when every node has applied the change and is idle. */
export function drainProgress(service: Service, nodes: NodeLoad[], url: string): Child {
  const requests = requestsInFlight(nodes, url);
  if (requests > 0) return badge(`draining, ${plural(requests, "request")} left`, "warn");
  const pending = nodes.find(({ error, revision }) => error || (revision ?? 0) < service.revision);
  if (pending) return badge(`draining, waiting for node ${pending.node ?? ""}`, "warn");
  return service.load_balancer?.sticky ? badge("sticky sessions only", "warn") : badge("drained", "info");
}

function drainEffects(service: Service, url: string): Child {
  const others = configuredEndpoints(service).filter((endpoint) => endpoint.url !== url);
  const warning = (text: string) => h("p", { class: "notice warn" }, text);
  return [
    h(
      "p",
      {},
      withInlineCode(`This sets the weight of \`${url}\` to 0 in a new revision. Requests in flight can finish.`),
    ),
    service.load_balancer?.sticky && warning("Clients with a sticky session keep using this endpoint."),
    areAllDrained(others) && warning("All endpoints would have weight 0, so they would all receive requests."),
  ];
}

/** The button that drains an endpoint, or restores a drained one. */
export function drainButton(key: string, { url, weight }: ConfiguredEndpoint, isFromFile: boolean): HTMLElement {
  const isDrained = weight === 0;
  const verb = isDrained ? "Restore" : "Drain";
  const element = button(`${verb}…`, async () => {
    const { data: service, etag = "" } = await request<Service>("GET", resourcePath("service", key));
    if (!configuredEndpoints(service).some((endpoint) => endpoint.url === url)) {
      throw new Error(`\`${url}\` is no longer an endpoint of this service`);
    }
    const input = h("input", { type: "number", min: 1, value: 1, required: true });
    function action(): Promise<unknown> {
      const weight = isDrained ? input.valueAsNumber : 0;
      const urls = service.urls?.map((entry) => (expanded(entry).url === url ? { ...expanded(entry), weight } : entry));
      return request("PATCH", resourcePath("service", key), {
        json: { urls },
        type: "application/merge-patch+json",
        // The patch replaces the whole list, which must not undo a concurrent change.
        headers: { "if-match": etag },
        query: { message: `${verb} ${url}` },
      });
    }
    const body = [
      isDrained
        ? [h("p", {}, withInlineCode(`\`${url}\` will receive requests again.`)), field("Weight", input)]
        : drainEffects(service, url),
      isFromFile && h("p", { class: "notice warn" }, FROM_FILE_NOTICE),
    ];
    if (!(await dialog({ title: `${verb} this endpoint?`, body, confirm: verb, danger: !isDrained, action }))) return;
    toast(`${isDrained ? "Restored" : "Draining"} ${url}.`);
    navigate(location.hash);
  });
  // A refresh can move another endpoint into this row, and must then replace the listener.
  element.dataset.key = `${verb} ${url}`;
  return element;
}
