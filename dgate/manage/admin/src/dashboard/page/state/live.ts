// A panel that reloads its content from the gateway every five seconds.

import { isAbort, poll } from "../api.ts";
import { type Child, fill, h, update } from "../dom.ts";
import { panel, problem } from "../ui.ts";

/** Creates the panel. Errors from `content` do not affect the rest of the view. */
export function livePanel(title: Child, signal: AbortSignal, content: () => Promise<Child>): HTMLElement {
  const body = h("div", { class: "live state" });
  const refresh = async () => update(body, await content());
  poll(signal, 5000, refresh).catch((error) => isAbort(error) || fill(body, problem(error)));
  return panel(title, body);
}
