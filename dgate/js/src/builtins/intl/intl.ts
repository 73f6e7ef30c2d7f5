// The global `Intl`, and the methods `toLocale…String` that get arguments.
import { AVAILABLE, Dates, DateTimeFormat, type Kind } from "dgate:intl/dates";
import { ListFormat } from "dgate:intl/lists";
import { ENGLISH, getCanonicalLocales, joined, publish } from "dgate:intl/locale";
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
  DateTimeFormat: publish(DateTimeFormat, AVAILABLE, true),
  NumberFormat: publish(NumberFormat, ENGLISH, true),
  ListFormat: publish(ListFormat, ENGLISH),
  PluralRules: publish(PluralRules, ENGLISH),
  RelativeTimeFormat: publish(RelativeTimeFormat, ENGLISH),
  getCanonicalLocales,
  supportedValuesOf,
};

const intl = Object.defineProperty({}, Symbol.toStringTag, { value: "Intl", configurable: true });
for (const [name, value] of Object.entries(members))
  Object.defineProperty(intl, name, { value, writable: true, configurable: true });

export { intl as Intl };

/** Formats `self`, which is a `Date`, or a number or a `BigInt` if `kind` is "number". */
export function toLocale(kind: Kind | "number", self: unknown, locales: unknown, options: unknown): string {
  if (kind === "number") {
    const big = typeof self === "bigint" || self instanceof BigInt;
    return new NumberFormat(locales, options).format(
      big ? BigInt.prototype.valueOf.call(self) : Number.prototype.valueOf.call(self),
    );
  }
  const time = Date.prototype.getTime.call(self);
  return Number.isNaN(time) ? "Invalid Date" : joined(new Dates(locales, options, kind).parts(time));
}
