// HTTP caching rules for the Cache API: freshness lifetimes (RFC 9111), and serving conditional and range requests from
// a cached response (RFC 9110 §13 and §14).

/** TTLs in seconds, by status code, for responses without an explicit expiry. They match Cloudflare Workers. */
const DEFAULT_TTLS: Record<number, number> = { 200: 7200, 301: 7200, 302: 1200, 303: 1200, 404: 180, 410: 180 };

/** One year. */
const MAX_TTL_SECONDS = 365 * 24 * 3600;

/** Splits a comma-separated header such as `Vary` into lower-case items. */
export function parseList(list: string | null): string[] {
  const all = (list ?? "").split(",").map((item) => item.trim().toLowerCase());
  return all.filter((item) => item !== "");
}

/**
 * Parses `Cache-Control`. If a directive is repeated, the first occurrence wins, unless a later one has no value, which
 * is the strictest form.
 */
function parseCacheControl(headers: Headers): Map<string, string> {
  const found = new Map<string, string>();
  const text = (headers.get("cache-control") ?? "").toLowerCase();
  for (const [, name, quoted, plain] of text.matchAll(/([^\s,=]+)(?:\s*=\s*(?:"([^"]*)"|([^\s,]*)))?/g)) {
    const value = quoted ?? plain ?? "";
    if (!found.has(name) || value === "") found.set(name, value);
  }
  return found;
}

const parseSeconds = (text: string | null): number => (/^\d+$/.test(text ?? "") ? Number(text) : 0);

/** Parses an HTTP date into milliseconds, or NaN. `Date.parse` alone would interpret "0" and "3600" as years. */
const parseDate = (text: string | null): number => (text?.includes(":") ? Date.parse(text) : Number.NaN);

export interface Freshness {
  /** The remaining lifetime in seconds. */
  ttl: number;
  /** The seconds that the response has spent in other caches. */
  age: number;
  /** Headers that must not be stored, for example because of `private=set-cookie`. */
  omitted: string[];
}

/** Computes how long a response may be cached. Returns undefined if it is not cacheable. */
export function freshness({ status, headers }: Response): Freshness | undefined {
  const control = parseCacheControl(headers);
  if (status < 200 || status === 304 || control.has("no-store")) return;
  if (control.get("private") === "" || control.get("no-cache") === "") return;
  const omitted = parseList(`${control.get("private") ?? ""},${control.get("no-cache") ?? ""}`);
  if (headers.has("set-cookie") && !omitted.includes("set-cookie")) return;

  const maxAge = control.get("s-maxage") ?? control.get("max-age");
  const age = Math.min(parseSeconds(headers.get("age")), MAX_TTL_SECONDS);
  let ttl = DEFAULT_TTLS[status] ?? 0;
  if (maxAge !== undefined) ttl = parseSeconds(maxAge) - age;
  else if (headers.has("expires")) ttl = Math.floor((parseDate(headers.get("expires")) - Date.now()) / 1000);
  return ttl > 0 ? { ttl: Math.min(ttl, MAX_TTL_SECONDS), age, omitted } : undefined;
}

/** Whether the client already has the response. */
function isNotModified(requestHeaders: Headers, headers: Headers): boolean {
  const tags = requestHeaders.get("if-none-match");
  if (tags === null)
    return parseDate(headers.get("last-modified")) <= parseDate(requestHeaders.get("if-modified-since"));
  const opaque = (tag: string) => tag.replace(/^W\//, "");
  const cachedTag = opaque(headers.get("etag") ?? "");
  return tags === "*" || (tags.match(/(?:W\/)?"[^"]*"|[^\s,]+/g) ?? []).some((tag) => opaque(tag) === cachedTag);
}

/**
 * Returns the start and exclusive end of the requested range, or undefined if the whole body should be sent, as it is
 * for multi-range requests.
 */
function requestedRange(requestHeaders: Headers, headers: Headers, length: number): [number, number] | undefined {
  const [, first, last] = /^bytes=\s*(\d*)-(\d*)$/i.exec(requestHeaders.get("range") ?? "") ?? [];
  if (!first && !last) return;
  const condition = requestHeaders.get("if-range");
  if (condition?.startsWith("W/")) return;
  if (condition !== null && condition !== headers.get("etag") && condition !== headers.get("last-modified")) return;
  if (!first) return [Math.max(0, length - Number(last)), length];
  if (!last) return [Number(first), length];
  return Number(last) < Number(first) ? undefined : [Number(first), Math.min(Number(last) + 1, length)];
}

/** Builds a response from a cache entry, honouring conditional and range headers. */
export function respondFromCache(
  requestHeaders: Headers,
  cached: { status: number; statusText: string; headers: Headers; encodeBody: "automatic" | "manual" },
  body: Uint8Array | null,
): Response {
  const { status, headers } = cached;
  if (status === 200 && isNotModified(requestHeaders, headers)) return new Response(null, { status: 304, headers });
  if (body === null) return new Response(null, cached);
  const part = status === 200 ? requestedRange(requestHeaders, headers, body.length) : undefined;
  if (part === undefined) {
    headers.set("content-length", `${body.length}`);
    return new Response(body, cached);
  }
  const [start, end] = part;
  if (start >= end) return new Response(null, { status: 416, headers: { "content-range": `bytes */${body.length}` } });
  headers.set("content-range", `bytes ${start}-${end - 1}/${body.length}`);
  headers.set("content-length", `${end - start}`);
  return new Response(body.subarray(start, end), { ...cached, status: 206, statusText: "" });
}
