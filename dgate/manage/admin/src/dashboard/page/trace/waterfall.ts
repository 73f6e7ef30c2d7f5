// Draws one traced request: its steps on a shared time axis, each with its changes and notes.

import { type Child, h, svg } from "../dom.ts";
import { formatMillis, formatTimeOfDay } from "../format.ts";
import { requestHref } from "../logs/lines.ts";
import { href, resourceHref } from "../router.ts";
import { badge, descriptionList, statusBadge, withInlineCode } from "../ui.ts";

type HeaderValues = Record<string, string>;

interface HeaderChanges {
  set?: HeaderValues;
  removed?: string[];
}

interface Step {
  name: string;
  phase: string;
  start_ms: number;
  duration_ms: number;
  depth?: number;
  headers?: HeaderChanges;
  response_headers?: HeaderChanges;
  method?: string;
  path?: string;
  status?: number;
  note?: string;
  console?: string[];
  error?: string;
  cause?: string;
  attempt?: number;
  url?: string;
  address?: string;
  sent_headers?: HeaderValues;
  received_headers?: HeaderValues;
  connection?: string;
  failed_in?: string;
  upload_ms?: number;
  unfinished?: boolean;
}

export interface TracedRequest {
  request_id: string;
  time: string;
  node?: number;
  method: string;
  host?: string;
  path: string;
  query?: string;
  status: number;
  duration_ms: number;
  namespace?: string;
  route?: string;
  service?: string;
  consumer?: string;
  client?: string;
  rollout?: number;
  cause?: string;
  responded_by: string;
  error?: string;
  error_detail?: string;
  request_headers?: HeaderValues;
  response_headers?: HeaderValues;
  omitted_steps?: number;
  steps: Step[];
}

const PHASE_COLOURS: Record<string, string> = { upstream: "blue", fetch: "blue", queue: "amber" };
/** The minimum width of a bar, as a percentage, which keeps the shortest step visible. */
const MIN_WIDTH = 0.6;
const MAX_INDENT = 3;

const muted = (...text: Child[]) => h("span", { class: "muted" }, text);

function headerList(title: string, headers: HeaderValues = {}): Child {
  const lines = Object.entries(headers).map(([name, value]) => [muted(`${name}: `), `${value}\n`]);
  return lines.length > 0 && h("details", {}, h("summary", {}, title), h("pre", { class: "code" }, lines));
}

function renderHeaderChanges({ set = {}, removed = [] }: HeaderChanges = {}): HTMLElement[] {
  return [
    ...removed.map((name) => badge(h("code", {}, `− ${name}`), "bad")),
    ...Object.entries(set).map(([name, value]) => badge(h("code", {}, `+ ${name}: ${value}`), "good")),
  ];
}

function renderEffects(step: Step): Child {
  const target = [step.method, step.url ?? step.path].filter(Boolean).join(" ");
  const failure = [step.error, step.cause].filter(Boolean).join(": ");
  const responseChanges = renderHeaderChanges(step.response_headers);
  return [
    !!step.status && statusBadge(step.status),
    target && h("code", {}, `→ ${target}`),
    step.address && muted(step.address),
    step.connection && muted(`${step.connection} connection`),
    !!step.upload_ms && muted(`upload ${formatMillis(step.upload_ms)}`),
    step.unfinished && badge("unfinished", "warn"),
    step.note && h("span", {}, withInlineCode(step.note)),
    renderHeaderChanges(step.headers),
    responseChanges.length > 0 && [muted("in the response:"), responseChanges],
    failure && h("p", { class: "bad" }, withInlineCode(failure), step.failed_in && ` (${step.failed_in} phase)`),
    !!step.console?.length && h("pre", { class: "code" }, step.console.join("\n")),
    headerList("Sent headers", step.sent_headers),
    headerList("Received headers", step.received_headers),
  ];
}

function renderBar(step: Step, total: number): SVGElement {
  const width = Math.max((100 * step.duration_ms) / total, MIN_WIDTH);
  const start = Math.min((100 * step.start_ms) / total, 100 - width);
  const hasFailed = !!step.error || (step.status ?? 0) >= 500;
  const colour = hasFailed ? "red" : (PHASE_COLOURS[step.phase] ?? "purple");
  return svg(
    "svg",
    { role: "img", "aria-label": `starts at ${formatMillis(step.start_ms)}` },
    svg("rect", { class: `bars ${colour}`, x: `${start}%`, width: `${width}%`, height: "100%", rx: 2 }),
  );
}

function renderSteps(traced: TracedRequest): Child {
  if (traced.steps.length === 0) return undefined;
  const ends = traced.steps.map((step) => step.start_ms + step.duration_ms);
  const total = Math.max(traced.duration_ms, ...ends) || 1;
  const rows = traced.steps.map((step) =>
    h(
      "tr",
      {},
      h(
        "td",
        { class: `depth-${Math.min(step.depth ?? 0, MAX_INDENT)}` },
        h("strong", {}, step.name, step.attempt !== undefined && ` ${step.attempt}`),
        step.phase !== step.name && muted(` ${step.phase}`),
      ),
      h("td", { class: "number" }, formatMillis(step.duration_ms)),
      h("td", {}, renderBar(step, total)),
      h("td", {}, h("div", { class: "effects" }, renderEffects(step))),
    ),
  );
  const ticks = [0, total / 2, total].map((time) => h("span", {}, formatMillis(time)));
  const titles = ["Step", "Duration", h("div", { class: "axis" }, ticks), "Effect"];
  const head = titles.map((title) => h("th", { scope: "col", class: title === "Duration" && "number" }, title));
  return h(
    "table",
    { class: "waterfall", "aria-label": "Steps" },
    h("thead", {}, h("tr", {}, head)),
    h("tbody", {}, rows),
  );
}

export function waterfall(traced: TracedRequest, isOpen: boolean): HTMLElement {
  const link = (kind: string, name?: string) =>
    name && h("a", { href: resourceHref(kind, `${traced.namespace}/${name}`) }, name);
  const summary = h(
    "summary",
    {},
    statusBadge(traced.status),
    h("code", {}, `${traced.method} `, muted(traced.host), traced.path, traced.query && muted(`?${traced.query}`)),
    h("strong", {}, formatMillis(traced.duration_ms)),
    muted(formatTimeOfDay(traced.time)),
  );
  const about = descriptionList([
    ["Route", link("route", traced.route)],
    ["Service", link("service", traced.service)],
    ["Consumer", traced.consumer],
    ["Client", traced.client],
    ["Rollout", traced.rollout && h("a", { href: href(["rollouts", traced.rollout]) }, traced.rollout)],
    ["Node", traced.node],
    ["Responded by", traced.responded_by],
    ["Cause", traced.cause && withInlineCode(traced.cause)],
    ["Request ID", h("a", { href: requestHref(traced.request_id, traced.time) }, traced.request_id)],
  ]);
  const failure = traced.error && [
    h("code", {}, traced.error),
    traced.error_detail && [": ", withInlineCode(traced.error_detail)],
  ];
  return h(
    "details",
    { class: "panel traced", open: isOpen },
    summary,
    h("div", { class: "body stack" }, about, failure && h("p", { class: "notice bad" }, failure)),
    renderSteps(traced),
    h(
      "div",
      { class: "body effects" },
      !!traced.omitted_steps && h("p", { class: "warn" }, `Steps omitted: ${traced.omitted_steps}`),
      headerList("Request headers", traced.request_headers),
      headerList("Response headers", traced.response_headers),
    ),
  );
}
