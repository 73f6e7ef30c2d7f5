// English unit names for `Intl.NumberFormat`.
import type { Width } from "dgate:intl/locale";

/** Each value is `short|narrow|denominator`. The last two forms are omitted unless they differ. */
// biome-ignore format: a table
const UNITS = new Map(Object.entries({
  acre: "ac", bit: "bit", byte: "byte|B", celsius: "°C", centimeter: "cm", day: "day|d|d", degree: "deg|°", fahrenheit: "°F|°",
  "fluid-ounce": "fl oz", foot: "ft|′|ft", gallon: "gal", gigabit: "Gb", gigabyte: "GB", gram: "g", hectare: "ha", hour: "hr|h|h",
  inch: "in|″|in", kilobit: "kb", kilobyte: "kB", kilogram: "kg", kilometer: "km", liter: "L", megabit: "Mb", megabyte: "MB", meter: "m",
  microsecond: "μs", mile: "mi", "mile-scandinavian": "smi", milliliter: "mL", millimeter: "mm", millisecond: "ms", minute: "min|m|min",
  month: "mth|m|m", nanosecond: "ns", ounce: "oz", percent: "%", petabyte: "PB", pound: "lb|#|lb", second: "sec|s|s", stone: "st",
  terabit: "Tb", terabyte: "TB", week: "wk|w|w", yard: "yd", year: "yr|y|y",
}));

/** Long names that cannot be derived from the unit identifier and a plural "s". */
const IRREGULAR: Record<string, [one: string, other: string]> = {
  celsius: ["degree Celsius", "degrees Celsius"],
  fahrenheit: ["degree Fahrenheit", "degrees Fahrenheit"],
  "fluid-ounce": ["fluid ounce", "fluid ounces"],
  foot: ["foot", "feet"],
  inch: ["inch", "inches"],
  "mile-scandinavian": ["mile-scandinavian", "miles-scandinavian"],
  percent: ["percent", "percent"],
};

const RATES: Record<string, string> = { "mile-per-hour": "mph", "mile-per-gallon": "mpg" };

export const unitNames = (): string[] => [...UNITS.keys()];

export function isUnit(unit: string): boolean {
  const names = unit.split("-per-", 3);
  return names.length <= 2 && names.every((name) => UNITS.has(name));
}

function simpleUnitName(unit: string, width: Width, isSingular: boolean): string {
  if (width === "long") return IRREGULAR[unit]?.[isSingular ? 0 : 1] ?? (isSingular ? unit : `${unit}s`);
  const [short = "", narrow = short] = UNITS.get(unit)?.split("|") ?? [];
  if (width === "narrow") return narrow;
  return !isSingular && ["day", "week", "month", "year"].includes(unit) ? `${short}s` : short;
}

/** The name of a unit such as "day" or "kilometer-per-hour". */
export function unitName(unit: string, width: Width, isSingular: boolean): string {
  const [first = "", per] = unit.split("-per-");
  const name = simpleUnitName(first, width, isSingular);
  if (per === undefined) return name;
  if (width === "long") return `${name} per ${simpleUnitName(per, width, true)}`;
  return RATES[unit] ?? `${name}/${UNITS.get(per)?.split("|")[2] ?? simpleUnitName(per, width, true)}`;
}
