// `node:url`: the classes of the WHATWG standard, and the legacy `parse`, `format` and `resolve`, which also accept
// relative URLs.
import { invalidType, nodeError, validateString } from "dgate:node/errors";
import { resolve as resolvePath } from "dgate:node/path";
import { parse as parseQuery, type Query, stringify } from "dgate:node/querystring";

export const { URL, URLSearchParams } = globalThis;

/** The protocols whose URLs have a host only after `//`. */
const SLASHED_PROTOCOL = /^(https?|ftp|gopher|file|wss?):$/;
const JAVASCRIPT_PROTOCOL = "javascript:";

const percentEncode = (character: string) => `%${character.charCodeAt(0).toString(16).toUpperCase().padStart(2, "0")}`;
const invalidUrlError = (input: string) =>
  Object.assign(nodeError(TypeError, "ERR_INVALID_URL", "Invalid URL"), { input });

/** Splits before the first match. */
function splitBefore(text: string, pattern: RegExp): [before: string, rest: string] {
  const at = text.search(pattern);
  return at < 0 ? [text, ""] : [text.slice(0, at), text.slice(at)];
}

/** Removes spaces and control characters at both ends. */
function trimUrl(text: string): string {
  const blank = (at: number) => text.charCodeAt(at) <= 32 || text[at] === "\u00a0" || text[at] === "\ufeff";
  let start = 0;
  let end = text.length;
  while (start < end && blank(start)) start++;
  while (end > start && blank(end - 1)) end--;
  return text.slice(start, end);
}

export class Url {
  protocol: string | null = null;
  slashes: boolean | null = null;
  auth: string | null = null;
  host: string | null = null;
  port: string | null = null;
  hostname: string | null = null;
  hash: string | null = null;
  search: string | null = null;
  query: string | Query | null = null;
  pathname: string | null = null;
  path: string | null = null;
  href: string | null = null;

  parse(input: string, withQuery = false, slashesDenoteHost = false): this {
    validateString(input, "url");
    const [beforeQuery, queryAndHash] = splitBefore(trimUrl(input), /[?#]/);
    let rest = beforeQuery.replaceAll("\\", "/") + queryAndHash;
    // Node does not escape a plain path.
    const isSimplePath = !slashesDenoteHost && !beforeQuery.includes("@") && /^\/\/?(?!\/)[^\s#]*$/.test(rest);

    this.protocol = /^[a-z\d.+-]+:/i.exec(rest)?.[0].toLowerCase() ?? null;
    rest = rest.slice(this.protocol?.length);
    const { protocol } = this;
    if (!isSimplePath && protocol !== JAVASCRIPT_PROTOCOL) {
      if (rest.startsWith("//") && (protocol || slashesDenoteHost || /^\/\/[^@/]+@[^@/]/.test(rest)))
        [this.slashes, rest] = [true, rest.slice(2)];
      if (this.slashes || (protocol && !SLASHED_PROTOCOL.test(protocol))) rest = readHost(this, rest, input);
      rest = rest.replace(/[\t\n\r "'<>\\^`{|}]/g, percentEncode);
    }

    const [path, hash] = splitBefore(rest, /#/);
    const [pathname, search] = splitBefore(path, /\?/);
    this.hash = hash || null;
    this.search = search || null;
    this.query = withQuery ? parseQuery(search.slice(1)) : search ? search.slice(1) : null;
    this.pathname = pathname || (this.hostname && SLASHED_PROTOCOL.test(`${protocol}`) ? "/" : null);
    this.path = (this.pathname ?? "") + search || null;
    this.href = this.format();
    return this;
  }

  format(): string {
    const { hostname, port, query } = this;
    const protocol = this.protocol ? this.protocol.replace(/:?$/, ":") : "";
    const bracketed = hostname?.includes(":") && !hostname.startsWith("[") ? `[${hostname}]` : hostname;
    let host = this.host || (bracketed ? bracketed + (port ? `:${port}` : "") : "");
    if (host && this.auth) host = `${encodeURIComponent(this.auth).replaceAll("%3A", ":")}@${host}`;
    let pathname = (this.pathname || "").replace(/[#?]/g, percentEncode);
    if (this.slashes || (host && SLASHED_PROTOCOL.test(protocol))) {
      host = `//${host}`;
      if (pathname && pathname[0] !== "/") pathname = `/${pathname}`;
    } else if (protocol === "file:") host = "//";
    const withPrefix = (mark: string, text: string | null) => (!text ? "" : text[0] === mark ? text : mark + text);
    return (
      protocol +
      host +
      pathname +
      withPrefix("?", this.search || stringify(query)).replaceAll("#", "%23") +
      withPrefix("#", this.hash)
    );
  }

  resolve(to: string | Url): string {
    const target = parse(to, false, true);
    const resolved = Object.assign(new Url(), this, { hash: target.hash, query: null });
    if (target.protocol && target.protocol !== this.protocol) return target.format();
    const path = target.pathname ?? "";
    if (target.slashes || target.host) {
      const auth = target.auth ?? (target.protocol && target.host === this.host ? this.auth : null);
      const pathname =
        (target.protocol ? removeDotSegments(path) : path) || (SLASHED_PROTOCOL.test(`${this.protocol}`) ? "/" : "");
      return Object.assign(resolved, target, { protocol: this.protocol, auth, pathname }).format();
    }
    if (path || target.search) resolved.search = target.search;
    const base = this.pathname || (this.host ? "/" : "");
    if (path)
      resolved.pathname = removeDotSegments(path[0] === "/" ? path : base.slice(0, base.lastIndexOf("/") + 1) + path);
    return resolved.format();
  }

  resolveObject(to: string | Url): Url {
    return parse(this.resolve(to), false, true);
  }
}

/** Parses the credentials, host and port into `url`, and returns the remaining input. */
function readHost(url: Url, text: string, input: string): string {
  const [first, after] = splitBefore(text, /[/?#]/);
  const authority = first.replace(/[\t\n\r]/g, "");
  const at = authority.lastIndexOf("@");
  if (at >= 0) url.auth = decodeURIComponent(authority.slice(0, at));
  const [host, afterHost] = splitBefore(authority.slice(at + 1), /[ "%';<>\\^`{|}]/);
  const port = /:\d*$/.exec(host)?.[0] ?? "";
  const rawHostname = host.slice(0, host.length - port.length);
  const ipv6 = rawHostname.startsWith("[") && rawHostname.endsWith("]");
  const [name, afterColon] = ipv6 ? [rawHostname, ""] : splitBefore(rawHostname, /:/);
  const hostname = name.length > 255 ? "" : /[^ -~]/.test(name) ? domainToASCII(name) : name.toLowerCase();
  // Reject hosts that other URL parsers would interpret differently.
  if ((name && name.length <= 255 && !hostname) || (!ipv6 && /[[\]]/.test(hostname))) throw invalidUrlError(input);
  url.port = port.slice(1) || null;
  url.host = hostname + (url.port ? port : "");
  url.hostname = ipv6 ? hostname.slice(1, -1) : hostname;
  const rest = (afterColon && `/${afterColon}`) + afterHost + after;
  return ipv6 && rest[0] !== "/" ? `/${rest}` : rest;
}

/** Resolves `.` and `..`, and keeps empty segments. A relative path keeps the `..` at its start. */
function removeDotSegments(path: string): string {
  const root = path[0] === "/" ? "/" : "";
  const segments = path.slice(root.length).split("/");
  const output: string[] = [];
  for (const segment of segments) {
    if (segment === ".." && output.length > 0 && output.at(-1) !== "..") output.pop();
    else if (segment !== "." && !(root && segment === "..")) output.push(segment);
  }
  if (/^\.\.?$/.test(`${segments.at(-1)}`)) output.push("");
  return root + output.join("/");
}

export const parse = (url: string | Url, withQuery?: boolean, slashesDenoteHost?: boolean): Url =>
  url instanceof Url ? url : new Url().parse(url, withQuery, slashesDenoteHost);

export const resolve = (from: string, to: string): string => parse(from, false, true).resolve(to);
export const resolveObject = (from: string, to: string): Url => parse(from, false, true).resolveObject(to);

export function format(
  url: string | URL | Partial<Url>,
  options?: { auth?: boolean; fragment?: boolean; search?: boolean },
): string {
  if (typeof url === "string") return parse(url).format();
  if (typeof url !== "object" || url === null) throw invalidType("urlObject", "one of type object or string", url);
  if (!(url instanceof URL)) return Url.prototype.format.call(url);
  const { auth = true, fragment = true, search = true } = options ?? {};
  return Object.assign(
    new URL(url.href),
    !auth && { username: "", password: "" },
    !fragment && { hash: "" },
    !search && { search: "" },
  ).href;
}

/** Returns an empty string if the domain is invalid. */
export function domainToASCII(domain: string): string {
  return URL.canParse(`ws://${domain}`) ? new URL(`ws://${domain}`).hostname : "";
}

export function fileURLToPath(input: string | URL): string {
  const url = typeof input === "string" ? new URL(input) : input;
  if (!(url instanceof URL)) throw invalidType("path", "of type string or an instance of URL", input);
  if (url.protocol !== "file:") throw nodeError(TypeError, "ERR_INVALID_URL_SCHEME", "The URL must be of scheme file");
  if (url.hostname !== "")
    throw nodeError(TypeError, "ERR_INVALID_FILE_URL_HOST", 'File URL host must be "localhost" or empty');
  if (/%2f/i.test(url.pathname))
    throw nodeError(TypeError, "ERR_INVALID_FILE_URL_PATH", "File URL path must not include encoded / characters");
  return decodeURIComponent(url.pathname);
}

export function pathToFileURL(path: string): URL {
  validateString(path, "path");
  const absolute = resolvePath(path);
  return new URL(
    `file://${absolute.replace(/[%\\\t\n\r ?#[\]^|~]/g, percentEncode)}${path.endsWith("/") && absolute !== "/" ? "/" : ""}`,
  );
}

export function urlToHttpOptions(url: URL): object {
  const { protocol, hostname, hash, search, pathname, href, port, username, password } = url;
  return {
    protocol,
    hostname: hostname.replace(/^\[|\]$/g, ""),
    hash,
    search,
    pathname,
    path: pathname + search,
    href,
    ...(port && { port: Number(port) }),
    ...((username || password) && { auth: `${decodeURIComponent(username)}:${decodeURIComponent(password)}` }),
  };
}

export default {
  URL,
  URLSearchParams,
  Url,
  parse,
  format,
  resolve,
  resolveObject,
  domainToASCII,
  fileURLToPath,
  pathToFileURL,
  urlToHttpOptions,
};
