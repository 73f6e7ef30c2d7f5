// Locale negotiation, option parsing and constructor setup shared by the `Intl` formatters.
import { natives } from "dgate:idl";
import native from "dgate:native";

export type Options = Record<string, unknown>;

export interface Part {
  type: string;
  value: string;
}

export const DEFAULT = "en-US";
export const ENGLISH = ["en", DEFAULT];
export const WIDTHS = ["long", "short", "narrow"] as const;
export type Width = (typeof WIDTHS)[number];

const TAG =
  /^(?:[a-z]{2,3}|[a-z]{5,8})(?:-[a-z]{4})?(?:-(?:[a-z]{2}|\d{3}))?(?:-(?:[a-z\d]{5,8}|\d[a-z\d]{3}))*(?:-[a-wyz\d](?:-[a-z\d]{2,8})+)*(?:-x(?:-[a-z\d]{1,8})+)?$/;

function canonical(tag: unknown): string {
  if (typeof tag !== "string" && (typeof tag !== "object" || tag === null))
    throw new TypeError('a locale must be a string, such as "en-US"');
  const lower = `${tag}`.toLowerCase();
  if (lower.length > 255 || !TAG.test(lower))
    throw new RangeError(`Incorrect locale information provided: "${lower.slice(0, 50)}" is not a tag such as "en-US"`);
  const title = (script: string) => script.slice(0, 2).toUpperCase() + script.slice(2);
  return lower.replace(
    /^([a-z]+)(-[a-z]{4}\b)?(-[a-z]{2}\b)?/,
    (_, language, script = "", region = "") => language + title(script) + region.toUpperCase(),
  );
}

export function getCanonicalLocales(locales?: unknown): string[] {
  if (locales === undefined || locales === DEFAULT) return locales ? [DEFAULT] : [];
  if (locales === null) throw new TypeError("the locales must not be null");
  return [
    ...new Set(
      typeof locales === "string" ? [canonical(locales)] : Array.from(locales as ArrayLike<unknown>, canonical),
    ),
  ];
}

const lookup = (tag: string, available: string[]) =>
  available.findLast((name) => tag === name || tag.startsWith(`${name}-`));

export const languageOf = (tag: string): string => tag.split("-")[0];

const { isFirstWarning, maxWarnings } = natives<{ isFirstWarning(subject: string): boolean; maxWarnings: number }>(
  "dgate:intl/locale",
);
const warned = new Set<string>();

/** Warns about an unsupported locale or setting, at most once per module and subject. */
export function warnOnce(subject: string, text: string): void {
  if (warned.size >= maxWarnings || warned.has(subject)) return;
  warned.add(subject);
  if (isFirstWarning(subject)) native.log("warn", text);
}

const EXTENSIONS = /-[a-z\d]-.*/;
const ADVICE = "format the value yourself, or with a package that has its own locale data";

/**
 * Locales that fall back to `en-US` without a warning. The first two request the default, and the others format
 * numbers, lists and relative times almost identically.
 */
const SILENT_FALLBACKS = ["default", "und", "en-GB", "en-CA"];

/**
 * Picks the first supported locale, falling back to its language, and returns it with the requested tag. `available`
 * must list each language before its regional variants.
 */
export function resolveLocale(locales: unknown, available: string[]): [locale: string, tag: string] {
  const tags = getCanonicalLocales(locales);
  const tag = tags.find((candidate) => lookup(candidate, available));
  const locale = (tag && lookup(tag, available)) ?? DEFAULT;
  const requested = (tag ?? tags[0] ?? DEFAULT).replace(EXTENSIONS, "");
  if (requested !== locale && !SILENT_FALLBACKS.includes(requested)) {
    const used = locale === "en" ? DEFAULT : locale;
    warnOnce(requested, `Intl does not have the locale "${requested}" for this format, and uses "${used}": ${ADVICE}`);
  }
  return [locale, tag ?? DEFAULT];
}

/** Warns if the options or tag request anything other than the Gregorian calendar or Latin digits. */
export function checkSystem(name: "calendar" | "numberingSystem", options: Options, tag: string): void {
  const [inTag, implemented] =
    name === "calendar" ? [/-u-(?:.*-)?ca-(\w+)/, "gregory"] : [/-u-(?:.*-)?nu-(\w+)/, "latn"];
  const requested = `${options[name] ?? inTag.exec(tag)?.[1] ?? implemented}`.slice(0, 50);
  if (requested !== implemented)
    warnOnce(requested, `Intl does not have the ${name} "${requested}", and uses "${implemented}": ${ADVICE}`);
}

/** Warns about languages with special case mappings for `i`, which are not implemented. */
export function checkCases(locales: unknown): void {
  const [tag] = getCanonicalLocales(locales);
  if (tag !== undefined && ["az", "lt", "tr"].includes(languageOf(tag))) {
    warnOnce(tag, `Intl does not have the locale "${tag}", and changes the case of letters as in English`);
  }
}

export const supported = (locales: unknown, available: string[]): string[] =>
  getCanonicalLocales(locales).filter((tag) => lookup(tag, available));

export function coerceOptions(options: unknown): Options {
  if (options === null) throw new TypeError("the options must not be null");
  return Object(options);
}

/** Reads an option that must be one of `values`. */
export function enumOption<const T extends string>(
  options: Options,
  name: string,
  values: readonly T[],
): T | undefined {
  const raw = options[name];
  if (raw === undefined) return undefined;
  const value = `${raw}` as T;
  if (!values.includes(value))
    throw new RangeError(`Value ${value} out of range for the option ${name}: use one of ${values.join(", ")}`);
  return value;
}

/** Reads an integer option and checks its range. */
export function integerOption(options: Options, name: string, min: number, max: number): number | undefined {
  const raw = options[name];
  if (raw === undefined) return undefined;
  const value = Number(raw);
  if (!(value >= min && value <= max)) throw new RangeError(`${name} value is out of range: use ${min} to ${max}`);
  return Math.floor(value);
}

export const joinParts = (parts: Part[]): string => parts.map((part) => part.value).join("");

/** Returns a copy without undefined properties, for `resolvedOptions`. */
export const omitUndefined = (options: object): Options =>
  Object.fromEntries(Object.entries(options).filter(([, value]) => value !== undefined));

/**
 * Adds `Symbol.toStringTag` and `supportedLocalesOf` to a class. If `callable` is set, the returned constructor also
 * works without `new`.
 */
export function defineFormatter(
  Type: new (locales?: unknown, options?: unknown) => object,
  available: string[],
  callable = false,
): object {
  function construct(...args: unknown[]) {
    return Reflect.construct(Type, args, new.target ?? Type);
  }
  const exposed = callable
    ? Object.defineProperties(construct, { name: { value: Type.name }, prototype: { value: Type.prototype } })
    : Type;
  Object.defineProperties(Type.prototype, {
    constructor: { value: exposed },
    [Symbol.toStringTag]: { value: `Intl.${Type.name}`, configurable: true },
  });
  return Object.defineProperty(exposed, "supportedLocalesOf", {
    value: (locales: unknown) => supported(locales, available),
    writable: true,
    configurable: true,
  });
}
