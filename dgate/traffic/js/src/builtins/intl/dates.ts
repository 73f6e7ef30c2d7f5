// `Intl.DateTimeFormat`, in the Gregorian calendar.
import {
  checkSystem,
  coerceOptions,
  enumOption,
  integerOption,
  joinParts,
  type Options,
  omitUndefined,
  type Part,
  resolveLocale,
  WIDTHS,
} from "dgate:intl/locale";
import { type Fields, isNumeric, LOCALES, type Locale, pattern } from "dgate:intl/patterns";
import { STYLES, zoneName } from "dgate:intl/zone_names";
import { resolveZone, type Zone } from "dgate:intl/zones";

/** Selects the default fields for `toLocaleString`, `toLocaleDateString` or `toLocaleTimeString`. */
export type Kind = "date-time" | "date" | "time";

export const DATE_LOCALES = Object.keys(LOCALES);
const NUMERIC_WIDTHS = ["numeric", "2-digit"] as const;
const STYLE_LENGTHS = ["full", "long", "medium", "short"] as const;
const HOUR_CYCLES = ["h11", "h12", "h23", "h24"] as const;
/** Milliseconds in 400 years, after which the calendar repeats. */
const CALENDAR_CYCLE_MS = 146_097 * 86_400_000;

// biome-ignore format: a table
const PART_TYPES = {
  E: "weekday", G: "era", y: "year", M: "month", d: "day", a: "dayPeriod", B: "dayPeriod", h: "hour", m: "minute", s: "second",
  S: "fractionalSecond", z: "timeZoneName",
};
type Letter = keyof typeof PART_TYPES;
/** A literal string, or a date field with the number of times its letter is repeated in the pattern. */
type Token = string | { letter: Letter; digits: number };

/** Splits a date pattern (see `patterns.ts`) into fields and literals. */
function tokenize(text: string): Token[] {
  return (text.match(/([a-z])\1*|(?:'[^']*'|[^a-z'])+/gi) ?? []).map((run) =>
    /^[a-z]/i.test(run) ? { letter: run[0] as Letter, digits: run.length } : run.replaceAll("'", ""),
  );
}

function readFields(options: Options): Fields {
  return {
    weekday: enumOption(options, "weekday", WIDTHS),
    era: enumOption(options, "era", WIDTHS),
    year: enumOption(options, "year", NUMERIC_WIDTHS),
    month: enumOption(options, "month", [...NUMERIC_WIDTHS, ...WIDTHS]),
    day: enumOption(options, "day", NUMERIC_WIDTHS),
    dayPeriod: enumOption(options, "dayPeriod", WIDTHS),
    hour: enumOption(options, "hour", NUMERIC_WIDTHS),
    minute: enumOption(options, "minute", NUMERIC_WIDTHS),
    second: enumOption(options, "second", NUMERIC_WIDTHS),
    fractionalSecondDigits: integerOption(options, "fractionalSecondDigits", 1, 3),
    timeZoneName: enumOption(options, "timeZoneName", STYLES),
  };
}

/**
 * Adds the default fields if none were requested. `kind` is undefined for the constructor, which accepts any field and
 * defaults to the date.
 */
function addDefaults(fields: Fields, kind: Kind | undefined): void {
  const hasDate = fields.weekday || fields.year || fields.month || fields.day;
  const hasTime = fields.dayPeriod || fields.hour || fields.minute || fields.second || fields.fractionalSecondDigits;
  if ((kind !== "time" && hasDate) || (kind !== "date" && hasTime)) return;
  if (kind !== "time") fields.year = fields.month = fields.day = "numeric";
  if (kind === "time" || kind === "date-time") fields.hour = fields.minute = fields.second = "numeric";
}

/** Expands the `dateStyle` and `timeStyle` options into individual fields. */
function addStyles(fields: Fields, locale: Locale, date: string | undefined, time: string | undefined): void {
  const other = Object.entries(fields).find(([, value]) => value !== undefined);
  if (other) throw new TypeError(`Can't set option ${other[0]} when ${date ? "dateStyle" : "timeStyle"} is used`);
  if (date === "full") fields.weekday = "long";
  if (date) {
    fields.year = date === "short" ? locale.shortYear : "numeric";
    fields.month = date === "short" ? "numeric" : date === "medium" ? "short" : "long";
    fields.day = "numeric";
  }
  if (time) fields.hour = fields.minute = "numeric";
  if (time && time !== "short") fields.second = "numeric";
  if (time === "full" || time === "long") fields.timeZoneName = time === "full" ? "long" : "short";
}

/** Formats dates with resolved options. Shared by `DateTimeFormat` and the `toLocale…String` methods. */
export class DateFormatter {
  readonly resolved: Options;
  readonly #locale: Locale;
  readonly #zone: Zone;
  readonly #fields: Fields;
  readonly #cycle: string;
  readonly #tokens: Token[];

  constructor(locales: unknown, rawOptions: unknown, kind?: Kind) {
    const [name, tag] = resolveLocale(locales, DATE_LOCALES);
    const locale = LOCALES[name] as Locale;
    const options = coerceOptions(rawOptions);
    checkSystem("calendar", options, tag);
    checkSystem("numberingSystem", options, tag);
    const { hour12 } = options;
    const cycleFromTag = /-u-(?:.*-)?hc-(h1[12]|h2[34])\b/.exec(tag)?.[1];
    const requestedCycle = enumOption(options, "hourCycle", HOUR_CYCLES) ?? cycleFromTag ?? locale.hourCycle;
    // Older engines choose h24 for `hour12: false`, and show midnight as 24:00. The standard has corrected that.
    const cycle = hour12 === undefined ? requestedCycle : hour12 ? "h12" : "h23";
    const isHour12 = cycle === "h11" || cycle === "h12";
    this.#zone = resolveZone(options.timeZone);

    const fields = readFields(options);
    const dateStyle = enumOption(options, "dateStyle", STYLE_LENGTHS);
    const timeStyle = enumOption(options, "timeStyle", STYLE_LENGTHS);
    if (kind === "date" ? timeStyle : kind === "time" && dateStyle)
      throw new TypeError(`Invalid option : ${kind === "date" ? "timeStyle" : "dateStyle"}`);
    if (dateStyle || timeStyle) addStyles(fields, locale, dateStyle, timeStyle);
    else addDefaults(fields, kind);

    this.#tokens = tokenize(pattern(locale, fields, isHour12));
    // The locale's pattern overrides the requested padding of numeric fields.
    for (const token of this.#tokens) {
      if (typeof token === "string" || !"Mdhms".includes(token.letter)) continue;
      const field = PART_TYPES[token.letter] as "month";
      if (token.digits === 2) fields[field] = "2-digit";
      else if ("ms".includes(token.letter)) fields[field] = "numeric";
    }
    [this.#locale, this.#fields, this.#cycle] = [locale, fields, cycle];
    this.resolved = {
      locale: cycleFromTag === cycle && hour12 === undefined ? `${name}-u-hc-${cycle}` : name,
      calendar: "gregory",
      numberingSystem: "latn",
      timeZone: this.#zone.name,
      ...(fields.hour && { hourCycle: cycle, hour12: isHour12 }),
      ...(dateStyle || timeStyle ? { dateStyle, timeStyle } : fields),
    };
  }

  parts(date: unknown): Part[] {
    const time = date === undefined ? Date.now() : Math.trunc(+(date as number));
    if (!(Math.abs(time) <= 8.64e15)) throw new RangeError("Invalid time value");
    // Shift extreme dates by one calendar cycle, because adding the zone offset could overflow the range of `Date`.
    const shift = Math.abs(time) > 8e15 ? Math.sign(time) : 0;
    const local = new Date(time - shift * CALENDAR_CYCLE_MS + this.#zone.at(time)[0] * 1000);
    const year = local.getUTCFullYear() + shift * 400;
    return this.#tokens.map((token) =>
      typeof token === "string"
        ? { type: "literal", value: token }
        : { type: PART_TYPES[token.letter], value: this.#field(token.letter, local, year, time) },
    );
  }

  #field(letter: Letter, local: Date, year: number, time: number): string {
    const fields = this.#fields;
    const locale = this.#locale;
    const hours = local.getUTCHours();
    const number = (value: number, width?: string) => (width === "2-digit" ? `${value + 100}`.slice(-2) : `${value}`);
    const formatName = (name = "", width?: string) =>
      width === "long" ? name : width === "short" ? locale.short(name) : name.charAt(0).toUpperCase();
    switch (letter) {
      case "E":
        return formatName(locale.weekdays[local.getUTCDay()], fields.weekday);
      case "G":
        if (fields.era === "long") return year > 0 ? "Anno Domini" : "Before Christ";
        return formatName(year > 0 ? "AD" : "BC", fields.era);
      case "y":
        return number(year > 0 ? year : 1 - year, fields.year);
      case "M":
        return isNumeric(fields.month)
          ? number(local.getUTCMonth() + 1, fields.month)
          : formatName(locale.months[local.getUTCMonth()], fields.month);
      case "d":
        return number(local.getUTCDate(), fields.day);
      case "a":
        return locale.dayPeriods[hours < 12 ? 0 : 1];
      case "B":
        if (hours === 12 && !(fields.minute && local.getUTCMinutes()) && !(fields.second && local.getUTCSeconds()))
          return fields.dayPeriod === "narrow" ? "n" : "noon";
        return hours < 12
          ? "in the morning"
          : hours < 18
            ? "in the afternoon"
            : hours < 21
              ? "in the evening"
              : "at night";
      case "h":
        return number({ h11: hours % 12, h12: hours % 12 || 12, h24: hours || 24 }[this.#cycle] ?? hours, fields.hour);
      case "m":
        return number(local.getUTCMinutes(), fields.minute);
      case "s":
        return number(local.getUTCSeconds(), fields.second);
      case "S":
        return `${local.getUTCMilliseconds()}`.padStart(3, "0").slice(0, fields.fractionalSecondDigits);
      case "z":
        return zoneName(this.#zone, time, fields.timeZoneName as "long", locale.european);
    }
  }
}

export class DateTimeFormat {
  readonly #formatter: DateFormatter;
  readonly #format = (date?: unknown) => joinParts(this.#formatter.parts(date));

  constructor(locales?: unknown, options?: unknown) {
    this.#formatter = new DateFormatter(locales, options);
  }
  /** A bound function, for `dates.map(format.format)`. */
  get format() {
    return this.#format;
  }
  formatToParts(date?: unknown) {
    return this.#formatter.parts(date);
  }
  resolvedOptions() {
    return omitUndefined(this.#formatter.resolved);
  }
}
