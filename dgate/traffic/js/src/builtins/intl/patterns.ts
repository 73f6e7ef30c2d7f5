// Locale data for `Intl.DateTimeFormat`: date patterns, and month and weekday names.
//
// In a pattern, `E` is the weekday, `y` the year, `M` the month, `d` the day, `G` the era, `h` the hour, `m` the
// minute, `s` the second, `S` the fractional second, `a` AM or PM, `B` the day period, and `z` the time zone. A doubled
// letter pads the field to two digits. Text in apostrophes is a literal.

export interface Locale {
  hourCycle: "h12" | "h23";
  /** Whether the locale follows European conventions for zone abbreviations and hour padding. */
  european: boolean;
  months: string[];
  weekdays: string[];
  /** The abbreviation of a month or a weekday. */
  short(name: string): string;
  dayPeriods: [am: string, pm: string];
  /** Patterns for a numeric or absent month, keyed by the requested fields. */
  numeric: Record<string, string>;
  /** Patterns for a named month, keyed by the requested fields. */
  textual: Record<string, string>;
  /** The separator before fractional seconds. */
  decimalSeparator: string;
  /** The year format for `dateStyle: "short"`. */
  shortYear: "numeric" | "2-digit";
  /** The separator between date and time: the first for long month names, the second otherwise. */
  dateTimeSeparators: [long: string, short: string];
}

const US: Locale = {
  hourCycle: "h12",
  european: false,
  months: "January February March April May June July August September October November December".split(" "),
  weekdays: "Sunday Monday Tuesday Wednesday Thursday Friday Saturday".split(" "),
  short: (name) => name.slice(0, 3),
  dayPeriods: ["AM", "PM"],
  numeric: { Ed: "d E", Eyd: "d E y", Md: "M/d", yM: "M/y", yMd: "M/d/y", EMd: "E, M/d", EyMd: "E, M/d/y" },
  textual: { Md: "M d", yM: "M y", yMd: "M d, y", EMd: "E, M d", EyMd: "E, M d, y" },
  decimalSeparator: ".",
  shortYear: "2-digit",
  dateTimeSeparators: ["' at '", ", "],
};

const BRITISH: Locale = {
  ...US,
  hourCycle: "h23",
  european: true,
  short: (name) => name.slice(0, name === "September" ? 4 : 3),
  dayPeriods: ["am", "pm"],
  numeric: { Ed: "E d", Eyd: "E d y", Md: "dd/MM", yM: "MM/y", yMd: "dd/MM/y", EMd: "E dd/MM", EyMd: "E, dd/MM/y" },
  textual: { Md: "d M", yM: "M y", yMd: "d M y", EMd: "E d M", EyMd: "E, d M y" },
  shortYear: "numeric",
};

const CANADIAN: Locale = {
  ...US,
  dayPeriods: ["a.m.", "p.m."],
  numeric: { Ed: "E d", Eyd: "E d y", Md: "MM-dd", yM: "y-MM", yMd: "y-MM-dd", EMd: "E, MM-dd", EyMd: "E, y-MM-dd" },
  shortYear: "numeric",
};

const SWEDISH: Locale = {
  hourCycle: "h23",
  european: true,
  months: "januari februari mars april maj juni juli augusti september oktober november december".split(" "),
  weekdays: "söndag måndag tisdag onsdag torsdag fredag lördag".split(" "),
  short: (name) => (name.endsWith("dag") ? name.slice(0, -3) : name.length > 4 ? `${name.slice(0, 3)}.` : name),
  dayPeriods: ["fm", "em"],
  numeric: { Ed: "E d", Md: "d/M", yM: "y-MM", yMd: "y-MM-dd", EMd: "E d/M", EyMd: "E, y-MM-dd" },
  textual: { Md: "d M", yM: "M y", yMd: "d M y", EMd: "E d M", EyMd: "E d M y" },
  decimalSeparator: ",",
  shortYear: "numeric",
  dateTimeSeparators: ["' kl. '", " "],
};

/** `en-CA` and `sv-SE` are included because applications often use them to format ISO dates. */
export const LOCALES: Record<string, Locale> = {
  en: US,
  "en-US": US,
  "en-GB": BRITISH,
  "en-CA": CANADIAN,
  sv: SWEDISH,
  "sv-SE": SWEDISH,
};

/** The fields of a format, in the order of `resolvedOptions`. */
export interface Fields {
  weekday?: string;
  era?: string;
  year?: string;
  month?: string;
  day?: string;
  dayPeriod?: string;
  hour?: string;
  minute?: string;
  second?: string;
  fractionalSecondDigits?: number;
  timeZoneName?: string;
}

export const isNumeric = (width: string | undefined): boolean => width === "numeric" || width === "2-digit";

function datePattern(locale: Locale, { weekday, era, year, month, day }: Fields): string {
  const table = !month || isNumeric(month) ? locale.numeric : locale.textual;
  const fieldKey = (year ? "y" : "") + (month ? "M" : "") + (day ? "d" : "");
  const eraSuffix = era ? " G" : "";
  const found = table[(weekday ? "E" : "") + fieldKey];
  // If month and day request different widths, drop the pattern's padding so that each keeps its requested width.
  if (found !== undefined)
    return (day && month !== day ? found.replace("MM", "M").replace("dd", "d") : found) + eraSuffix;
  return `${table[fieldKey] ?? (fieldKey === "yd" ? "y' (day: 'd)" : fieldKey)}${eraSuffix}${weekday ? " E" : ""}`.trim();
}

function timePattern(locale: Locale, fields: Fields, isHour12: boolean): string {
  const { dayPeriod, hour, minute, second, fractionalSecondDigits, timeZoneName } = fields;
  const padded = !isHour12 && !(locale.european && minute === "2-digit");
  const seconds = (second || (minute && fractionalSecondDigits)) && (hour || minute ? "ss" : "s");
  const clock = [hour && (padded ? "hh" : "h"), minute && (hour || seconds ? "mm" : "m"), seconds]
    .filter(Boolean)
    .join(":");
  const clockWithFraction = [clock, fractionalSecondDigits && "S"].filter(Boolean).join(locale.decimalSeparator);
  const period = hour ? isHour12 && (dayPeriod ? "B" : "a") : dayPeriod && "B";
  return [clockWithFraction, period, timeZoneName && "z"].filter(Boolean).join(" ");
}

/** Builds the locale's pattern for the requested date and time fields. */
export function pattern(locale: Locale, fields: Fields, isHour12: boolean): string {
  const date = datePattern(locale, fields);
  const time = timePattern(locale, fields, isHour12);
  if (!date || !time) return date || time;
  return (
    date +
    (date === "E" && /^h+(:mm(:ss)?( .)?| .)$/.test(time) && !fields.timeZoneName
      ? " "
      : locale.dateTimeSeparators[fields.month === "long" ? 0 : 1]) +
    time
  );
}
