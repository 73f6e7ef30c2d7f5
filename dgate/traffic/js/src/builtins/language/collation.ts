// `localeCompare` with the default Unicode collation order, which English, German, French and many other languages use.
//
// Strings are compared by base letters, then by accents, then by case. The tables cover the Latin script; other letters
// sort after it by code point.
import { coerceOptions, enumOption, getCanonicalLocales, languageOf, warnOnce } from "dgate:intl/locale";

interface Rules {
  accents: boolean;
  case: boolean;
  upperFirst: boolean;
  numeric: boolean;
  ignorePunctuation: boolean;
}

/** A string's collation weights for each comparison level. */
interface SortKey {
  letters: number[];
  accents: number[];
  cases: number[];
}

const DEFAULT_RULES: Rules = { accents: true, case: true, upperFirst: false, numeric: false, ignorePunctuation: false };

/** Languages that use the default collation without tailoring. */
const DEFAULT_ORDER = ["de", "default", "en", "fr", "ga", "id", "it", "ms", "nl", "pt", "sw", "und"];

const PUNCTUATION = "\t\n\v\f\r _-‐–—,;:!¡?¿.·'‘’‚‹›\"“”„«»()[]{}§¶@*/\\&#%•";
const SYMBOLS = "`´¨^¯°©®+±÷×<=>¬|¦~";
const CURRENCIES = "¤¢$£¥€";
const LETTERS = "abcdeəfghiıjklmnŋopqrstuvwxyzþ";

/** The base weight of each character class. The `OTHER_*` ranges are large enough for every code point. */
const OTHER_SYMBOL = 1000;
const CURRENCY = 2_000_000;
const DIGIT = 2_001_000;
const LETTER = 2_002_000;
const OTHER_LETTER = 2_003_000;

/** Combining accents in collation order. */
const ACCENTS = "\u0301\u0300\u0306\u0302\u030c\u030a\u0308\u030b\u0303\u0307\u0338\u0327\u0328\u0304\u0335";

/** Letters that sort as accented forms of other letters, although Unicode does not decompose them. */
const EXPANSIONS: Record<string, string> = {
  ß: "s\u036fs",
  æ: "a\u036fe",
  œ: "o\u036fe",
  ø: "o\u0338",
  ł: "l\u0335",
  đ: "d\u0335",
  ħ: "h\u0335",
  ð: "d\u036f",
  ς: "σ",
};

const WEIGHTS = new Map<string, number>();
for (const [first, characters] of [
  [1, PUNCTUATION + SYMBOLS],
  [CURRENCY, CURRENCIES],
  [DIGIT, "0123456789"],
  [LETTER, LETTERS],
] as const) {
  for (let index = 0; index < characters.length; index++) WEIGHTS.set(characters[index], first + index);
}

/** Weights indexed by ASCII code. Ignored characters have weight 0. */
const ASCII_WEIGHTS = Array.from({ length: 128 }, (_, code) => {
  return WEIGHTS.get(String.fromCharCode(code).toLowerCase()) ?? 0;
});

const MARK = /[\p{Mn}\p{Me}]/u;
const IGNORED = /[\p{Cc}\p{Cf}\p{Variation_Selector}]/u;
const SYMBOL = /[\p{P}\p{S}\p{Z}]/u;
const NUMBER_OR_CHARACTER = /\d+|./gsu;

/** Appends the weights of one lower-case character. */
function addCharacter(key: SortKey, character: string, caseWeight: number): void {
  let weight = WEIGHTS.get(character);
  if (weight === undefined) {
    const code = character.codePointAt(0) ?? 0;
    if (IGNORED.test(character)) return;
    if (MARK.test(character)) {
      key.accents.push(ACCENTS.indexOf(character) + 1 || code);
      return;
    }
    weight = code + (SYMBOL.test(character) ? OTHER_SYMBOL : OTHER_LETTER);
  }
  key.letters.push(weight);
  key.accents.push(0);
  key.cases.push(caseWeight);
}

/** Appends a run of digits so that it sorts numerically: by length first, then digit by digit. */
function addNumber(key: SortKey, digits: string): void {
  const significant = digits.replace(/^0+/, "");
  key.letters.push(DIGIT, significant.length);
  for (const digit of significant) key.letters.push(Number(digit));
}

function sortKey(text: string, rules: Rules): SortKey {
  const key: SortKey = { letters: [], accents: [], cases: [] };
  // Recompose the Cyrillic short I, which is a separate letter.
  const plain = text.normalize("NFKD").replaceAll("и\u0306", "й").replaceAll("И\u0306", "Й");
  for (const part of rules.numeric ? (plain.match(NUMBER_OR_CHARACTER) ?? []) : plain) {
    if (rules.ignorePunctuation && PUNCTUATION.includes(part)) continue;
    if (rules.numeric && part[0] >= "0" && part[0] <= "9") {
      addNumber(key, part);
      continue;
    }
    const lower = part.toLowerCase();
    const isUpper = lower !== part;
    const caseWeight = isUpper === rules.upperFirst ? 0 : 1;
    for (const character of EXPANSIONS[lower] ?? lower) addCharacter(key, character, caseWeight);
  }
  return key;
}

function compareWeights(left: number[], right: number[]): number {
  const length = Math.min(left.length, right.length);
  for (let index = 0; index < length; index++) {
    if (left[index] !== right[index]) return left[index] < right[index] ? -1 : 1;
  }
  return Math.sign(left.length - right.length);
}

/**
 * A fast path that avoids building sort keys, since most strings differ in an early letter. Returns 0 if inconclusive.
 */
function compareAsciiPrefix(left: string, right: string): number {
  const length = Math.min(left.length, right.length);
  for (let index = 0; index < length; index++) {
    const leftWeight = ASCII_WEIGHTS[left.charCodeAt(index)];
    const rightWeight = ASCII_WEIGHTS[right.charCodeAt(index)];
    if (!leftWeight || !rightWeight) return 0;
    if (leftWeight !== rightWeight) return leftWeight < rightWeight ? -1 : 1;
  }
  return 0;
}

function resolveRules(rawOptions: unknown): Rules {
  if (rawOptions === undefined) return DEFAULT_RULES;
  const options = coerceOptions(rawOptions);
  const sensitivity = enumOption(options, "sensitivity", ["base", "accent", "case", "variant"]) ?? "variant";
  return {
    accents: sensitivity === "accent" || sensitivity === "variant",
    case: sensitivity === "case" || sensitivity === "variant",
    upperFirst: enumOption(options, "caseFirst", ["upper", "lower", "false"]) === "upper",
    numeric: Boolean(options.numeric),
    ignorePunctuation: Boolean(options.ignorePunctuation),
  };
}

function checkLocales(locales: unknown): void {
  const [tag] = getCanonicalLocales(locales);
  if (tag !== undefined && !DEFAULT_ORDER.includes(languageOf(tag))) {
    warnOnce(tag, `localeCompare does not have the locale "${tag}", and sorts as in English`);
  }
}

export function localeCompare(self: unknown, other: unknown, locales: unknown, options: unknown): number {
  if (self === undefined || self === null) throw new TypeError("localeCompare was called on null or undefined");
  const left = `${self}`;
  const right = `${other}`;
  if (locales !== undefined) checkLocales(locales);
  const rules = resolveRules(options);
  if (left === right) return 0;
  const prefixOrder = rules.numeric || rules.ignorePunctuation ? 0 : compareAsciiPrefix(left, right);
  if (prefixOrder !== 0) return prefixOrder;
  const leftKey = sortKey(left, rules);
  const rightKey = sortKey(right, rules);
  return (
    compareWeights(leftKey.letters, rightKey.letters) ||
    (rules.accents ? compareWeights(leftKey.accents, rightKey.accents) : 0) ||
    (rules.case ? compareWeights(leftKey.cases, rightKey.cases) : 0)
  );
}
