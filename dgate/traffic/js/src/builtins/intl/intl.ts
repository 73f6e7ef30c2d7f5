// Assembles the global `Intl` object, and implements the `toLocale…String` methods.
import { DATE_LOCALES, DateFormatter, DateTimeFormat, type Kind } from "dgate:intl/dates";
import { ListFormat } from "dgate:intl/lists";
import { defineFormatter, ENGLISH, getCanonicalLocales, joinParts } from "dgate:intl/locale";
import { NumberFormat, PluralRules } from "dgate:intl/numbers";
import { RelativeTimeFormat } from "dgate:intl/relative";
import { unitNames } from "dgate:intl/units";
import { zoneNames } from "dgate:intl/zones";

const VALUES = new Map([
  ["calendar", () => ["gregory"]],
  ["numberingSystem", () => ["latn"]],
  ["timeZone", zoneNames],
  ["unit", unitNames],
]);

function supportedValuesOf(key: unknown): string[] {
  const values = VALUES.get(`${key}`);
  if (values === undefined) throw new RangeError(`Invalid key : ${key}; use one of ${[...VALUES.keys()].join(", ")}`);
  return values();
}

const members = {
  DateTimeFormat: defineFormatter(DateTimeFormat, DATE_LOCALES, true),
  NumberFormat: defineFormatter(NumberFormat, ENGLISH, true),
  ListFormat: defineFormatter(ListFormat, ENGLISH),
  PluralRules: defineFormatter(PluralRules, ENGLISH),
  RelativeTimeFormat: defineFormatter(RelativeTimeFormat, ENGLISH),
  getCanonicalLocales,
  supportedValuesOf,
};

const intl = Object.defineProperty({}, Symbol.toStringTag, { value: "Intl", configurable: true });
for (const [name, value] of Object.entries(members))
  Object.defineProperty(intl, name, { value, writable: true, configurable: true });

export { intl as Intl };

/** Cached formatters for the common case of calls without arguments. */
let defaultNumbers: NumberFormat | undefined;
const defaultDates: Partial<Record<Kind, DateFormatter>> = {};

function formatNumber(value: number | bigint, locales: unknown, options: unknown): string {
  if (options !== undefined || (locales !== undefined && locales !== "en-US")) {
    return new NumberFormat(locales, options).format(value);
  }
  // Fast path for large tables of numbers: a value that needs no rounding only requires group separators.
  const size = Math.abs(Number(value));
  const [whole, fraction] = `${size}`.split(".");
  if (size >= 1 && size < 1e15 && (fraction === undefined || fraction.length <= 3)) {
    let text = fraction === undefined ? "" : `.${fraction}`;
    let end = whole.length;
    for (; end > 3; end -= 3) text = `,${whole.slice(end - 3, end)}${text}`;
    return `${value < 0 ? "-" : ""}${whole.slice(0, end)}${text}`;
  }
  defaultNumbers ??= new NumberFormat();
  return defaultNumbers.format(value);
}

function formatDate(kind: Kind, time: number, locales: unknown, options: unknown): string {
  if (Number.isNaN(time)) return "Invalid Date";
  if (locales !== undefined || options !== undefined)
    return joinParts(new DateFormatter(locales, options, kind).parts(time));
  defaultDates[kind] ??= new DateFormatter(undefined, undefined, kind);
  return joinParts(defaultDates[kind].parts(time));
}

type Item = { toLocaleString(locales: unknown, options: unknown): unknown } | null | undefined;

/** The arrays currently being formatted. A circular reference is formatted as an empty string. */
const listsInProgress = new Set<object>();

function formatList(list: ArrayLike<Item>, locales: unknown, options: unknown): string {
  if (listsInProgress.has(list)) return "";
  listsInProgress.add(list);
  try {
    const strings = Array.prototype.map.call(list, (item: Item) => item?.toLocaleString(locales, options));
    return strings.join(",");
  } finally {
    listsInProgress.delete(list);
  }
}

/** Implements a `toLocale…String` method for the receiver `self`. */
export function toLocale(
  kind: Kind | "number" | "bigint" | "list",
  self: unknown,
  locales: unknown,
  options: unknown,
): string {
  switch (kind) {
    case "number":
      return formatNumber(Number.prototype.valueOf.call(self), locales, options);
    case "bigint":
      return formatNumber(BigInt.prototype.valueOf.call(self), locales, options);
    case "list":
      return formatList(self as ArrayLike<Item>, locales, options);
    default:
      return formatDate(kind, Date.prototype.getTime.call(self), locales, options);
  }
}
