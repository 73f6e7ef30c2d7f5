// `Intl.ListFormat` for English, which joins items as in "a, b, and c".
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

/** The word before the last item. */
const WORDS = {
  conjunction: { long: "and", short: "&", narrow: "" },
  disjunction: { long: "or", short: "or", narrow: "or" },
  unit: { long: "", short: "", narrow: "" },
};

export class ListFormat {
  readonly #options: { locale: string; type: keyof typeof WORDS; style: Width };

  constructor(locales?: unknown, rawOptions?: unknown) {
    const [locale] = resolveLocale(locales, ENGLISH);
    const options = coerceOptions(rawOptions);
    const type = enumOption(options, "type", ["conjunction", "disjunction", "unit"]) ?? "conjunction";
    this.#options = { locale, type, style: enumOption(options, "style", WIDTHS) ?? "long" };
  }
  format(list?: Iterable<unknown>): string {
    return joinParts(this.formatToParts(list));
  }
  formatToParts(list: Iterable<unknown> = []): Part[] {
    const { type, style } = this.#options;
    const items = [...list];
    const word = WORDS[type][style];
    const comma = type === "unit" && style === "narrow" ? " " : ", ";
    const last = word ? `${items.length > 2 ? "," : ""} ${word} ` : comma;
    return items.flatMap((value, i) => {
      if (typeof value !== "string") throw new TypeError(`item ${i} of the list is not a string`);
      const element = { type: "element", value };
      return i === 0 ? [element] : [{ type: "literal", value: i === items.length - 1 ? last : comma }, element];
    });
  }
  resolvedOptions() {
    return { ...this.#options };
  }
}
