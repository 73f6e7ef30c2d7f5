// What a gateway without routes shows: how to add the first one.

import { address, homeNamespace, session } from "../api.ts";
import { type Child, h } from "../dom.ts";
import { href } from "../router.ts";
import { command, panel } from "../ui.ts";
import type { Status } from "./status.ts";

export function welcome(status: Status): HTMLElement {
  const title = session.namespaces ? "Your namespaces have no routes yet" : "This gateway has no routes yet";
  if (session.role === "viewer") return panel(title, h("p", { class: "body" }, "An editor can add them."));
  if (!session.canWrite) {
    const text = "This Admin API is read-only. Add routes to the resources in the configuration file, and reload it.";
    return panel(title, h("p", { class: "body" }, text));
  }
  const hasService = status.resources.services > 0;
  const link = (text: string, target: string, isNext = false) =>
    h("a", { class: isNext ? "button primary" : "button", href: target }, text);
  const step = (text: string, action: Child) => h("li", {}, h("p", {}, text), action);
  const admin = ` --admin ${address.origin}${address.pathname.slice(0, -1)}`;
  const commands = [
    `dgate put service ${homeNamespace()}/app urls=http://127.0.0.1:3000${admin}`,
    `dgate put route ${homeNamespace()}/app 'paths=/**' service=app${admin}`,
  ];
  const steps = h(
    "ol",
    { class: "first-steps" },
    step(
      "A service has the addresses of your application.",
      link("Add a service", href(["resources", "new"], { kind: "service" }), !hasService),
    ),
    step(
      "A route sends requests to that service.",
      link("Add a route", href(["resources", "new"], { kind: "route" }), hasService),
    ),
    step("A module can change requests, or respond itself.", link("Write a module", href(["modules", "new"]))),
  );
  const terminal = [h("p", { class: "muted" }, "Or in a terminal:"), command(commands.join("\n"))];
  return panel(title, h("div", { class: "body stack" }, steps, terminal));
}
