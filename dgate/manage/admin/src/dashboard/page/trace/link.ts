// The Trace button of routes, services, consumers and log lines.

import { mayWrite, type Query } from "../api.ts";
import { type Child, h } from "../dom.ts";
import { href } from "../router.ts";

/** A link that starts a trace with this filter. Tracing requires write access to the namespace. */
export function traceLink(filter: Query & { namespace?: string }, label = "Trace"): Child {
  if (!mayWrite("route", filter.namespace)) return undefined;
  const target = href(["trace"], { ...filter, start: 1 });
  return h("a", { class: "button", href: target, title: "Trace the next matching requests" }, label);
}
