// The `node:querystring` module, which parses and formats URL query strings.
import { decode as decodeBytes, encode as encodeText } from "dgate:node/codec";
import { nodeError } from "dgate:node/errors";

export type Query = Record<string, string | string[]>;

interface Options {
  maxKeys?: number;
  decodeURIComponent?(text: string): string;
  encodeURIComponent?(text: string): string;
}

function percentEncode(value: unknown): string {
  const text = `${value}`;
  if (!text.isWellFormed()) throw nodeError(URIError, "ERR_INVALID_URI", "URI malformed");
  return encodeURIComponent(text);
}

/** Decodes leniently: invalid escapes are left unchanged, and invalid UTF-8 becomes U+FFFD. */
function percentDecode(text: string): string {
  try {
    return decodeURIComponent(text);
  } catch {
    return `${text}`.replace(/(?:%[\da-f]{2})+/gi, (run) =>
      decodeBytes(encodeText(run.replaceAll("%", ""), "hex"), "utf8"),
    );
  }
}

export function parse(text: unknown, separator?: string | null, equals?: string | null, options?: Options): Query {
  const query: Query = Object.create(null);
  if (typeof text !== "string" || text === "") return query;
  const max = typeof options?.maxKeys === "number" ? options.maxKeys : 1000;
  const decoder = options?.decodeURIComponent ?? querystring.unescape;
  const decoded = (part: string) => {
    try {
      return part && decoder(part.replaceAll("+", "%20"));
    } catch {
      return percentDecode(part.replaceAll("+", " "));
    }
  };
  const sign = `${equals || "="}`;
  for (const pair of text.split(`${separator || "&"}`, max > 0 && max < 2 ** 32 ? max : undefined)) {
    if (pair === "") continue;
    const at = pair.indexOf(sign);
    const key = decoded(at < 0 ? pair : pair.slice(0, at));
    const value = at < 0 ? "" : decoded(pair.slice(at + sign.length));
    const existing = query[key];
    if (Array.isArray(existing)) existing.push(value);
    else query[key] = existing === undefined ? value : [existing, value];
  }
  return query;
}

const primitive = (value: unknown) =>
  ["string", "bigint", "boolean"].includes(typeof value) || Number.isFinite(value) ? `${value}` : "";

export function stringify(
  query: unknown,
  separator?: string | null,
  equals?: string | null,
  options?: Options,
): string {
  if (typeof query !== "object" || query === null) return "";
  const encoder = options?.encodeURIComponent ?? querystring.escape;
  const pairs = [];
  for (const [key, value] of Object.entries(query)) {
    for (const item of Array.isArray(value) ? value : [value])
      pairs.push(encoder(key) + (equals || "=") + encoder(primitive(item)));
  }
  return pairs.join(separator || "&");
}

// User code may override `escape` and `unescape` on this object.
const querystring = {
  parse,
  stringify,
  decode: parse,
  encode: stringify,
  escape: percentEncode,
  unescape: percentDecode,
};

export { parse as decode, percentDecode as unescape, percentEncode as escape, stringify as encode };
export default querystring;
