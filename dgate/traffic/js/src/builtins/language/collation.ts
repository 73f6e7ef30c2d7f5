// `localeCompare`: its arguments and options. `collation.rs` compares the strings.
import { natives } from "dgate:idl";
import { coerceOptions, enumOption, getCanonicalLocales, languageOf, warnOnce } from "dgate:intl/locale";

interface Natives {
  collate(
    left: string,
    right: string,
    ignoreAccents?: boolean,
    ignoreCase?: boolean,
    upperFirst?: boolean,
    numeric?: boolean,
    ignorePunctuation?: boolean,
  ): number;
}

const collate = natives<Natives>("dgate:language/collation").collate;

/** Languages that use the default collation without tailoring. */
const DEFAULT_ORDER = ["de", "default", "en", "fr", "ga", "id", "it", "ms", "nl", "pt", "sw", "und"];
const SENSITIVITIES = ["base", "accent", "case", "variant"] as const;
const CASE_ORDERS = ["upper", "lower", "false"] as const;

/** The options that a locale such as `en-u-kn-true` sets. */
interface LocaleOptions {
  numeric?: boolean;
  caseFirst?: string;
}

const NO_OPTIONS: LocaleOptions = {};

/** The last locale that was read, because a sort passes the same one to each call. */
let lastLocale: string | undefined;
let lastOptions = NO_OPTIONS;

function readLocales(locales: unknown): LocaleOptions {
  if (locales === lastLocale) return lastOptions;
  const [tag] = getCanonicalLocales(locales);
  if (tag !== undefined && !DEFAULT_ORDER.includes(languageOf(tag))) {
    warnOnce(tag, `localeCompare does not have the locale "${tag}", and sorts as in English`);
  }
  const extension = tag?.split("-x-")[0].match(/-u(?:-\w{2,})+/)?.[0];
  const options = extension
    ? { numeric: /-kn(?:-true|-\w\w\b|$)/.test(extension), caseFirst: extension.match(/-kf-(\w+)/)?.[1] }
    : NO_OPTIONS;
  if (typeof locales === "string") {
    lastLocale = locales;
    lastOptions = options;
  }
  return options;
}

export function localeCompare(self: unknown, other: unknown, locales: unknown, rawOptions: unknown): number {
  if (self === undefined || self === null) throw new TypeError("localeCompare was called on null or undefined");
  const left = `${self}`;
  const right = `${other}`;
  const defaults = locales === undefined ? NO_OPTIONS : readLocales(locales);
  if (rawOptions === undefined && defaults === NO_OPTIONS) return collate(left, right);
  const options = coerceOptions(rawOptions);
  const sensitivity = enumOption(options, "sensitivity", SENSITIVITIES);
  return collate(
    left,
    right,
    sensitivity === "base" || sensitivity === "case",
    sensitivity === "base" || sensitivity === "accent",
    (enumOption(options, "caseFirst", CASE_ORDERS) ?? defaults.caseFirst) === "upper",
    !!(options.numeric ?? defaults.numeric),
    !!options.ignorePunctuation,
  );
}
