// Line breaking and column layout for `util.inspect`.

export interface Options {
  showHidden: boolean;
  depth: number | null;
  colors: boolean;
  customInspect: boolean;
  maxArrayLength: number | null;
  maxStringLength: number | null;
  breakLength: number;
  compact: number | boolean;
  sorted: boolean | ((a: string, b: string) => number);
  getters: boolean | string;
}

/** Describes how to print an object. */
export interface Shape {
  /** The text before the bracket, such as `Map(2)` or `[Function: f]`. */
  prefix: string;
  /** Whether to omit the brackets if there are no entries. */
  isStandalone?: boolean;
  /** Set for arrays. Numeric items are right-aligned. */
  list?: { numeric: boolean };
  entries?(): string[];
}

// biome-ignore lint/suspicious/noControlCharactersInRegex: the escape character starts a colour
export const withoutColors = (text: string): string => text.replace(/\x1b\[[\d;?]*[A-Za-z]/g, "");

/** Arranges many short items in columns that form a roughly square block. */
function groupIntoColumns(entries: string[], numeric: boolean, availableWidth: number, maxColumns: number): string[] {
  const truncationNotice = /^\.\.\. \d+ more item/.test(entries.at(-1) ?? "") ? entries.slice(-1) : [];
  // `cellWidth` is the width of the widest item plus its ", " separator. The thresholds below follow Node.
  const widths = entries.slice(0, entries.length - truncationNotice.length).map((entry) => withoutColors(entry).length);
  const totalWidth = widths.reduce((sum, width) => sum + width + 2, 0);
  const cellWidth = widths.reduce((widest, width) => Math.max(widest, width)) + 2;
  if (cellWidth * 3 >= availableWidth || (totalWidth / cellWidth <= 5 && cellWidth > 8)) return entries;
  const typicalWidth = Math.max(cellWidth - 3 - Math.sqrt(cellWidth - totalWidth / entries.length), 1);
  // A character is about 2.5 times as high as it is wide.
  const columnCount = Math.min(
    Math.round(Math.sqrt((2.5 * widths.length) / typicalWidth)),
    Math.floor(availableWidth / cellWidth),
    maxColumns,
    15,
  );
  if (columnCount <= 1) return entries;

  const widest = new Array<number>(columnCount).fill(0);
  for (const [i, width] of widths.entries()) widest[i % columnCount] = Math.max(widest[i % columnCount] ?? 0, width);
  const rows: string[] = [];
  for (const [i, width] of widths.entries()) {
    const padding = " ".repeat((widest[i % columnCount] ?? 0) - width);
    const isLastInRow = i % columnCount === columnCount - 1 || i === widths.length - 1;
    if (i % columnCount === 0) rows.push("");
    rows[rows.length - 1] += (numeric ? padding : "") + entries[i] + (isLastInRow ? "" : `, ${numeric ? "" : padding}`);
  }
  return [...rows, ...truncationNotice];
}

/**
 * Joins the entries on one or more lines. `levels` is the depth of nested objects, and `indent` is the indentation of
 * the closing bracket.
 */
export function layout(
  { prefix, list }: Shape,
  entries: string[],
  options: Options,
  indent: number,
  levels: number,
): string {
  const { breakLength } = options;
  const compact = options.compact === true ? Infinity : Number(options.compact);
  const open = `${prefix}${prefix && " "}${list ? "[" : "{"}`;
  const close = list ? "]" : "}";
  if (entries.length === 0) return open + close;
  const grouped = list && entries.length > 6 && typeof options.compact === "number" && compact >= 1;
  const rows = grouped ? groupIntoColumns(entries, list.numeric, breakLength - indent, compact * 4) : entries;
  if (rows === entries && levels < compact) {
    const overhead = options.compact === true ? 0 : entries.length + indent + open.length + 10;
    const line = `${open} ${entries.join(", ")} ${close}`;
    const width = entries.reduce(
      (sum, entry) => sum + 1 + (options.colors ? withoutColors(entry) : entry).length,
      overhead,
    );
    if (width <= breakLength && !line.includes("\n")) return line;
  }
  const start = `\n${" ".repeat(indent)}`;
  return `${open}${start}  ${rows.join(`,${start}  `)}${start}${close}`;
}
