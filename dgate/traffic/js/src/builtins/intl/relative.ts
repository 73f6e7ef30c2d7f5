// `Intl.RelativeTimeFormat` for English, which produces phrases such as "in 3 days" and "yesterday".
import {
  coerceOptions,
  ENGLISH,
  enumOption,
  joinParts,
  type Part,
  resolveLocale,
  WIDTHS,
  type Width,
} from "dgate:intl/locale";
import { NumberFormat } from "dgate:intl/numbers";

/** The short and the narrow form of each unit. */
const UNITS = new Map([
  ["second", ["sec.", "s"]],
  ["minute", ["min.", "m"]],
  ["hour", ["hr.", "h"]],
  ["day", ["day", "d"]],
  ["week", ["wk.", "w"]],
  ["month", ["mo.", "mo"]],
  ["quarter", ["qtr.", "q"]],
  ["year", ["yr.", "y"]],
]);

/** The words for the previous, the current and the next unit, for `numeric: "auto"`. */
function relativeWords(unit: string, name: string): (string | undefined)[] {
  if (unit === "second") return [undefined, "now"];
  if (unit === "minute" || unit === "hour") return [undefined, `this ${unit}`];
  return unit === "day" ? ["yesterday", "today", "tomorrow"] : [`last ${name}`, `this ${name}`, `next ${name}`];
}

export class RelativeTimeFormat {
  readonly #options: { locale: string; style: Width; numeric: string; numberingSystem: string };
  readonly #numbers = new NumberFormat();

  constructor(locales?: unknown, rawOptions?: unknown) {
    const [locale] = resolveLocale(locales, ENGLISH);
    const options = coerceOptions(rawOptions);
    const style = enumOption(options, "style", WIDTHS) ?? "long";
    this.#options = {
      locale,
      style,
      numeric: enumOption(options, "numeric", ["always", "auto"]) ?? "always",
      numberingSystem: "latn",
    };
  }
  format(value: unknown, unit: unknown): string {
    return joinParts(this.formatToParts(value, unit));
  }
  formatToParts(input: unknown, units: unknown): Part[] {
    const value = Number(input);
    const unit = `${units}`.replace(/s$/, "");
    if (!Number.isFinite(value)) throw new RangeError(`the value of a relative time must be finite, and not ${value}`);
    const [short, narrow] = UNITS.get(unit) ?? [];
    if (short === undefined) throw new RangeError(`Invalid unit argument for format() '${units}'`);
    const { style, numeric } = this.#options;
    const name = style === "long" ? unit : short;
    const word = numeric === "auto" && relativeWords(unit, name)[value + 1];
    if (word) return [{ type: "literal", value: word }];

    const number = this.#numbers.formatToParts(Math.abs(value)).map((part) => ({ ...part, unit }));
    const plural = name === unit ? `${unit}s` : name.replace("qtr", "qtrs");
    const suffix = style === "narrow" ? `${narrow}` : ` ${joinParts(number) === "1" ? name : plural}`;
    if (value < 0 || Object.is(value, -0)) return [...number, { type: "literal", value: `${suffix} ago` }];
    return [{ type: "literal", value: "in " }, ...number, { type: "literal", value: suffix }];
  }
  resolvedOptions() {
    return { ...this.#options };
  }
}
