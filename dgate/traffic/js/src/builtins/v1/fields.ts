// Presents headers, query parameters and cookies to legacy modules: through methods for DGate 1, and as plain objects
// for DGate 2.
import { natives } from "dgate:idl";

const native = natives<{ values(headers: Headers, name: string): string[] }>("dgate:v1/fields");

// DGate 1 and 2 treated header values as UTF-8, whereas `Headers` uses one character per byte.
const NON_ASCII = /[\u0080-\uffff]/;
export const toWire = (value: unknown, text = String(value ?? "")) =>
  NON_ASCII.test(text) ? String.fromCharCode(...new TextEncoder().encode(text)) : text;
// A value with characters above U+00FF was set as a string by another module, and must not be decoded.
const NON_LATIN1 = /[\u0100-\uffff]/;
const decodeHeaderValue = (text: string) =>
  NON_ASCII.test(text) && !NON_LATIN1.test(text)
    ? new TextDecoder().decode(Uint8Array.from(text, (byte) => byte.charCodeAt(0)))
    : text;

type Fields = Headers | URLSearchParams;

const encodeValue = (fields: Fields, value: unknown) => (fields instanceof Headers ? toWire(value) : String(value));

/** Returns the DGate 1 interface. Its `get` returns the first value, or an empty string. */
export function toV1Methods(fields: Fields) {
  const values = (name: string) =>
    fields instanceof Headers ? native.values(fields, name).map(decodeHeaderValue) : fields.getAll(name);
  return {
    values,
    get: (name: string) => values(name)[0] ?? "",
    has: (name: string) => fields.has(name),
    set: (name: string, value: unknown) => fields.set(name, encodeValue(fields, value)),
    add: (name: string, value: unknown) => fields.append(name, encodeValue(fields, value)),
    del: (name: string) => fields.delete(name),
    encode: () => String(fields),
    toJSON: () => Object.fromEntries([...fields.keys()].map((name) => [name, values(name)])),
  };
}

export type Plain = Record<string, unknown>;

/** Returns the DGate 2 representation. */
export const toV2Object = (fields: Fields): Plain =>
  Object.fromEntries(
    [...fields].map(([name, value]) => [name, fields instanceof Headers ? decodeHeaderValue(value) : value]),
  );

/** Applies only the differences, so that unchanged fields keep their repeated values and exact bytes. */
export function applyChanges(fields: Fields, before: Plain, after: Plain): void {
  for (const name of Object.keys(before)) if (!Object.hasOwn(after, name)) fields.delete(name);
  for (const [name, value] of Object.entries(after)) {
    if (value === before[name]) continue;
    fields.delete(name);
    for (const item of [value ?? []].flat()) fields.append(name, encodeValue(fields, item));
  }
}

export function parseCookies(headers: Headers) {
  const pairs = native
    .values(headers, "cookie")
    .join(";")
    .matchAll(/([^\s;=]+)=([^;]*)/g);
  return [...pairs].map(([, name, value]) => ({ name, value: value.trim().replace(/^"(.*)"$/, "$1") }));
}

/** Builds a `Set-Cookie` value. Like DGate 1, it strips characters that would terminate a value. */
export function cookie(name: string, value: string, options: Plain = {}): string {
  const sanitize = (text: unknown) => String(text).replace(/[^ -~]|[";\\]/g, "");
  if (!/^[\w!#$%&'*+.^`|~-]+$/.test(name)) throw new TypeError(`invalid cookie name "${name}"`);
  const parts = [
    /[ ,]/.test(value) ? `${name}="${sanitize(value)}"` : `${name}=${sanitize(value)}`,
    options.path && `Path=${sanitize(options.path)}`,
    options.domain && `Domain=${sanitize(options.domain)}`,
    options.expires && `Expires=${new Date(options.expires as Date).toUTCString()}`,
    options.maxAge && `Max-Age=${Math.max(Math.trunc(Number(options.maxAge)), 0)}`,
    options.httpOnly && "HttpOnly",
    options.secure && "Secure",
    options.sameSite && `SameSite=${sanitize(options.sameSite).replace(/^./, (first) => first.toUpperCase())}`,
  ];
  return parts.filter(Boolean).join("; ");
}
