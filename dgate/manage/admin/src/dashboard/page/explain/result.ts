// Shows the response of `POST /api/v1/explain` as the steps that a request would take through the gateway.

import { type Child, h } from "../dom.ts";
import { formatCount } from "../format.ts";
import { href, resourceHref } from "../router.ts";
import { accessLine } from "../state/access.ts";
import { badge, descriptionList, panel, sentence, statusBadge, table, withInlineCode } from "../ui.ts";

/** A plugin or module. `origin` is where it is configured, and `moved` explains why it was reordered. */
interface Layer {
  name: string;
  origin: string;
  hooks: string[];
  moved?: string;
}

interface Service {
  name: string;
  source?: string;
  load_balancer: string;
  breaker?: string;
  fallback?: string;
  active_check?: string;
  endpoints: {
    url: string;
    weight: number;
    backup?: boolean;
    health?: string;
    reason?: string;
    breaker?: string;
    upstream_url?: string;
  }[];
  endpoints_omitted: number;
  timeouts: Record<string, string>;
  retries: { attempts: number; detail?: string };
}

export interface Explanation {
  revision: number;
  outcome: string;
  summary: string;
  response?: {
    status: number;
    code?: string;
    detail?: string;
    reason?: string;
    cause?: string;
    headers?: Record<string, string>;
  };
  request: { method: string; scheme: string; host: string; path: string; normalized_path?: string; client_ip: string };
  domain?: { name: string; source?: string; pattern: string };
  namespace?: string;
  route?: {
    name: string;
    source?: string;
    path: string;
    host?: string;
    port?: number;
    client?: string;
    methods: string[];
    priority: number;
    access?: string;
    custom_check?: boolean;
    params: Record<string, string>;
  };
  other_routes: { namespace: string; name: string; source?: string; path: string; reason: string; detail: string }[];
  other_routes_omitted: number;
  plugins: Layer[];
  /** The plugins that `when` or `unless` skips for the request. */
  skipped_plugins?: { name: string; origin: string; reason: string }[];
  modules: Layer[];
  service?: Service;
  max_body?: string;
  rollout?: { id: number; version: string; detail: string };
  notes: string[];
}

const code = (text: string) => h("code", {}, text);
const muted = (...text: Child[]) => h("span", { class: "muted" }, text);
const sourceLabel = (source?: string) => source && muted(` from ${source}`);
const omittedCount = (omitted: number) => omitted > 0 && h("p", { class: "muted" }, `and ${formatCount(omitted)} more`);
const link = (kind: string, namespace: string | undefined, name: string) =>
  h("a", { href: resourceHref(kind, `${namespace}/${name}`) }, name);

function stateBadge(name: string | undefined, subject = ""): Child {
  const tone = name === "healthy" || name === "closed" ? "good" : name === "half_open" ? "warn" : "bad";
  return name && badge(subject + name.replace("_", " "), tone);
}

function renderService(namespace: string | undefined, entry: Service): Child {
  const endpoints = entry.endpoints.map(({ url, upstream_url, weight, backup, health, reason, breaker }) =>
    h(
      "div",
      { class: "row" },
      code(upstream_url ?? url),
      backup && muted("backup"),
      weight !== 1 && muted(`weight ${weight}`),
      stateBadge(health),
      reason && muted(withInlineCode(reason)),
      stateBadge(breaker, "circuit "),
    ),
  );
  const { attempts, detail } = entry.retries;
  const limits = descriptionList([
    ...Object.entries(entry.timeouts).map(([name, value]) => [sentence(`${name} timeout`), value] as const),
    ["Retries", attempts ? [attempts, detail && muted(", ", withInlineCode(detail))] : "none"],
    ["Active check", entry.active_check],
    ["Fallback", entry.fallback && link("service", namespace, entry.fallback)],
  ]);
  const name = [
    link("service", namespace, entry.name),
    sourceLabel(entry.source),
    muted(entry.load_balancer),
    stateBadge(entry.breaker, "circuit "),
  ];
  return [h("div", { class: "row" }, name), endpoints, omittedCount(entry.endpoints_omitted), limits];
}

export function renderExplanation(explanation: Explanation): Child {
  const { request, domain, namespace, route, response, rollout } = explanation;
  const row = (...parts: Child[]) => h("div", { class: "row" }, parts);
  const stage = (name: string, content: Child) =>
    content && h("li", {}, h("span", { class: "muted" }, name), h("div", {}, content));
  const renderLayer = (name: Child, { origin, hooks, moved }: Layer) =>
    row(name, badge(origin), muted(hooks.join(", ")), moved && h("span", {}, withInlineCode(moved)));
  const renderPairs = (all: Record<string, string> = {}, separator = " = ") =>
    Object.entries(all).map(([name, value]) => row(code(name + separator + value)));
  const normalized = request.normalized_path !== request.path && request.normalized_path;
  const stages = [
    stage("Request", [
      row(
        code(`${request.method} ${request.scheme}://${request.host}${request.path}`),
        muted(`from ${request.client_ip}`),
      ),
      normalized && row(muted("matched as"), code(normalized)),
    ]),
    stage(
      "Domain",
      domain
        ? row(link("domain", namespace, domain.name), sourceLabel(domain.source), code(domain.pattern))
        : muted("none matches"),
    ),
    stage("Namespace", namespace && h("a", { href: resourceHref("namespace", namespace) }, namespace)),
    stage(
      "Rollout",
      rollout &&
        row(
          h("a", { href: href(["rollouts", rollout.id]) }, `Rollout ${rollout.id}`),
          badge(rollout.version, "info"),
          muted(withInlineCode(rollout.detail)),
        ),
    ),
    stage(
      "Route",
      route && [
        row(
          link("route", namespace, route.name),
          sourceLabel(route.source),
          code(`${route.methods.join(", ")} ${route.host ?? ""}${route.path}`),
          route.port !== undefined && muted(`port ${route.port}`),
          route.client && muted(`for ${route.client}`),
          explanation.max_body && muted(`body limit ${explanation.max_body}`),
        ),
        renderPairs(route.params),
      ],
    ),
    stage("Access", route?.access && accessLine({ ...route, access: route.access })),
    explanation.plugins.map((entry) => stage("Plugin", renderLayer(entry.name, entry))),
    stage(
      "Skipped",
      explanation.skipped_plugins?.map(({ name, origin, reason }) =>
        row(name, badge(origin), h("span", {}, withInlineCode(reason))),
      ),
    ),
    explanation.modules.map((entry) => stage("Module", renderLayer(link("module", namespace, entry.name), entry))),
    stage("Service", explanation.service && renderService(namespace, explanation.service)),
    stage(
      "Response",
      response && [
        row(
          statusBadge(response.status),
          response.code && code(response.code),
          h("span", {}, withInlineCode(response.detail ?? "")),
        ),
        response.cause && row(muted("Cause:"), h("span", {}, withInlineCode(response.cause))),
        response.reason && muted(withInlineCode(response.reason)),
        renderPairs(response.headers, ": "),
      ],
    ),
  ];
  const others = explanation.other_routes.map((entry) => [
    [
      entry.namespace !== namespace && muted(`${entry.namespace}/`),
      link("route", entry.namespace, entry.name),
      sourceLabel(entry.source),
    ],
    code(entry.path),
    withInlineCode(entry.detail),
  ]);
  const title = "Why other routes lost";
  return [
    h(
      "p",
      { class: `notice ${(response?.status ?? 0) >= 400 ? "warn" : "info"}`, role: "status" },
      sentence(explanation.summary),
    ),
    panel(
      ["Steps ", muted(`in revision ${explanation.revision}`)],
      h("ol", { class: "way" }, stages),
      explanation.notes.length > 0 &&
        h(
          "div",
          { class: "body muted" },
          explanation.notes.map((note) => h("p", {}, sentence(note))),
        ),
    ),
    others.length > 0 &&
      panel(
        title,
        table(title, ["Route", "Path", "Reason"], others),
        explanation.other_routes_omitted > 0 &&
          h("div", { class: "body" }, omittedCount(explanation.other_routes_omitted)),
      ),
  ];
}
