// The table of routes, with the address, destination, access, certificate, health and traffic of each.

import { fetchAllPages, session } from "../api.ts";
import { type Child, h } from "../dom.ts";
import { linkTo } from "../editor/stored.ts";
import { formatPercent, plural } from "../format.ts";
import { type Listener, portOf, type Status } from "../overview/status.ts";
import { href } from "../router.ts";
import { type Access, accessCell } from "../state/access.ts";
import { type CertificateState, findCertificate, hostsBadge } from "../state/certificates.ts";
import { SEVERITIES, serviceBadge } from "../state/endpoints.ts";
import { badge, type Column, panel, table } from "../ui.ts";
import { detail, muted, nameCell, namespaceAndTags, shortList } from "./cells.ts";
import type { SearchHit } from "./search.ts";

const COLUMNS: Column[] = [
  "Route",
  "Address",
  "Destination",
  "Access",
  "Certificate",
  "Health",
  { title: "Traffic (5 min)", number: true },
];

/**
 * Returns a route's hosts, falling back to its namespace's hosts. The `default` namespace also receives every host
 * without a domain.
 */
function hostsOf({ namespace, state }: SearchHit, { hosts }: Access): string[] {
  return hosts.length > 0 ? hosts : (state.namespace_hosts[namespace] ?? []);
}

/** The listeners on which a route matches. */
function listenersOf({ ports }: Access, status: Status): Listener[] {
  return status.listeners.filter(
    (listener) => listener.role === "proxy" && (!ports || ports.includes(Number(portOf(listener)))),
  );
}

/** A link that opens the application, unless the host is a pattern. */
function hostLink(host: string, { state }: SearchHit, { paths }: Access, listeners: Listener[]): Child {
  const hasCertificate = state.has_default_certificate || !!findCertificate(state.certificates, "", host)?.not_after;
  const withPort = listeners.filter(({ address }) => !address.startsWith("unix:"));
  const listener = withPort.find(({ tls }) => tls === hasCertificate) ?? withPort[0];
  if (!listener || !/^[\w.-]+$/.test(host)) return host;
  const fixedPath = /^\/[^{*]*/.exec(paths[0] ?? "")?.[0] ?? "/";
  const url = `${listener.tls ? "https" : "http"}://${host}:${portOf(listener)}${fixedPath}`;
  return h(
    "a",
    { class: "outside", href: url, target: "_blank", rel: "noreferrer", "aria-label": `Open ${host}` },
    host,
  );
}

function addressCell(item: SearchHit, route: Access, listeners: Listener[]): Child {
  const hosts = hostsOf(item, route);
  let names = shortList(hosts, (host) => hostLink(host, item, route, listeners));
  if (route.hosts.length === 0 && item.namespace === "default") names = "Any host";
  else if (hosts.length === 0) names = badge("no domain", "warn");
  const ports = route.ports && ` on port ${route.ports.join(", ")}`;
  const methods = route.methods.map((method) => `${method} `);
  return [h("div", {}, names, ports), detail(h("code", {}, methods, shortList(route.paths)))];
}

/** Splits destinations such as `service wiki` into a kind and a name. */
function destinationsOf({ to }: Access): { kind: string; name: string }[] {
  return to.map((text) => {
    const [kind = "", ...words] = text.split(" ");
    return { kind, name: words.join(" ") };
  });
}

function destinationCell({ namespace, state }: SearchHit, route: Access): Child {
  return destinationsOf(route).map(({ kind, name }) => {
    const key = `${namespace}/${name}`;
    const urls = kind === "service" && state.services[key]?.urls;
    const text = `${kind} ${name}`;
    const title = h("div", {}, urls || kind === "module" ? linkTo({ kind, key }, text) : text);
    return [title, urls && detail(h("code", {}, shortList(urls)))];
  });
}

/** The state of a host that has no certificate of its own. */
function fallbackOf({ state }: SearchHit, status: Status): CertificateState {
  // Restricted users cannot see wildcard certificates in other namespaces.
  if (session.namespaces) return ["none of its own"];
  if (!state.has_default_certificate) return ["no certificate"];
  const alert = status.certificates.items.find(({ kind, name }) => kind === "setting" && name === "proxy.tls");
  return alert ? [`default, ${alert.state}`, alert.state === "expired" ? "bad" : "warn"] : ["default"];
}

function certificateCell(item: SearchHit, route: Access, status: Status): Child {
  if (!listenersOf(route, status).some(({ tls }) => tls)) return muted("HTTP only");
  const hosts = hostsOf(item, route);
  if (hosts.length === 0 && !item.state.has_default_certificate) return muted("Depends on host");
  return hostsBadge(item.state.certificates, hosts, fallbackOf(item, status));
}

/**
 * Shows the state of the route's worst service. The route's own errors matter too, because requests can fail despite
 * healthy endpoints, and modules have no endpoints.
 */
function healthCell({ key, namespace, state }: SearchHit, route: Access): Child {
  const destinations = destinationsOf(route).filter(({ kind }) => kind === "service");
  const services = destinations.flatMap(({ name }) => state.services[`${namespace}/${name}`] ?? []);
  const [worst] = services.sort((a, b) => SEVERITIES.indexOf(a.severity) - SEVERITIES.indexOf(b.severity));
  const { requests = 0, errors = 0, client_errors = 0 } = state.traffic[key] ?? {};
  // Exclude 4xx responses, because requests rejected by authentication never reach the destination.
  const successes = requests - errors - client_errors;
  if (worst?.severity !== "error" && errors > successes) return badge("requests fail", "bad");
  if (worst) return serviceBadge(worst);
  if (errors > 0) return badge("some errors", "warn");
  return successes > 0 ? badge("no errors", "good") : muted("–");
}

function trafficCell({ key, namespace, name, state }: SearchHit): Child {
  const stats = state.traffic[key];
  if (!stats?.requests) return muted("No requests");
  return [
    h("a", { href: href(["logs"], { namespace, route: name }) }, plural(stats.requests, "request")),
    stats.errors > 0 && h("div", { class: "detail bad" }, `${formatPercent(stats.error_rate)} errors`),
  ];
}

function row(item: SearchHit, status: Status): Child[] {
  const name = [nameCell(item), namespaceAndTags(item)];
  const route = item.access;
  // The gateway has stored this route, but has not compiled it.
  if (!route) return [name, h("code", {}, item.summary), "", "", "", badge("not active", "warn"), ""];
  const checks = [...new Set(route.checks.map(({ name }) => name))];
  return [
    name,
    addressCell(item, route, listenersOf(route, status)),
    destinationCell(item, route),
    [accessCell(route), detail(shortList(checks))],
    certificateCell(item, route, status),
    healthCell(item, route),
    trafficCell(item),
  ];
}

/** Lists the routes that a Rust application defines in code. They are not resources, so the search does not find them. */
export async function routesInCode(signal: AbortSignal): Promise<Child> {
  const routes = await fetchAllPages<Access & { key: string }>("access", { in_code: true }, signal);
  const rows = routes.map((route) => {
    const name = route.key.slice(route.key.indexOf("/") + 1);
    const address = [route.methods, route.hosts, route.paths].map((list) => list.join(", ")).join(" ");
    return [
      h("a", { href: href(["logs"], { namespace: "default", route: name }) }, name),
      h("code", {}, address.trim()),
      accessCell(route),
      route.checks.map(({ name, origin, condition }) =>
        h("div", {}, h("code", {}, name), " ", badge(origin), condition && [" ", muted(condition)]),
      ),
    ];
  });
  const title = "Routes defined in code";
  return rows.length > 0 && panel(title, table(title, ["Route", "Address", "Access", "Checks"], rows));
}

export function routeTable(items: SearchHit[], status: Status): HTMLElement {
  const rows = items.map((item) => row(item, status));
  return h("div", { class: "cards routes" }, table("Routes", COLUMNS, rows));
}
