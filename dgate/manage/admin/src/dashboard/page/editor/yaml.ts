// A minimal YAML serializer for JSON values. No parser is needed, because the gateway parses YAML.

/** Matches strings that need no quotes, because no YAML version parses them as a number, boolean or structure. */
const PLAIN = /^(?!(?:true|false|null|yes|no|on|off|y|n)$)(?:[a-z_/]|\d+[dhkmgs])(?:[: ]?[\w./*@=+~-])*$/i;

/** Characters that JSON leaves unescaped, but that YAML forbids or treats as line breaks. */
const UNSAFE = /[\u007f-\u009f\u2028\u2029\ufeff\ufffe\uffff]/g;

export function quoted(text: string): string {
  return JSON.stringify(text).replace(UNSAFE, (char) => `\\u${char.charCodeAt(0).toString(16).padStart(4, "0")}`);
}

export function toYaml(value: unknown): string {
  return `${lines(value).join("\n")}\n`;
}

function scalar(value: unknown): string {
  if (typeof value !== "string") return JSON.stringify(value) ?? "null";
  // Always quote long strings, to bound the cost of the pattern match.
  return value.length < 1000 && PLAIN.test(value) ? value : quoted(value);
}

/** Formats a multi-line string as a literal block scalar, if that is lossless. */
function block(value: unknown): string[] | undefined {
  // A block scalar would not preserve leading whitespace, trailing blank lines or control characters.
  if (typeof value !== "string" || !/^\S.*\n/.test(value) || /\n\s*\n$|\n[ \t]+$/.test(value.slice(-200))) return;
  if (/[^\P{Cc}\n\t]/u.test(value) || value.search(UNSAFE) >= 0) return;
  const rows = value.replace(/\n$/, "").split("\n");
  return [value.endsWith("\n") ? "|" : "|-", ...rows.map((row) => row && `  ${row}`)];
}

const isNested = (value: unknown): value is object =>
  typeof value === "object" && value !== null && Object.keys(value).length > 0;

const indented = (rows: string[]) => rows.map((row) => row && `  ${row}`);

function lines(value: unknown): string[] {
  if (!isNested(value)) return block(value) ?? [scalar(value)];
  if (Array.isArray(value)) {
    return value.flatMap((item) => {
      const [first, ...rest] = lines(item);
      return [`- ${first}`, ...(isNested(item) ? indented(rest) : rest)];
    });
  }
  return Object.entries(value).flatMap(([name, item]) => {
    const rows = lines(item);
    if (isNested(item)) return [`${scalar(name)}:`, ...indented(rows)];
    return [`${scalar(name)}: ${rows[0]}`, ...rows.slice(1)];
  });
}
