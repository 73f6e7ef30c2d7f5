// Parses and serializes `Content-Type` (WHATWG MIME Sniffing §4.4, and Fetch's "extract a MIME type").

export interface MimeType {
  /** The lower-case type and subtype, such as `text/html`. */
  essence: string;
  parameters: Map<string, string>;
}

const TOKEN = /^[\w!#$%&'*+.^`|~-]+$/;
const PARAMETER = /;[ \t]*([^;=]*)(?:=(?:"((?:[^"\\]|\\[\s\S]?)*)"?[^;]*|([^;]*)))?/gy;
/** Matches one item of a comma-separated list, ignoring quoted commas. */
const VALUE = /(?:[^",]|"(?:[^"\\]|\\[\s\S]?)*"?)+/g;

function parse(text: string): MimeType | undefined {
  const [start] = text.split(";", 1);
  const essence = start.trimEnd().toLowerCase();
  const names = essence.split("/");
  if (names.length !== 2 || !names.every((name) => TOKEN.test(name))) return undefined;
  const parameters = new Map<string, string>();
  for (const [, key, quoted, bare] of text.slice(start.length).matchAll(PARAMETER)) {
    const name = key.toLowerCase();
    const value = quoted?.replace(/\\([\s\S])/g, "$1") ?? (bare?.trimEnd() || undefined);
    if (value !== undefined && TOKEN.test(name) && !parameters.has(name)) parameters.set(name, value);
  }
  return { essence, parameters };
}

/** Returns the header's last valid type, which inherits the charset from an earlier type with the same essence. */
export function extract(header: string | null): MimeType | undefined {
  let last: MimeType | undefined;
  let charset: string | undefined;
  for (const value of header?.match(VALUE) ?? []) {
    const type = parse(value.trim());
    if (type === undefined || type.essence === "*/*") continue;
    if (type.essence !== last?.essence) charset = type.parameters.get("charset");
    else if (charset !== undefined && !type.parameters.has("charset")) type.parameters.set("charset", charset);
    last = type;
  }
  return last;
}

export function serialize({ essence, parameters }: MimeType): string {
  const quoted = (value: string) => (TOKEN.test(value) ? value : `"${value.replace(/["\\]/g, "\\$&")}"`);
  return [essence, ...Array.from(parameters, ([name, value]) => `${name}=${quoted(value)}`)].join(";");
}
