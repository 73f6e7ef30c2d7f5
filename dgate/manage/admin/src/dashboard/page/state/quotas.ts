// The panel with remaining quotas, shown on the overview for all clients and on each consumer's page.

import { ApiError, get, isAbort, type Page, poll } from "../api.ts";
import { type Child, fill, h, update } from "../dom.ts";
import { cost, count, span } from "../format.ts";
import { badge, panel, problem, prose, table } from "../ui.ts";

interface Account {
  namespace: string | null;
  budget: string;
  by: string;
  name: string | null;
  count: string;
  limit: number;
  window: string;
  period?: string;
  source?: string;
  enforce?: boolean;
  burst: number;
  remaining: number;
  exhausted: boolean;
  retry_after_seconds: number | null;
}

const TITLE = "Quotas";
const MAX_READ = 1000;
const MAX_SHOWN = 20;

const shareLeft = (account: Account) => (account.exhausted ? 0 : account.remaining / account.burst);

function holder({ by, name, source }: Account): string {
  if (name === null) return by === "global" ? "Shared by all" : `Each new ${by}`;
  if (source && source !== "declared") return `${name} (${source})`;
  return by === "consumer" || by === "client_ip" ? name : `${by} ${name}`;
}

function amount(account: Account, value: number): string {
  return account.count === "cost" ? cost(value) : `${count(value)} ${account.count}`;
}

function gauge(account: Account): HTMLElement {
  const wait = account.retry_after_seconds;
  if (account.exhausted && account.enforce === false) return badge("over the limit", "warn");
  if (account.exhausted) return badge(wait === null ? "used up" : `used up, retry in ${span(wait)}`, "bad");
  return h("meter", { value: shareLeft(account), low: 0.2, optimum: 1, "aria-label": "Remaining share" });
}

function row(account: Account): Child[] {
  const place = [account.namespace, account.budget].filter(Boolean).join(", ");
  const time = account.period ? `per ${account.period}` : `in ${account.window}`;
  return [
    [h("span", { class: "name" }, holder(account)), h("span", { class: "name muted" }, place)],
    [h("div", {}, amount(account, account.remaining)), gauge(account)],
    [account.count === "cost" && "cost of ", `${amount(account, account.limit)} ${time}`],
  ];
}

function content({ items, next }: Page<Account>, action: Child): Child {
  if (items.length === 0) return undefined;
  const lowest = [...items].sort((a, b) => shareLeft(a) - shareLeft(b)).slice(0, MAX_SHOWN);
  const among = next ? `the first ${count(MAX_READ)}` : count(items.length);
  const rest = `Showing the closest to their limit among ${among} quotas. \`dgate budgets\` lists all.`;
  return panel(
    TITLE,
    table(TITLE, ["Client", "Left", "Limit"], lowest.map(row)),
    (next || items.length > MAX_SHOWN) && h("p", { class: "body muted" }, prose(rest)),
    action && h("div", { class: "body" }, action),
  );
}

/** The quota panel, which is empty until a quota is configured. */
export function quotaPanel(
  signal: AbortSignal,
  filter: { namespace?: string; consumer?: string } = {},
  action?: () => Child,
): HTMLElement {
  const element = h("div", { class: "panels" });
  poll(signal, 5000, async () => {
    update(element, content(await get("budgets", { ...filter, limit: MAX_READ }, signal), action?.()));
  }).catch((error) => {
    const isEarlierRelease = error instanceof ApiError && error.status === 404;
    if (!isAbort(error) && !isEarlierRelease) fill(element, panel(TITLE, problem(error)));
  });
  return element;
}
