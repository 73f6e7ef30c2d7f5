// A panel that reloads its content from the gateway every five seconds.

import { isAbort, poll } from "../api.ts";
import { type Child, h, patchChildren, setChildren } from "../dom.ts";
import { errorNotice, panel } from "../ui.ts";

/** Creates the panel. Errors from `content` do not affect the rest of the view. */
export function livePanel(title: Child, signal: AbortSignal, content: () => Promise<Child>): HTMLElement {
  const body = h("div", { class: "live state" });
  const refresh = async () => patchChildren(body, await content());
  poll(signal, 5000, refresh).catch((error) => isAbort(error) || setChildren(body, errorNotice(error)));
  return panel(title, body);
}
