// Renders the access audit for routes and streams, and warnings about changes that allow unauthenticated access.

import { type Child, h } from "../dom.ts";
import { resourceHref } from "../router.ts";
import { badge, panel, sentence, type Tone, toast, withInlineCode } from "../ui.ts";

/** A warning from the gateway. Only access warnings have a `code`. */
export interface Warning {
  detail: string;
  code?: string;
}

export interface AuthBypass extends Warning {
  kind: string;
  key: string;
  around: string;
}

export interface AccessLevel {
  access: string;
  /** With the level `code`: whether the route has declared access control. */
  custom_check?: boolean;
}

export interface Access extends AccessLevel {
  hosts: string[];
  paths: string[];
  methods: string[];
  ports?: number[];
  /** The destinations, such as `service wiki` or `folder public`. */
  to: string[];
  checks: { name: string; origin: string; allow?: string[]; deny?: string[]; condition?: string }[];
  warnings: AuthBypass[];
  protected_paths?: string[];
  not_analyzed?: string[];
}

interface Badge {
  label: string;
  meaning: string;
  tone?: Tone;
}

/** The access levels by their values in the Admin API. */
const LEVELS: Record<string, Badge> = {
  nobody: { label: "blocked", meaning: "Every request is rejected.", tone: "good" },
  login: { label: "authenticated", meaning: "Clients need a credential.", tone: "good" },
  certificate: { label: "client certificate", meaning: "Clients need a certificate.", tone: "good" },
  address: { label: "IP allowlist", meaning: "Clients need an allowlisted IP address.", tone: "good" },
  code: {
    label: "no declared check",
    meaning: "The route is public unless its custom code rejects a request.",
  },
  everyone: { label: "public", meaning: "No credential, certificate or allowlisted IP address is required." },
};

const CUSTOM_CHECK: Badge = {
  label: "custom check",
  meaning: "Access control is declared, but custom code or a failure may let unauthenticated clients pass.",
  tone: "info",
};

const describeLevel = ({ access, custom_check }: AccessLevel) => (custom_check ? CUSTOM_CHECK : LEVELS[access]);

/** Maximum number of names in the bypass badge. */
const MAX_BADGE_NAMES = 2;

/** Maximum number of bypasses shown in each of the panel's two lists. */
const MAX_LISTED = 10;

function accessBadge(level: AccessLevel): HTMLElement {
  const { label = level.access, meaning = "", tone } = describeLevel(level) ?? {};
  const element = badge(label, tone);
  element.title = meaning;
  return element;
}

export const accessLine = (level: AccessLevel) =>
  h("div", { class: "row" }, accessBadge(level), h("span", { class: "muted" }, describeLevel(level)?.meaning));

/** Renders the Access column's cell in a resource list. */
export function accessCell(item: Access): HTMLElement {
  const names = item.warnings.map(({ around }) => around);
  const around = names.length > MAX_BADGE_NAMES ? `${names.length} protections` : names.join(", ");
  const bypasses = around && badge(`bypasses ${around}`, "warn");
  return h("div", { class: "access" }, accessBadge(item), bypasses);
}

function bypassNotices(bypasses: AuthBypass[], title: (bypass: AuthBypass) => Child): Child {
  const notice = (bypass: AuthBypass) =>
    h("p", { class: "notice warn" }, h("strong", {}, title(bypass), ". "), sentence(bypass.detail));
  const omitted = bypasses.length > MAX_LISTED;
  return [
    bypasses.slice(0, MAX_LISTED).map(notice),
    omitted && h("p", { class: "muted" }, withInlineCode("There are more. `dgate access` lists all of them.")),
  ];
}

/** Renders the Access panel. `bypasses` lists the other routes and streams that bypass this route's authentication. */
export function accessPanel(item: Access, bypasses: AuthBypass[] = []): HTMLElement {
  const { checks, warnings, protected_paths, not_analyzed } = item;
  const items = checks.map(({ name, origin, allow, deny, condition }) => {
    const lists = [allow && `allows ${allow.join(", ")}`, deny && `denies ${deny.join(", ")}`].filter(Boolean);
    return h(
      "li",
      {},
      h("code", {}, name),
      " ",
      badge(origin),
      " ",
      h("span", { class: "muted" }, lists.join("; ")),
      condition && h("p", { class: "help" }, `Some requests skip this check: it runs ${condition}.`),
    );
  });
  const link = ({ kind, key }: AuthBypass) => h("a", { href: resourceHref(kind, key) }, `${kind} ${key}`);
  return panel(
    "Access",
    h(
      "div",
      { class: "body stack doors" },
      accessLine(item),
      items.length > 0 && h("ol", { "aria-label": "Checks" }, items),
      protected_paths?.[0] && h("p", {}, `The service requires authentication for ${protected_paths.join(", ")}`),
      not_analyzed && h("p", { class: "muted" }, sentence(`not analyzed: ${not_analyzed.join("; ")}`)),
      bypassNotices(warnings, ({ around }) => `Bypasses ${around}`),
      bypassNotices(bypasses, (bypass) => ["Bypassed through ", link(bypass)]),
    ),
  );
}

/** Shows access warnings that were not in the write's preview, which can result from a concurrent change. */
export function showNewWarnings(warnings: Warning[] = [], previewed: string[] = []): void {
  const isNew = ({ code, detail }: Warning) => code && !previewed.some((text) => text.endsWith(detail));
  const [first, ...others] = warnings.filter(isNew);
  const more = others.length > 0 && ` (and ${others.length} more)`;
  if (first) toast(h("p", { class: "notice warn", role: "alert" }, sentence(first.detail), more), 30_000);
}
