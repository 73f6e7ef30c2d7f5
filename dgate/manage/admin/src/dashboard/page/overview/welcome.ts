// The onboarding panel, which explains how to add the first route.

import { session } from "../api.ts";
import { h } from "../dom.ts";
import { href } from "../router.ts";
import { panel } from "../ui.ts";
import type { Status } from "./status.ts";

export async function welcome(status: Status, signal: AbortSignal): Promise<HTMLElement> {
  const title = session.namespaces ? "Your namespaces have no routes yet" : "This gateway has no routes yet";
  if (session.role === "viewer") return panel(title, h("p", { class: "body" }, "An editor can add them."));
  if (!session.canWrite) {
    const text = "This Admin API is read-only. Add routes to the resources in the configuration file, and reload it.";
    return panel(title, h("p", { class: "body" }, text));
  }
  const { application, TITLE } = await import("../application/form.ts");
  const link = (text: string, target: string) => h("a", { class: "button", href: target }, text);
  const parts = h(
    "div",
    { class: "body row parts-instead" },
    h("span", { class: "muted" }, "Or start with one part:"),
    link("Add a service", href(["resources", "new"], { kind: "service" })),
    link("Add a route", href(["resources", "new"], { kind: "route" })),
    link("Write a module", href(["modules", "new"])),
  );
  return panel(TITLE, await application(status, signal), parts);
}
