// The panel with remaining quotas, shown on the overview for all clients and on each consumer's page.

import { ApiError, get, isAbort, type Page, poll } from "../api.ts";
import { type Child, h, patchChildren, setChildren } from "../dom.ts";
import { formatCost, formatCount, formatDuration, plural } from "../format.ts";
import { badge, errorNotice, panel, table, withInlineCode } from "../ui.ts";

/**
 * One client's balance in one quota. `budget` is where the quota is configured, `by` is how clients are identified,
 * `count` is the unit (requests, tokens or cost), and `burst` is the maximum balance. With an unlimited plan, `limit`,
 * `burst` and `remaining` are null.
 */
export interface Account {
  namespace: string | null;
  budget: string;
  by: string;
  name: string | null;
  count: string;
  plan?: string;
  limit: number | null;
  window: string;
  period?: string;
  source?: string;
  enforce?: boolean;
  burst: number | null;
  spent: number;
  remaining: number | null;
  exhausted: boolean;
  retry_after_seconds: number | null;
}

const TITLE = "Quotas";
const MAX_FETCHED = 1000;
const MAX_SHOWN = 20;

function remainingFraction({ exhausted, remaining, burst }: Account): number {
  if (remaining === null || burst === null) return 1;
  return exhausted ? 0 : remaining / burst;
}

function clientLabel({ by, name, source }: Account): string {
  if (by === "metadata") return name === null ? "Each new team" : `team ${name}`;
  if (name === null) return by === "global" ? "Shared by all" : `Each new ${by}`;
  if (source && source !== "declared") return `${name} (${source})`;
  return by === "consumer" || by === "client_ip" ? name : `${by} ${name}`;
}

export function formatAmount(account: Account, value: number): string {
  if (account.count === "cost") return formatCost(value);
  return plural(Math.round(value), account.count === "tokens" ? "token" : "request");
}

export function formatLimit(account: Account): string {
  const plan = account.plan ? ` (${account.plan})` : "";
  if (account.limit === null) return `Unlimited${plan}`;
  const amount = formatAmount(account, account.limit);
  const time = account.period ? `per ${account.period}` : `in ${account.window}`;
  return account.count === "cost" ? `cost of ${amount} ${time}${plan}` : `${amount} ${time}${plan}`;
}

export function exhaustionBadge(account: Account): HTMLElement | undefined {
  const wait = account.retry_after_seconds;
  if (!account.exhausted) return undefined;
  if (account.enforce === false) return badge("over the limit", "warn");
  return badge(wait === null ? "used up" : `used up, retry in ${formatDuration(wait)}`, "bad");
}

function renderRow(account: Account): Child[] {
  const configuredAt = [account.namespace, account.budget].filter(Boolean).join(", ");
  const range = { value: remainingFraction(account), low: 0.2, optimum: 1 };
  const gauge = exhaustionBadge(account) ?? h("meter", { ...range, "aria-label": "Remaining share" });
  return [
    [h("span", { class: "name" }, clientLabel(account)), h("span", { class: "name muted" }, configuredAt)],
    account.remaining === null ? "–" : [h("div", {}, formatAmount(account, account.remaining)), gauge],
    formatLimit(account),
  ];
}

function renderQuotas({ items, next }: Page<Account>, action: Child): Child {
  if (items.length === 0) return undefined;
  const lowest = [...items].sort((a, b) => remainingFraction(a) - remainingFraction(b)).slice(0, MAX_SHOWN);
  const totalLabel = next ? `the first ${formatCount(MAX_FETCHED)}` : formatCount(items.length);
  const truncationNote = `Showing the closest to their limit among ${totalLabel} quotas. \`dgate budgets\` lists all.`;
  return panel(
    TITLE,
    table(TITLE, ["Client", "Left", "Limit"], lowest.map(renderRow)),
    (next || items.length > MAX_SHOWN) && h("p", { class: "body muted" }, withInlineCode(truncationNote)),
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
    patchChildren(element, renderQuotas(await get("budgets", { ...filter, limit: MAX_FETCHED }, signal), action?.()));
  }).catch((error) => {
    const isEarlierRelease = error instanceof ApiError && error.status === 404;
    if (!isAbort(error) && !isEarlierRelease) setChildren(element, panel(TITLE, errorNotice(error)));
  });
  return element;
}
