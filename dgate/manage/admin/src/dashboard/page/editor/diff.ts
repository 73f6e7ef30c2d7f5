// Line-based diffing and diff rendering.

import { type Child, h } from "../dom.ts";

/** One line of a diff. `before` and `after` are its line numbers in the old and new text. */
export interface DiffLine {
  kind: " " | "+" | "-";
  text: string;
  before?: number;
  after?: number;
}

/** Beyond this edit distance, the changed region is treated as replaced, because the search takes quadratic time. */
const MAX_EDITS = 1500;
const CONTEXT_LINES = 3;
/** The number of rows rendered per batch. */
const ROWS_PER_BATCH = 1000;

const splitLines = (text: string) => (text ? text.replace(/\n$/, "").split("\n") : []);

/**
 * Matches an inline source map. The character set is strict, because other characters could end the comment and hide
 * code from a reviewer.
 */
const SOURCE_MAP = /\n\/\/# sourceMappingURL=data:[A-Za-z0-9+/=;,-]*\s*$/;

/** The source of a bundled module without its source map, which is long and changes with every edit. */
export const withoutSourceMap = (source: string) => source.replace(SOURCE_MAP, "\n//# sourceMappingURL=(not shown)\n");

export const onlyMapDiffers = () => h("p", { class: "muted" }, "Only the source map differs.");

export function diffLines(before: string, after: string): DiffLine[] {
  return diffLineArrays(splitLines(before), splitLines(after));
}

export function diffLineArrays(a: string[], b: string[]): DiffLine[] {
  let start = 0;
  let end = 0;
  const shorter = Math.min(a.length, b.length);
  while (start < shorter && a[start] === b[start]) start++;
  while (end < shorter - start && a.at(-1 - end) === b.at(-1 - end)) end++;
  const middle = editScript(a.slice(start, a.length - end), b.slice(start, b.length - end));
  let x = 0;
  let y = 0;
  return Array.from(" ".repeat(start) + middle + " ".repeat(end), (kind): DiffLine => {
    if (kind === "+") return { kind, text: b[y] ?? "", after: ++y };
    if (kind === "-") return { kind, text: a[x] ?? "", before: ++x };
    return { kind: " ", text: a[x] ?? "", before: ++x, after: ++y };
  });
}

/**
 * Computes an edit script with the Myers algorithm, as one space, `+` or `-` per line. `paths` holds the furthest point
 * on each diagonal.
 */
function editScript(a: string[], b: string[]): string {
  let paths: { x: number; script: string }[] = [];
  for (let count = 0; count <= MAX_EDITS; count++) {
    const next: typeof paths = [];
    for (let at = 0; at <= count; at++) {
      const left = paths[at - 1];
      const above = paths[at];
      let x = 0;
      let script = "";
      if (above && (!left || left.x < above.x)) [x, script] = [above.x, `${above.script}+`];
      else if (left) [x, script] = [left.x + 1, `${left.script}-`];
      const from = x;
      const diagonal = 2 * at - count;
      while (x < a.length && a[x] === b[x - diagonal]) x++;
      script += " ".repeat(x - from);
      if (x === a.length && x - diagonal === b.length) return script;
      next.push({ x, script });
    }
    paths = next;
  }
  return "-".repeat(a.length) + "+".repeat(b.length);
}

/** Renders a unified diff, collapsing long runs of unchanged lines. */
export function diffView(before: string, after: string, label: string): HTMLElement {
  const all = diffLines(before, after);
  const isChanged = (line: DiffLine) => line.kind !== " ";
  if (!all.some(isChanged)) {
    return h("p", { class: "muted" }, before === after ? "No difference." : "Only the last line break differs.");
  }
  const renderRow = ({ kind, text, before, after }: DiffLine) =>
    h(
      "div",
      { class: kind === "+" ? "added" : kind === "-" && "removed" },
      h("span", { "aria-hidden": "true" }, before),
      h("span", { "aria-hidden": "true" }, after),
      h("span", {}, kind),
      h(kind === "+" ? "ins" : kind === "-" ? "del" : "code", {}, text),
    );
  const renderRows = (lines: DiffLine[], visibleCount: number, adjective: string): Child => {
    const rest = lines.slice(visibleCount);
    const onclick = () => {
      view.focus();
      more.replaceWith(...h("div", {}, renderRows(rest, ROWS_PER_BATCH, adjective)).childNodes);
    };
    const more = h("button", { type: "button", onclick }, `Show ${rest.length} ${adjective} lines`);
    return [lines.slice(0, visibleCount).map(renderRow), rest.length > 0 && more];
  };
  const runs: { isNearChange: boolean; lines: DiffLine[] }[] = [];
  for (const [at, line] of all.entries()) {
    const isNearChange = all.slice(Math.max(at - CONTEXT_LINES, 0), at + CONTEXT_LINES + 1).some(isChanged);
    if (runs.at(-1)?.isNearChange !== isNearChange) runs.push({ isNearChange, lines: [] });
    runs.at(-1)?.lines.push(line);
  }
  const view: HTMLElement = h(
    "div",
    { class: "diff", role: "group", "aria-label": label, tabindex: -1 },
    runs.map(({ isNearChange, lines }) =>
      isNearChange || lines.length < 4 ? renderRows(lines, ROWS_PER_BATCH, "more") : renderRows(lines, 0, "unchanged"),
    ),
  );
  return view;
}
