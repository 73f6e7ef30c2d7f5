// `Intl`. The expected values are those of Node 20, unless a test says otherwise.
import { expect, test } from "dgate/test";

/** The name of the error that `action` throws. */
function failure(action: () => unknown): string | undefined {
  try {
    action();
  } catch (error) {
    return (error as Error).name;
  }
}

const WINTER = Date.UTC(2026, 0, 5, 4, 7, 9, 123);
const SUMMER = Date.UTC(2026, 6, 15, 12);
const date = (options: object, time = WINTER, locale = "en-US") =>
  new Intl.DateTimeFormat(locale, options).format(time);
const number = (value: number, options: object) => new Intl.NumberFormat("en-US", options).format(value);
const zone = (timeZone: string, timeZoneName: string) =>
  date({ timeZone, timeZoneName, minute: "numeric" }, SUMMER).replace(/^\d+ /, "");

test("dates have the fields that the options name", () => {
  expect(date({})).toBe("1/5/2026");
  expect(["full", "long", "medium", "short"].map((style) => date({ dateStyle: style, timeStyle: style }))).toEqual([
    "Monday, January 5, 2026 at 4:07:09 AM Coordinated Universal Time",
    "January 5, 2026 at 4:07:09 AM UTC",
    "Jan 5, 2026, 4:07:09 AM",
    "1/5/26, 4:07 AM",
  ]);
  expect(date({ weekday: "short", year: "2-digit", month: "long", day: "2-digit", hour: "numeric" })).toBe(
    "Mon, January 05, 26 at 4 AM",
  );
  expect(date({ weekday: "long", hour: "2-digit", minute: "2-digit" })).toBe("Monday 04:07 AM");
  expect(date({ minute: "numeric", second: "numeric", fractionalSecondDigits: 2 })).toBe("07:09.12");
  expect(date({ hour: "numeric", dayPeriod: "long" })).toBe("4 in the morning");
  expect(date({ era: "short" }, -1e14)).toBe("2/15/1200 BC");
});

test("the hour cycle is respected in a zone", () => {
  expect(
    ["h11", "h12", "h23", "h24"].map((hourCycle) =>
      date({ hourCycle, timeStyle: "short", timeZone: "America/Halifax" }),
    ),
  ).toEqual(["0:07 AM", "12:07 AM", "00:07", "24:07"]);
  expect(date({ hour: "numeric", hour12: false, timeZone: "America/New_York" })).toBe("23");
  expect(date({ timeStyle: "short" }, WINTER, "en-US-u-hc-h23")).toBe("04:07");
});

// Node 20 shows 24:07 and 0 pm. The standard has changed since.
test("hour12: false shows midnight as 00", () => {
  expect(date({ hour12: false, timeStyle: "short", timeZone: "America/Halifax" })).toBe("00:07");
});

test("hour12: true shows noon as 12 in a locale with 24 hours", () => {
  expect(date({ hour12: true, hour: "numeric" }, SUMMER, "en-GB")).toBe("12 pm");
});

test("the parts are the text of format, with plain spaces", () => {
  const format = Intl.DateTimeFormat("en-US", { timeStyle: "short" });
  expect(format instanceof Intl.DateTimeFormat).toBe(true);
  expect([WINTER].map(format.format)).toEqual(["4:07 AM"]);
  expect(
    Intl.DateTimeFormat("en-US", { timeStyle: "short" })
      .formatToParts(WINTER)
      .map((part) => `${part.type}=${part.value}`),
  ).toEqual(["hour=4", "literal=:", "minute=07", "literal= ", "dayPeriod=AM"]);
});

test("zones have names", () => {
  expect(
    ["short", "long", "shortOffset", "longOffset", "shortGeneric", "longGeneric"].map((style) =>
      zone("America/Los_Angeles", style),
    ),
  ).toEqual(["PDT", "Pacific Daylight Time", "GMT-7", "GMT-07:00", "PT", "Pacific Time"]);
  expect(
    ["Europe/London", "Europe/Dublin", "Asia/Kolkata", "America/Sao_Paulo", "Asia/Shanghai", "Etc/GMT+5"].map((name) =>
      zone(name, "long"),
    ),
  ).toEqual([
    "British Summer Time",
    "Irish Standard Time",
    "India Standard Time",
    "Brasilia Standard Time",
    "China Standard Time",
    "GMT-05:00",
  ]);
  expect(["Asia/Kathmandu", "america/phoenix", "Etc/UTC"].map((name) => zone(name, "short"))).toEqual([
    "GMT+5:45",
    "MST",
    "UTC",
  ]);
});

// Node 20 has no such zones.
test("an offset is a zone", () => {
  expect(date({ timeZone: "-0330", timeStyle: "long" })).toBe("12:37:09 AM GMT-3:30");
  expect(Intl.DateTimeFormat("en", { timeZone: "+01" }).resolvedOptions().timeZone).toBe("+01:00");
});

test("zones work for all dates", () => {
  expect(
    [-8.64e15, -4e12, 8.64e15].map((time) =>
      date({ timeZone: "America/New_York", dateStyle: "medium", timeStyle: "medium" }, time),
    ),
  ).toEqual(["Apr 19, 271822, 7:03:58 PM", "Mar 31, 1843, 11:57:18 AM", "Sep 12, 275760, 8:00:00 PM"]);
});

test("en-CA and sv-SE give ISO dates", () => {
  expect(["en-CA", "sv-SE", "en-GB"].map((locale) => new Date(WINTER).toLocaleString(locale))).toEqual([
    "2026-01-05, 4:07:09 a.m.",
    "2026-01-05 04:07:09",
    "05/01/2026, 04:07:09",
  ]);
});

test("other locales fall back to English, and say so", () => {
  expect(["de-CH", "en-AU", undefined].map((locale) => Intl.DateTimeFormat(locale).resolvedOptions().locale)).toEqual([
    "en-US",
    "en",
    "en-US",
  ]);
  expect(Intl.NumberFormat.supportedLocalesOf(["de", "EN-us"])).toEqual(["en-US"]);
  expect(Intl.DateTimeFormat().resolvedOptions()).toEqual({
    locale: "en-US",
    calendar: "gregory",
    numberingSystem: "latn",
    timeZone: "UTC",
    year: "numeric",
    month: "numeric",
    day: "numeric",
  });
});

test("the toLocale methods add their default fields", () => {
  expect(new Date(WINTER).toLocaleDateString("en-US", { hour: "numeric" })).toBe("1/5/2026, 4 AM");
  expect(new Date(WINTER).toLocaleTimeString("en-US", { month: "short" })).toBe("Jan, 4:07:09 AM");
  expect(new Date(NaN).toLocaleString("en-US")).toBe("Invalid Date");
  expect((10n ** 22n + 1n).toLocaleString("en-US")).toBe("10,000,000,000,000,000,000,001");
});

test("the toLocale methods use en-US without arguments", () => {
  const numbers = [0, -0, 0.5, 999, 1000, -1234567.5, 1234.5678, 1e15, 1e21, 1e-7, NaN, -Infinity, -1234n, 10n ** 20n];
  const format = new Intl.NumberFormat("en-US");
  expect(numbers.map((value) => value.toLocaleString())).toEqual(numbers.map(format.format));
  expect((-1234567.5).toLocaleString()).toBe("-1,234,567.5");
  const local = new Date(2026, 0, 5, 4, 7, 9);
  expect([local.toLocaleString(), local.toLocaleDateString(), local.toLocaleTimeString()]).toEqual([
    "1/5/2026, 4:07:09 AM",
    "1/5/2026",
    "4:07:09 AM",
  ]);
});

test("arrays pass the locale and the options to their items", () => {
  const list: unknown[] = [1234.5, null, [2n], "text"];
  list.push(list);
  expect(list.toLocaleString("en-US", { minimumFractionDigits: 2 })).toBe("1,234.50,,2.00,text,");
  expect(new Uint16Array([1000, 2]).toLocaleString("en-US", { style: "percent" })).toBe("100,000%,200%");
});

test("numbers are rounded by their decimal digits", () => {
  expect([1.005, 999.999, -0.001, 1e21, NaN].map((value) => number(value, { maximumFractionDigits: 2 }))).toEqual([
    "1.01",
    "1,000",
    "-0",
    "1,000,000,000,000,000,000,000",
    "NaN",
  ]);
  expect(
    ["halfExpand", "halfEven", "ceil", "floor"].map((roundingMode) =>
      number(-2.5, { roundingMode, maximumFractionDigits: 0 }),
    ),
  ).toEqual(["-3", "-2", "-2", "-3"]);
  expect(
    [0, 0.00012345, 123456].map((value) => number(value, { minimumSignificantDigits: 2, maximumSignificantDigits: 3 })),
  ).toEqual(["0.0", "0.000123", "123,000"]);
  expect(number(1.234, { roundingIncrement: 5, minimumFractionDigits: 2, maximumFractionDigits: 2 })).toBe("1.25");
  expect(number("12345678901234567890.125" as never, {})).toBe("12,345,678,901,234,567,890.125");
  expect(number(`0.${"3".repeat(100_000)}` as never, {})).toBe("0.333");
});

test("numbers have styles and notations", () => {
  expect(["USD", "JPY", "CHF", "KWD"].map((currency) => number(-1234.5, { style: "currency", currency }))).toEqual([
    "-$1,234.50",
    "-¥1,235",
    "-CHF\u00a01,234.50",
    "-KWD\u00a01,234.500",
  ]);
  expect(number(-1, { style: "currency", currency: "EUR", currencySign: "accounting" })).toBe("(€1.00)");
  expect(number(2, { style: "currency", currency: "USD", currencyDisplay: "name" })).toBe("2.00 US dollars");
  expect([999, 1234, 99_950, 999_999, 1.2e16].map((value) => number(value, { notation: "compact" }))).toEqual([
    "999",
    "1.2K",
    "100K",
    "1M",
    "12,000T",
  ]);
  expect(["scientific", "engineering"].map((notation) => number(0.00012345, { notation }))).toEqual([
    "1.235E-4",
    "123.45E-6",
  ]);
  expect([0, 0.5].map((value) => number(value, { style: "percent", signDisplay: "exceptZero" }))).toEqual([
    "0%",
    "+50%",
  ]);
  expect(
    ["long", "short", "narrow"].map((unitDisplay) =>
      number(1, { style: "unit", unit: "kilometer-per-hour", unitDisplay }),
    ),
  ).toEqual(["1 kilometer per hour", "1 km/h", "1km/h"]);
  expect(
    Intl.NumberFormat()
      .formatToParts(-1234.5)
      .map((part) => part.type),
  ).toEqual(["minusSign", "integer", "group", "integer", "decimal", "fraction"]);
});

test("lists, plurals and relative times are in English", () => {
  expect(
    [
      ["a", "b"],
      ["a", "b", "c"],
    ].map((list) => new Intl.ListFormat("en").format(list)),
  ).toEqual(["a and b", "a, b, and c"]);
  expect([1, 2, 13, 23].map((value) => new Intl.PluralRules("en", { type: "ordinal" }).select(value))).toEqual([
    "one",
    "two",
    "other",
    "few",
  ]);
  expect(
    [-1, 0, 2].map((value) => new Intl.RelativeTimeFormat("en", { numeric: "auto" }).format(value, "day")),
  ).toEqual(["yesterday", "today", "in 2 days"]);
});

test("bad input is rejected", () => {
  expect(failure(() => date({}, NaN))).toBe("RangeError");
  expect(failure(() => date({}, WINTER, "en_US"))).toBe("RangeError");
  expect(failure(() => date({ timeZone: "Mars/Olympus" }))).toBe("RangeError");
  expect(failure(() => date({ timeZone: "+24:00" }))).toBe("RangeError");
  expect(failure(() => date({ month: "wide" }))).toBe("RangeError");
  expect(failure(() => date({ dateStyle: "short", hour: "numeric" }))).toBe("TypeError");
  expect(failure(() => number(1, { style: "currency" }))).toBe("TypeError");
  expect(failure(() => number(1, { style: "unit", unit: "constructor" }))).toBe("RangeError");
  expect(failure(() => number(1, { maximumFractionDigits: 1e9 }))).toBe("RangeError");
  expect(failure(() => new Intl.ListFormat().format([1 as never]))).toBe("TypeError");
});
