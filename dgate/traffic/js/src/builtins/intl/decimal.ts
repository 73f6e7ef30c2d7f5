// Exact decimal arithmetic and rounding for `Intl.NumberFormat` and `Intl.PluralRules`.
import { enumOption, integerOption, type Options } from "dgate:intl/locale";

/** A decimal number with the absolute value `units * 10 ** exponent`. */
export interface Decimal {
  negative: boolean;
  units: bigint;
  exponent: number;
}

/** The digit options, in the order of `resolvedOptions`. */
export interface Digits {
  minimumIntegerDigits: number;
  minimumFractionDigits?: number;
  maximumFractionDigits?: number;
  minimumSignificantDigits?: number;
  maximumSignificantDigits?: number;
}

export interface Rounding {
  roundingIncrement: number;
  roundingMode: string;
  roundingPriority: string;
  trailingZeroDisplay: string;
}

const MODES = ["ceil", "floor", "expand", "trunc", "halfCeil", "halfFloor", "halfExpand", "halfTrunc", "halfEven"];
const INCREMENTS = [1, 2, 5, 10, 20, 25, 50, 100, 200, 250, 500, 1000, 2000, 2500, 5000];
/**
 * Input is truncated to this many digits. No option displays more, and arithmetic on longer numbers cannot be
 * interrupted.
 */
const MAX_DIGITS = 500;

/**
 * Converts a value to a `Decimal`, without rounding strings or `BigInt`s to a double. NaN and infinities are returned
 * as numbers.
 */
export function toDecimal(value: unknown): Decimal | number {
  const number = Number(value);
  if (typeof value !== "bigint" && !Number.isFinite(number)) return number;
  const isExact = typeof value === "bigint" || (typeof value === "string" && number !== 0 && !/[box]/i.test(value));
  const [mantissa = "", power = "0"] = (isExact ? `${value}`.trim().toLowerCase() : `${number}`)
    .replace(/^[+-]/, "")
    .split("e");
  const [integerPart = "", fraction = ""] = mantissa.split(".");
  const allDigits = (integerPart + fraction).replace(/^0+/, "");
  const retained = typeof value === "bigint" ? allDigits : allDigits.slice(0, MAX_DIGITS);
  return {
    negative: number < 0 || Object.is(number, -0),
    units: BigInt(retained),
    exponent: Number(power) - fraction.length + allDigits.length - retained.length,
  };
}

/** The power of ten of the first digit. */
export const magnitude = ({ units, exponent }: Decimal): number =>
  units === 0n ? 0 : `${units}`.length - 1 + exponent;

export const scaled = (value: Decimal, power: number): Decimal => ({ ...value, exponent: value.exponent + power });

/** Resolves the digit and rounding options. `min` and `max` are the style's default numbers of fraction digits. */
export function resolveDigitOptions(options: Options, min: number, max: number, compact: boolean): [Digits, Rounding] {
  const digits: Digits = { minimumIntegerDigits: integerOption(options, "minimumIntegerDigits", 1, 21) ?? 1 };
  const rounding: Rounding = {
    roundingIncrement: integerOption(options, "roundingIncrement", 1, 5000) ?? 1,
    roundingMode: enumOption(options, "roundingMode", MODES) ?? "halfExpand",
    roundingPriority: enumOption(options, "roundingPriority", ["auto", "morePrecision", "lessPrecision"]) ?? "auto",
    trailingZeroDisplay: enumOption(options, "trailingZeroDisplay", ["auto", "stripIfInteger"]) ?? "auto",
  };
  if (!INCREMENTS.includes(rounding.roundingIncrement))
    throw new RangeError(`roundingIncrement value is out of range: use one of ${INCREMENTS.join(", ")}`);
  const hasIncrement = rounding.roundingIncrement !== 1;
  const hasPriority = rounding.roundingPriority !== "auto";
  const usesSignificantDigits =
    options.minimumSignificantDigits !== undefined || options.maximumSignificantDigits !== undefined;
  if (hasPriority || !usesSignificantDigits) {
    const minFraction = integerOption(options, "minimumFractionDigits", 0, 100);
    const maxFraction = integerOption(options, "maximumFractionDigits", minFraction ?? 0, 100);
    digits.minimumFractionDigits = minFraction ?? Math.min(min, maxFraction ?? min);
    digits.maximumFractionDigits = maxFraction ?? Math.max(hasIncrement ? min : max, minFraction ?? 0);
    if (compact && !hasPriority && minFraction === undefined && maxFraction === undefined) {
      Object.assign(digits, {
        minimumFractionDigits: 0,
        maximumFractionDigits: 0,
        minimumSignificantDigits: 1,
        maximumSignificantDigits: 2,
      });
      rounding.roundingPriority = "morePrecision";
    }
  }
  if (hasPriority || usesSignificantDigits) {
    digits.minimumSignificantDigits = integerOption(options, "minimumSignificantDigits", 1, 21) ?? 1;
    digits.maximumSignificantDigits =
      integerOption(options, "maximumSignificantDigits", digits.minimumSignificantDigits, 21) ?? 21;
  }
  if (hasIncrement && digits.maximumSignificantDigits)
    throw new TypeError("roundingIncrement works only with fraction digits");
  if (hasIncrement && digits.minimumFractionDigits !== digits.maximumFractionDigits) {
    throw new RangeError("roundingIncrement needs the same minimumFractionDigits and maximumFractionDigits");
  }
  return [digits, rounding];
}

/** Rounds to a multiple of `roundingIncrement * 10 ** exponent`. */
function roundAt(value: Decimal, exponent: number, { roundingIncrement, roundingMode }: Rounding): Decimal {
  const { negative } = value;
  const units = value.units * 10n ** BigInt(Math.max(value.exponent - exponent, 0));
  const divisor = BigInt(roundingIncrement) * 10n ** BigInt(Math.max(exponent - value.exponent, 0));
  const quotient = units / divisor;
  const remainder = units % divisor;
  const direction = roundingMode.replace("half", "").toLowerCase();
  const prefersAwayFromZero =
    direction === "even" ? quotient % 2n === 1n : direction === "expand" || direction === (negative ? "floor" : "ceil");
  const shouldRoundUp =
    roundingMode.startsWith("half") && remainder * 2n !== divisor
      ? remainder * 2n > divisor
      : prefersAwayFromZero && remainder > 0n;
  return { negative, units: (quotient + (shouldRoundUp ? 1n : 0n)) * BigInt(roundingIncrement), exponent };
}

/** Returns the rounded number, and its digits before and after the decimal point. */
export function round(
  value: Decimal,
  digits: Digits,
  rounding: Rounding,
): [rounded: Decimal, integerPart: string, fraction: string] {
  const { maximumFractionDigits: maxFractionDigits, maximumSignificantDigits: maxSignificant } = digits;
  const lastDigitExponent = magnitude(value) - (maxSignificant ?? 0) + 1;
  const usesSignificantDigits =
    maxFractionDigits === undefined ||
    (maxSignificant !== undefined &&
      lastDigitExponent <= -maxFractionDigits === (rounding.roundingPriority === "morePrecision"));
  const rounded = roundAt(value, usesSignificantDigits ? lastDigitExponent : -maxFractionDigits, rounding);
  const minFraction = usesSignificantDigits
    ? (digits.minimumSignificantDigits ?? 1) - 1 - magnitude(rounded)
    : (digits.minimumFractionDigits ?? 0);
  const fractionLength = Math.max(-rounded.exponent, 0);
  const text = `${rounded.units}${"0".repeat(Math.max(rounded.exponent, 0))}`.padStart(fractionLength + 1, "0");
  const fraction = text.slice(text.length - fractionLength).replace(/0+$/, "");
  const integerPart = text.slice(0, text.length - fractionLength).padStart(digits.minimumIntegerDigits, "0");
  return [
    rounded,
    integerPart,
    fraction === "" && rounding.trailingZeroDisplay !== "auto" ? "" : fraction.padEnd(minFraction, "0"),
  ];
}
