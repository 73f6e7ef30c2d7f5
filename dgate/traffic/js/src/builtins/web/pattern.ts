// `URLPattern` (WHATWG URL Pattern). Rust parses a pattern, and the engine runs its regular expressions.
import { dictionary, isObject, natives, tag, usv } from "dgate:idl";
import { URL } from "dgate:url";

const NAMES = ["protocol", "username", "password", "hostname", "port", "pathname", "search", "hash"] as const;
type Components<T> = Record<(typeof NAMES)[number], T>;
type Input = string | URLPatternInit;

interface Compiled {
  patternString: string;
  regexpString: string;
  groupNameList: string[];
}

const native = natives<{ compile(json: string): string; components(json: string): string }>("dgate:web/pattern");

const each = <T>(make: (name: (typeof NAMES)[number]) => T) =>
  Object.fromEntries(NAMES.map((name) => [name, make(name)])) as Components<T>;

/**
 * Converts an argument to a string or a `URLPatternInit` with only the known members. A `URL` is treated as an init
 * object.
 */
function inputOf(value: unknown): Input {
  if (value === undefined || value === null) return {};
  if (!isObject(value)) return usv(value);
  const init: URLPatternInit = {};
  for (const name of [...NAMES, "baseURL"] as const) {
    const member = (value as URLPatternInit)[name];
    if (member !== undefined) init[name] = usv(member);
  }
  return init;
}

function regexpOf(source: string, flags: string): RegExp {
  // The specification requires the `v` flag. Fall back to `u` for classes such as `[a-z-]`, which older runtimes
  // accept.
  for (const syntax of ["v", "u"]) {
    try {
      return new RegExp(source, flags + syntax);
    } catch {}
  }
  throw new TypeError(`invalid URL pattern: ${source} is not a regular expression`);
}

function componentsOf(input: Input, base: string | undefined): Components<string> | null {
  if (typeof input !== "string") {
    if (base !== undefined) throw new TypeError("a base URL needs a URL as text: use the member baseURL");
    return JSON.parse(native.components(JSON.stringify(input)));
  }
  const url = URL.parse(input, base);
  if (url === null) return null;
  const { protocol, username, password, hostname, port, pathname, search, hash } = url;
  return {
    protocol: protocol.slice(0, -1),
    username,
    password,
    hostname,
    port,
    pathname,
    search: search.slice(1),
    hash: hash.slice(1),
  };
}

export class URLPattern {
  #compiled: Components<Compiled> & { hasRegexpGroups: boolean };
  #regexps: Components<RegExp>;

  constructor(pattern: unknown = undefined, second: unknown = undefined, third: unknown = undefined) {
    const input = inputOf(pattern);
    // A `URL` in second position is always the base, never the options.
    const isOptions = second === undefined || second === null || (isObject(second) && !(second instanceof URL));
    const base = isOptions && (third === undefined || second === undefined) ? null : usv(second);
    const { ignoreCase } = dictionary((base === null ? (second ?? third) : third) as URLPatternOptions, "the options");
    this.#compiled = JSON.parse(native.compile(JSON.stringify([input, base])));
    const ignores = (name: string) => ignoreCase && ["pathname", "search", "hash"].includes(name);
    this.#regexps = each((name) => regexpOf(this.#compiled[name].regexpString, ignores(name) ? "i" : ""));
  }
  test(input: unknown = undefined, base: unknown = undefined): boolean {
    const url = componentsOf(inputOf(input), base === undefined ? base : usv(base));
    return url !== null && NAMES.every((name) => this.#regexps[name].test(url[name]));
  }
  exec(input: unknown = undefined, base: unknown = undefined): URLPatternResult | null {
    const inputs: [Input, string?] = base === undefined ? [inputOf(input)] : [inputOf(input), usv(base)];
    const url = componentsOf(inputs[0], inputs[1]);
    if (url === null || !NAMES.every((name) => this.#regexps[name].test(url[name]))) return null;
    const result = each((name) => {
      const match = this.#regexps[name].exec(url[name]);
      const groups = this.#compiled[name].groupNameList.map((group, at) => [group, match?.[at + 1]]);
      return { input: url[name], groups: Object.fromEntries(groups) };
    });
    return { inputs, ...result } as URLPatternResult;
  }
  get hasRegExpGroups(): boolean {
    return this.#compiled.hasRegexpGroups;
  }

  static {
    for (const name of NAMES) {
      Object.defineProperty(URLPattern.prototype, name, {
        get(this: URLPattern) {
          return this.#compiled[name].patternString;
        },
        configurable: true,
      });
    }
  }
}
tag(URLPattern);
