// The overview panel for LLM token usage by consumer and model.

import { h } from "../dom.ts";
import { formatCost, formatCount } from "../format.ts";
import { href } from "../router.ts";
import { emptyMessage, panel, table } from "../ui.ts";
import { qualifiedLink, type TruncatedList } from "./status.ts";

export interface TokenStats {
  namespace: string;
  consumer: string | null;
  model: string;
  input: number;
  cached: number;
  output: number;
  cost: number;
}

function consumerLink({ namespace, consumer }: TokenStats) {
  if (consumer === null) return h("span", { class: "muted" }, `unauthenticated in ${namespace}`);
  return qualifiedLink(href(["logs"], { namespace, consumer }), namespace, consumer);
}

export function tokens({ items, omitted }: TruncatedList<TokenStats>): HTMLElement {
  const title = "Tokens since this node started";
  const numbers = ["Input", "Cached", "Output", "Cost"].map((name) => ({ title: name, number: true as const }));
  const rows = items.map((row) => [
    consumerLink(row),
    row.model,
    formatCount(row.input),
    formatCount(row.cached),
    formatCount(row.output),
    formatCost(row.cost),
  ]);
  const rest = omitted > 0 && emptyMessage(`${formatCount(omitted)} more with a lower cost`);
  return panel(title, table(title, ["Consumer", "Model", ...numbers], rows), rest);
}
