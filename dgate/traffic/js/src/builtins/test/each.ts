// Parameterized tests: `test.each` and `describe.each` declare a test or group per table row, and interpolate the row's
// values into its name.

import { isObject } from "dgate:comparison";
import { show } from "dgate:test/matchers";

type Body = (...args: unknown[]) => unknown;
type Declare = (name: string, body: Body, options?: unknown) => void;

/** Matches placeholders such as `%s`, `$user.name` and `$0`. */
const PLACEHOLDER = /%[sdifjoO#$%]|\$[\p{ID_Continue}$]+(?:\.[\p{ID_Continue}$]+)*/gu;

const inOneLine = (value: unknown) => show(value).replace(/\n\s*/g, " ");

const asText = (value: unknown) => (typeof value === "string" ? value : inOneLine(value));

const asNumber = (convert: (text: string) => number) => (value: unknown) =>
  inOneLine(typeof value === "bigint" ? value : convert(value as string));

/** The placeholders that take the next value of the row. */
const FORMATS: Record<string, (value: unknown) => string> = {
  "%s": (value) => (isObject(value) && value.toString !== Object.prototype.toString ? String(value) : asText(value)),
  "%d": asNumber(Number),
  "%i": asNumber(Number.parseInt),
  "%f": asNumber(Number.parseFloat),
  "%j": (value) => String(JSON.stringify(value)),
  "%o": inOneLine,
  "%O": inOneLine,
};

/** Expands a placeholder such as `$user.name` or `$0`. */
function property(placeholder: string, values: unknown[]): string {
  const keys = placeholder.slice(1).split(".");
  const [first] = values;
  const isIndex = /^\d+$/.test(keys[0]);
  if (!isIndex && (!isObject(first) || Array.isArray(first))) return placeholder;
  let found: unknown = isIndex ? values : first;
  for (const key of keys) found = Object(found)[key];
  return asText(found);
}

function formatName(template: string, values: unknown[], index: number): string {
  const remaining = [...values];
  return template.replace(PLACEHOLDER, (placeholder) => {
    if (placeholder === "%%") return "%";
    if (placeholder === "%#") return String(index);
    if (placeholder === "%$") return String(index + 1);
    if (placeholder.startsWith("$")) return property(placeholder, values);
    return FORMATS[placeholder](remaining.shift());
  });
}

/** Parses a tagged template table. Its first line lists the column names, separated by `|`. */
function rowsOfTemplate(heading: string, cells: unknown[]): object[] {
  const columns = heading.split("|").map((column) => column.trim());
  if (cells.length % columns.length !== 0) {
    throw new TypeError(`each: the table has ${columns.length} columns, so its ${cells.length} values leave a gap`);
  }
  const rows = [];
  for (let start = 0; start < cells.length; start += columns.length) {
    rows.push(Object.fromEntries(columns.map((column, at) => [column, cells[start + at]])));
  }
  return rows;
}

/** Creates `each` for a function that declares a test or a group. */
export function each(declare: Declare) {
  return (table: unknown, ...cells: unknown[]): Declare => {
    if (!Array.isArray(table)) throw new TypeError("each needs an array of cases");
    const rows: unknown[] = "raw" in table ? rowsOfTemplate(table[0], cells) : table;
    const isSpread = rows.every(Array.isArray);
    return (name, body, options) => {
      if (typeof body !== "function") throw new TypeError("each(cases) needs a name and a function");
      for (const [index, row] of rows.entries()) {
        const values = Array.isArray(row) ? row : [row];
        declare(formatName(String(name), values, index), () => (isSpread ? body(...values) : body(row)), options);
      }
    };
  };
}
