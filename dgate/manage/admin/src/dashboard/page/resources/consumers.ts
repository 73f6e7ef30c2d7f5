// The table of consumers, with the access, usage, limit and last use of each.

import { session } from "../api.ts";
import { type Child, h } from "../dom.ts";
import { formatAge, formatCount, plural } from "../format.ts";
import { href } from "../router.ts";
import { exhaustionBadge, formatAmount, formatLimit } from "../state/quotas.ts";
import { badge, type Column, table } from "../ui.ts";
import { detail, muted, nameCell, namespaceAndTags, shortList } from "./cells.ts";
import type { ListedConsumer, SearchHit } from "./search.ts";

const COLUMNS: Column[] = ["Consumer", "Access", "Usage", "Limit", { title: "Last used", number: true }];

function accessCell({ routes, scopes, groups, credentials }: ListedConsumer): Child {
  const noun = (name: string, list: string[]) => (list.length === 1 ? `${name} ` : `${name}s `);
  return [
    routes.length > 0 && h("div", {}, noun("Only route", routes), shortList(routes)),
    scopes.length > 0 && h("div", {}, noun("Only scope", scopes), shortList(scopes)),
    routes.length + scopes.length === 0 && h("div", {}, "Any route"),
    detail(
      credentials > 0 ? plural(credentials, "credential") : "No credentials",
      groups.length > 0 && [", ", noun("group", groups), shortList(groups)],
    ),
  ];
}

/** The gateway lists the most relevant limit first. It omits rate limits with a window of less than an hour. */
function limitCells({ limits }: ListedConsumer): Child[] {
  const [account] = limits.items;
  if (!account) return [muted("–"), muted("No quota")];
  const others = limits.items.length - 1 + limits.omitted;
  const range = { value: account.spent / (account.burst ?? Infinity) || 0, high: 0.8, optimum: 0 };
  const gauge = exhaustionBadge(account) ?? h("meter", { ...range, "aria-label": "Used share" });
  const team = account.by === "metadata" && muted(` by team ${account.name}`);
  return [
    [h("div", {}, formatAmount(account, account.spent), team), account.limit !== null && detail(gauge)],
    [h("div", {}, formatLimit(account)), detail(account.budget, others > 0 && ` +${formatCount(others)}\u00a0more`)],
  ];
}

function lastUseCell({ namespace, name }: SearchHit, { last_used_at }: ListedConsumer): Child {
  if (!last_used_at) return muted("Not since startup");
  if (session.role === "data") return h("span", { title: last_used_at }, formatAge(last_used_at));
  return h("a", { href: href(["logs"], { namespace, consumer: name }), title: last_used_at }, formatAge(last_used_at));
}

function row(item: SearchHit): Child[] {
  const consumer = item.state.consumers[item.key];
  const name = [nameCell(item), consumer?.disabled && badge("disabled", "warn"), namespaceAndTags(item)];
  return consumer ? [name, accessCell(consumer), ...limitCells(consumer), lastUseCell(item, consumer)] : [name];
}

export function consumerTable(items: SearchHit[]): HTMLElement {
  return h("div", { class: "cards consumers" }, table("Consumers", COLUMNS, items.map(row)));
}
