// Who can use a route or a stream, and the warnings about changes that let strangers in.

import { type Child, h } from "../dom.ts";
import { resourceHref } from "../router.ts";
import { badge, panel, prose, sentence, type Tone, toast } from "../ui.ts";

/** A warning of the gateway. Only one about access has a `code`. */
export interface Warning {
  detail: string;
  code?: string;
}

export interface SideDoor extends Warning {
  kind: string;
  key: string;
  around: string;
}

export interface Access {
  access: string;
  hosts: string[];
  paths: string[];
  methods: string[];
  ports?: number[];
  /** What gets the requests, such as `service wiki` or `folder public`. */
  to: string[];
  checks: { name: string; origin: string; allow?: string[]; deny?: string[] }[];
  warnings: SideDoor[];
  protected_paths?: string[];
  not_analyzed?: string[];
}

const LEVELS: Record<string, [meaning: string, tone?: Tone]> = {
  nobody: ["Every request is rejected.", "good"],
  login: ["Clients need a credential.", "good"],
  certificate: ["Clients need a certificate.", "good"],
  address: ["Clients need an allowlisted IP address.", "good"],
  code: ["A module or plugin controls access, and may allow unauthenticated clients.", "info"],
  everyone: ["Public: no credential, certificate or allowlisted IP address is required."],
};

/** Maximum number of names in the badge for side doors. */
const NAMED = 2;

/** The panel of a route shows so many side doors of each direction. */
const DESCRIBED = 10;

const accessBadge = (access: string) => badge(access, LEVELS[access]?.[1]);

export const accessLine = (access: string) =>
  h("div", { class: "row" }, accessBadge(access), h("span", { class: "muted" }, LEVELS[access]?.[0]));

/** The cell in a list of resources. */
export function accessCell({ access, warnings }: Access): HTMLElement {
  const names = warnings.map(({ around }) => around);
  const around = names.length > NAMED ? `${names.length} protections` : names.join(", ");
  const doors = around && badge(`bypasses ${around}`, "warn");
  return h("div", { class: "access" }, accessBadge(access), doors);
}

function described(doors: SideDoor[], title: (door: SideDoor) => Child): Child {
  const notice = (door: SideDoor) =>
    h("p", { class: "notice warn" }, h("strong", {}, title(door), ". "), sentence(door.detail));
  const omitted = doors.length > DESCRIBED;
  return [
    doors.slice(0, DESCRIBED).map(notice),
    omitted && h("p", { class: "muted" }, prose("There are more. `dgate access` lists all of them.")),
  ];
}

/** `bypasses` are the side doors of other routes and streams that lead around this one. */
export function accessPanel(item: Access, bypasses: SideDoor[] = []): HTMLElement {
  const { access, checks, warnings, protected_paths, not_analyzed } = item;
  const items = checks.map(({ name, origin, allow, deny }) => {
    const lists = [allow && `allows ${allow.join(", ")}`, deny && `denies ${deny.join(", ")}`].filter(Boolean);
    return h("li", {}, h("code", {}, name), " ", badge(origin), " ", h("span", { class: "muted" }, lists.join("; ")));
  });
  const link = ({ kind, key }: SideDoor) => h("a", { href: resourceHref(kind, key) }, `${kind} ${key}`);
  return panel(
    "Access",
    h(
      "div",
      { class: "body stack doors" },
      accessLine(access),
      items.length > 0 && h("ol", { "aria-label": "Checks" }, items),
      protected_paths?.[0] && h("p", {}, `The service requires authentication for ${protected_paths.join(", ")}`),
      not_analyzed && h("p", { class: "muted" }, sentence(`not analyzed: ${not_analyzed.join("; ")}`)),
      described(warnings, ({ around }) => `Bypasses ${around}`),
      described(bypasses, (door) => ["Bypassed through ", link(door)]),
    ),
  );
}

/** Shows what a write has opened beyond its preview, because somebody else has changed the gateway in between. */
export function announce(warnings: Warning[] = [], previewed: string[] = []): void {
  const isNew = ({ code, detail }: Warning) => code && !previewed.some((text) => text.endsWith(detail));
  const [first, ...others] = warnings.filter(isNew);
  const more = others.length > 0 && ` (and ${others.length} more)`;
  if (first) toast(h("p", { class: "notice warn", role: "alert" }, sentence(first.detail), more), 30_000);
}
