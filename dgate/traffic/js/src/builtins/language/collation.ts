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

const { collate } = natives<Natives>("dgate:language/collation");

/** Languages that use the default collation without tailoring. */
const DEFAULT_ORDER = ["de", "default", "en", "fr", "ga", "id", "it", "ms", "nl", "pt", "sw", "und"];
const SENSITIVITIES = ["base", "accent", "case", "variant"] as const;
const CASE_ORDERS = ["upper", "lower", "false"] as const;

/** The last locale that was checked, because a sort passes the same one to each call. */
let checkedLocale: string | undefined;

function checkLocales(locales: unknown): void {
  const [tag] = getCanonicalLocales(locales);
  if (tag !== undefined && !DEFAULT_ORDER.includes(languageOf(tag))) {
    warnOnce(tag, `localeCompare does not have the locale "${tag}", and sorts as in English`);
  }
  if (typeof locales === "string") checkedLocale = locales;
}

export function localeCompare(self: unknown, other: unknown, locales: unknown, rawOptions: unknown): number {
  if (self === undefined || self === null) throw new TypeError("localeCompare was called on null or undefined");
  const left = `${self}`;
  const right = `${other}`;
  if (locales !== undefined && locales !== checkedLocale) checkLocales(locales);
  if (rawOptions === undefined) return collate(left, right);
  const options = coerceOptions(rawOptions);
  const sensitivity = enumOption(options, "sensitivity", SENSITIVITIES);
  return collate(
    left,
    right,
    sensitivity === "base" || sensitivity === "case",
    sensitivity === "base" || sensitivity === "accent",
    enumOption(options, "caseFirst", CASE_ORDERS) === "upper",
    !!options.numeric,
    !!options.ignorePunctuation,
  );
}
