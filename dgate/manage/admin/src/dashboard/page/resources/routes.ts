// The table of routes, with the address, destination, access, certificate, health and traffic of each.

import { session } from "../api.ts";
import { type Child, h } from "../dom.ts";
import { linkTo, tagLinks } from "../editor/stored.ts";
import { formatPercent, plural } from "../format.ts";
import { type Listener, portOf, type Status } from "../overview/status.ts";
import { href } from "../router.ts";
import { type Access, accessCell } from "../state/access.ts";
import { type CertificateState, findCertificate, hostsBadge } from "../state/certificates.ts";
import { badge, type Column, table } from "../ui.ts";
import { nameCell, type SearchHit, servicesHealth } from "./search.ts";

const COLUMNS: Column[] = [
  "Route",
  "Address",
  "Destination",
  "Access",
  "Certificate",
  "Health",
  { title: "Traffic (5 min)", number: true },
];

/** Maximum number of hosts, paths or URLs per cell. The rest are shown as a count. */
const MAX_SHOWN = 2;

const detail = (...content: Child[]) => h("div", { class: "detail" }, content);

function shortList(texts: string[], show: (text: string) => Child = (text) => text): Child {
  const rest = texts.slice(MAX_SHOWN);
  return [
    texts.slice(0, MAX_SHOWN).map((text, at) => [at > 0 && ", ", show(text)]),
    rest.length > 0 && h("span", { class: "muted", title: rest.join("\n") }, ` +${rest.length}\u00a0more`),
  ];
}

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
  if (!listenersOf(route, status).some(({ tls }) => tls)) return h("span", { class: "muted" }, "HTTP only");
  const hosts = hostsOf(item, route);
  if (hosts.length === 0 && !item.state.has_default_certificate)
    return h("span", { class: "muted" }, "Depends on host");
  return hostsBadge(item.state.certificates, hosts, fallbackOf(item, status));
}

/**
 * Combines endpoint health with recent errors, because requests can fail despite healthy endpoints, and modules have no
 * endpoints.
 */
function healthCell(item: SearchHit, route: Access): Child {
  const services = destinationsOf(route).filter(({ kind }) => kind === "service");
  const endpoints = servicesHealth(
    item,
    services.map(({ name }) => name),
  );
  const { requests = 0, errors = 0, client_errors = 0 } = item.state.traffic[item.key] ?? {};
  // Exclude 4xx responses, because requests rejected by authentication never reach the destination.
  const successes = requests - errors - client_errors;
  if (endpoints?.tone !== "bad" && errors > successes) return badge("failing", "bad");
  if (endpoints?.tone) return badge(endpoints.state, endpoints.tone);
  if (errors > 0) return badge("some errors", "warn");
  return successes > 0 ? badge("responding", "good") : badge("not checked");
}

function trafficCell({ key, namespace, name, state }: SearchHit): Child {
  const stats = state.traffic[key];
  if (!stats?.requests) return h("span", { class: "muted" }, "No requests");
  return [
    h("a", { href: href(["logs"], { namespace, route: name }) }, plural(stats.requests, "request")),
    stats.errors > 0 && h("div", { class: "detail bad" }, `${formatPercent(stats.error_rate)} errors`),
  ];
}

function row(item: SearchHit, status: Status): Child[] {
  const namespace = item.namespace !== "default" && `in ${item.namespace}`;
  const name = [nameCell(item), detail(namespace, tagLinks(item.tags, "routes"))];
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

export function routeTable(items: SearchHit[], status: Status): HTMLElement {
  const rows = items.map((item) => row(item, status));
  return h("div", { class: "routes" }, table("Routes", COLUMNS, rows));
}
