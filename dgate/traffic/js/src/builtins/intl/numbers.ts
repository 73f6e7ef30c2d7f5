// `Intl.NumberFormat` and `Intl.PluralRules` for English.
import { currencyDigits, currencyName, currencySymbol } from "dgate:intl/currencies";
import {
  type Decimal,
  type Digits,
  magnitude,
  type Rounding,
  resolveDigitOptions,
  round,
  scaled,
  toDecimal,
} from "dgate:intl/decimal";
import {
  checkSystem,
  coerceOptions,
  ENGLISH,
  enumOption,
  joinParts,
  type Options,
  omitUndefined,
  type Part,
  resolveLocale,
  WIDTHS,
} from "dgate:intl/locale";
import { isUnit, unitName } from "dgate:intl/units";

const COMPACT = { short: ["K", "M", "B", "T"], long: ["thousand", "million", "billion", "trillion"] };

const part = (type: string, value: string): Part => ({ type, value });

function resolveStyle(options: Options) {
  const style = enumOption(options, "style", ["decimal", "percent", "currency", "unit"]) ?? "decimal";
  const currency = options.currency === undefined ? undefined : `${options.currency}`;
  if (currency === undefined && style === "currency")
    throw new TypeError("Currency code is required with currency style.");
  if (currency !== undefined && !/^[a-z]{3}$/i.test(currency))
    throw new RangeError(`Invalid currency code : ${currency}`);
  const currencyDisplay =
    enumOption(options, "currencyDisplay", ["code", "symbol", "narrowSymbol", "name"]) ?? "symbol";
  const currencySign = enumOption(options, "currencySign", ["standard", "accounting"]) ?? "standard";
  const unit = options.unit === undefined ? undefined : `${options.unit}`;
  if (unit === undefined && style === "unit") throw new TypeError("Unit is required with unit style.");
  if (unit !== undefined && !isUnit(unit))
    throw new RangeError(`Invalid unit argument for Intl.NumberFormat() '${unit}'`);
  const unitDisplay = enumOption(options, "unitDisplay", WIDTHS) ?? "short";
  return {
    style,
    ...(style === "currency" && { currency: currency?.toUpperCase(), currencyDisplay, currencySign }),
    ...(style === "unit" && { unit, unitDisplay }),
  };
}

function resolveGrouping(options: Options, compact: boolean): string | false {
  const { useGrouping } = options;
  if (useGrouping === undefined || useGrouping === "true" || useGrouping === "false") return compact ? "min2" : "auto";
  if (useGrouping === true) return "always";
  return useGrouping && enumOption(options, "useGrouping", ["min2", "auto", "always"]) ? `${useGrouping}` : false;
}

function resolveOptions(locales: unknown, rawOptions: unknown) {
  const [locale, tag] = resolveLocale(locales, ENGLISH);
  const options = coerceOptions(rawOptions);
  checkSystem("numberingSystem", options, tag);
  const style = resolveStyle(options);
  const notation = enumOption(options, "notation", ["standard", "scientific", "engineering", "compact"]) ?? "standard";
  const compact = notation === "compact";
  const minFractionDigits = style.currency ? currencyDigits(style.currency) : 0;
  const [digits, rounding] = resolveDigitOptions(
    options,
    minFractionDigits,
    style.currency || style.style === "percent" ? minFractionDigits : 3,
    compact,
  );
  const compactDisplay = enumOption(options, "compactDisplay", ["short", "long"]) ?? "short";
  return {
    locale,
    numberingSystem: "latn",
    ...style,
    ...digits,
    useGrouping: resolveGrouping(options, compact),
    notation,
    compactDisplay: compact ? compactDisplay : undefined,
    signDisplay: enumOption(options, "signDisplay", ["auto", "never", "always", "exceptZero", "negative"]) ?? "auto",
    ...rounding,
  };
}

type ResolvedOptions = ReturnType<typeof resolveOptions>;

/** Returns the power of ten that the notation factors out of a number. */
function notationExponent(value: Decimal, { notation }: ResolvedOptions): number {
  if (notation === "standard") return 0;
  const size = magnitude(value);
  const thousands = Math.floor(size / 3) * 3;
  return notation === "scientific"
    ? size
    : notation === "engineering"
      ? thousands
      : Math.min(Math.max(thousands, 0), 12);
}

/** Formats a number without its sign and unit. Also returns whether the displayed value is zero or exactly one. */
function digitParts(value: Decimal, options: ResolvedOptions): [parts: Part[], zero: boolean, one: boolean] {
  const initialPower = notationExponent(value, options);
  let [rounded, integerPart, fraction] = round(scaled(value, -initialPower), options, options);
  // Rounding can reach the next power: 999999 is 1M, and not 1000K.
  const power = rounded.units === 0n ? initialPower : notationExponent(scaled(rounded, initialPower), options);
  if (power !== initialPower) [rounded, integerPart, fraction] = round(scaled(value, -power), options, options);

  const parts: Part[] = [];
  const grouped = options.useGrouping && integerPart.length > (options.useGrouping === "min2" ? 4 : 3);
  for (
    let start = 0, end = grouped ? integerPart.length % 3 || 3 : integerPart.length;
    start < integerPart.length;
    start = end, end += 3
  ) {
    if (start > 0) parts.push(part("group", ","));
    parts.push(part("integer", integerPart.slice(start, end)));
  }
  if (fraction) parts.push(part("decimal", "."), part("fraction", fraction));
  if (options.compactDisplay && power > 0) {
    const long = options.compactDisplay === "long" && (!options.currency || options.currencyDisplay === "name");
    if (long) parts.push(part("literal", " "));
    parts.push(part("compact", `${COMPACT[long ? "long" : "short"][power / 3 - 1]}`));
  } else if (options.notation === "scientific" || options.notation === "engineering") {
    parts.push(
      part("exponentSeparator", "E"),
      ...(power < 0 ? [part("exponentMinusSign", "-")] : []),
      part("exponentInteger", `${Math.abs(power)}`),
    );
  }
  return [parts, rounded.units === 0n, Number(integerPart) === 1 && !fraction && power === 0];
}

function numberParts(input: unknown, options: ResolvedOptions): Part[] {
  const { style, currency, currencyDisplay, unit, unitDisplay = "short", signDisplay } = options;
  const value = toDecimal(input);
  const [parts, isZero, isOne] =
    typeof value === "object"
      ? digitParts(scaled(value, style === "percent" ? 2 : 0), options)
      : [[Number.isNaN(value) ? part("nan", "NaN") : part("infinity", "∞")], Number.isNaN(value), false];

  if (style === "percent") parts.push(part(options.compactDisplay ? "unit" : "percentSign", "%"));
  if (unit) {
    const name = unitName(unit, unitDisplay, isOne);
    if (unitDisplay !== "narrow" && !/^[°%]/.test(name)) parts.push(part("literal", " "));
    parts.push(part("unit", name));
  }
  if (currency && currencyDisplay === "name")
    parts.push(part("literal", " "), part("currency", currencyName(currency, isOne)));
  else if (currency) {
    const symbol = currencySymbol(currency, currencyDisplay);
    if (typeof value === "object" && /\p{L}$/u.test(symbol)) parts.unshift(part("literal", "\u00a0"));
    parts.unshift(part("currency", symbol));
  }

  const negative = typeof value === "object" ? value.negative : value < 0;
  if (signDisplay === "never" || (isZero && (signDisplay === "exceptZero" || signDisplay === "negative"))) return parts;
  if (!negative)
    return signDisplay === "always" || signDisplay === "exceptZero" ? [part("plusSign", "+"), ...parts] : parts;
  const accounting = options.currencySign === "accounting" && currencyDisplay !== "name";
  return accounting ? [part("literal", "("), ...parts, part("literal", ")")] : [part("minusSign", "-"), ...parts];
}

export class NumberFormat {
  readonly #options: ResolvedOptions;
  readonly #format = (value?: unknown) => joinParts(numberParts(value, this.#options));

  constructor(locales?: unknown, options?: unknown) {
    this.#options = resolveOptions(locales, options);
  }
  /** A bound function, for `numbers.map(format.format)`. */
  get format() {
    return this.#format;
  }
  formatToParts(value?: unknown) {
    return numberParts(value, this.#options);
  }
  resolvedOptions() {
    return omitUndefined(this.#options);
  }
}

export class PluralRules {
  readonly #options: { locale: string; type: string } & Digits & Rounding;

  constructor(locales?: unknown, rawOptions?: unknown) {
    const [locale] = resolveLocale(locales, ENGLISH);
    const options = coerceOptions(rawOptions);
    const type = enumOption(options, "type", ["cardinal", "ordinal"]) ?? "cardinal";
    const [digits, rounding] = resolveDigitOptions(options, 0, 3, false);
    this.#options = { locale, type, ...digits, ...rounding };
  }
  select(input: unknown): string {
    const value = toDecimal(Number(input));
    if (typeof value === "number") return "other";
    const [, integerPart, fraction] = round(value, this.#options, this.#options);
    if (this.#options.type === "cardinal") return Number(integerPart) === 1 && !fraction ? "one" : "other";
    return (
      (Number(fraction) === 0 && integerPart.at(-2) !== "1" && ["one", "two", "few"][Number(integerPart.at(-1)) - 1]) ||
      "other"
    );
  }
  resolvedOptions() {
    return {
      ...this.#options,
      pluralCategories: this.#options.type === "cardinal" ? ["one", "other"] : ["one", "two", "few", "other"],
    };
  }
}
