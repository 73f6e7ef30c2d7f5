// Links to source lines, for exceptions and profiles.

import { h } from "../dom.ts";
import { href, navigate } from "../router.ts";

export interface SourceLocation {
  /** The module whose source contains the line. */
  module: string;
  /** The file as stack traces name it. */
  file: string;
  line: number;
  column?: number;
}

/** The module whose page is open. */
export interface OpenModule {
  namespace: string;
  module: string;
  /** Shows a line of this module's source, marked with the `exception` that it threw. Absent if the source is not shown. */
  reveal?(location: SourceLocation, exception?: string): void;
  /** Whether another source has been deployed since the page has opened, as of the last `checkSource`. */
  isOutdated(): boolean;
  /** Call this after fetching line numbers of the live version, and before linking to them. */
  checkSource(): Promise<void>;
}

export const formatLocation = ({ file, line }: SourceLocation) => `${file}:${line}`;

/** A link to a line. A line of the open module is shown without reloading the view, unless its source is outdated. */
export function locationLink(location: SourceLocation, open: OpenModule, exception?: string): HTMLElement {
  const { module, file, line } = location;
  if (module === open.module && !open.reveal) return h("code", {}, formatLocation(location));
  const target = href(["modules", open.namespace, module], { file, line });
  const needsReload = open.isOutdated();
  const onclick = (event: MouseEvent) => {
    if (module !== open.module || event.ctrlKey || event.metaKey || event.shiftKey) return;
    event.preventDefault();
    if (needsReload) navigate(target);
    else open.reveal?.(location, exception);
  };
  return h(
    "a",
    { class: "mono", href: target, "data-key": `${target} ${exception} ${needsReload}`, onclick },
    formatLocation(location),
  );
}
