// Regex-based syntax highlighting for YAML and JavaScript. It is approximate, because mistakes affect only colours.

import { type Child, h } from "../dom.ts";

export type Language = "yaml" | "script";
export type Token = [text: string, kind?: string];

const KEYWORDS =
  "as async await break case catch class const continue default delete do else export extends finally for from " +
  "function if import in instanceof interface let new of return satisfies switch throw try type typeof var while yield";

const PATTERNS: Record<Language, RegExp[]> = {
  script: [
    /(?<comment>\/\/.*|\/\*[\s\S]*?(?:\*\/|$(?!\n)))/,
    /(?<string>"(?:\\.|[^"\\\n])*"?|'(?:\\.|[^'\\\n])*'?|`(?:\\[\s\S]|[^`\\])*`?)/,
    // A slash after one of these characters starts a regular expression, which may contain quotes.
    /(?<regex>(?<=[(=,:!&|] ?)\/(?:\\.|\[[^\]\n]*\]|[^/\\\n[])+\/[a-z]*)/,
    new RegExp(`(?<keyword>(?<![\\w$.])(?:${KEYWORDS.replaceAll(" ", "|")})(?![\\w$:]))`),
    /(?<literal>(?<![\w$.])(?:\d[\w.]*|true|false|null|undefined)(?![\w$]))/,
  ],
  yaml: [
    /(?<comment>(?<!\S)#.*)/,
    /(?<string>(?<![^\s[{,])(?:"(?:\\.|[^"\\\n])*"|'[^'\n]*'))/,
    /(?<keyword>(?<![^\s{,])[\w./-]+(?=:(?:\s|$)))/,
    /(?<literal>(?<=[:-] )(?:-?[\d.]+|true|false|null)$)/,
  ],
};

/** The tokens of each line. */
export function tokenize(text: string, language: Language): Token[][] {
  const lines: Token[][] = [[]];
  const add = (part: string, kind?: string) => {
    for (const [at, piece] of part.split("\n").entries()) {
      if (at > 0) lines.push([]);
      if (piece) lines.at(-1)?.push([piece, kind]);
    }
  };
  let end = 0;
  for (const match of text.matchAll(new RegExp(PATTERNS[language].map(({ source }) => source).join("|"), "gm"))) {
    add(text.slice(end, match.index));
    add(match[0], Object.entries(match.groups ?? {}).find(([, found]) => found)?.[0]);
    end = match.index + match[0].length;
  }
  add(text.slice(end));
  return lines;
}

export const renderTokens = (tokens: Token[]): Child =>
  tokens.map(([text, kind]) => (kind ? h("span", { class: `t-${kind}` }, text) : text));
