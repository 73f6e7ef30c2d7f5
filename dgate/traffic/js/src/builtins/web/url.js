// `URL` and `URLSearchParams` (WHATWG URL). `url.rs` does the parsing. A URL is stored as its href plus component
// offsets, and search parameters as a flat list of alternating names and values.

import native from "dgate:native";
import { define, isObject, requireArguments, tag, usv } from "dgate:idl";

const { urlParse, urlSet, queryParse, queryGet, queryText } = native;
// The result of urlParse and urlSet: the href, followed by the positions of its parts.
const HREF = 0, SCHEME_END = 1, USER_START = 2, USER_END = 3, PASSWORD_START = 4, PASSWORD_END = 5;
const HOST_START = 6, HOST_END = 7, PORT_START = 8, PORT_END = 9, PATH_START = 10, PATH_END = 11, QUERY_END = 12;
const PROTOCOL = 0, USERNAME = 1, PASSWORD = 2, HOST = 3, HOSTNAME = 4, PORT = 5, PATHNAME = 6, SEARCH = 7, HASH = 8;
// Up to this length, searching a query string for each `get` costs less than parsing it into a list.
const MAX_SEARCHED_QUERY = 256;

let takeChangedQuery, relinkParams;
// Creates `URLSearchParams` from a query string that has no leading question mark.
export let paramsFrom;

const stripQuestionMark = (text) => (text.startsWith("?") ? text.slice(1) : text);

function listFrom(init) {
  const list = [];
  const method = init[Symbol.iterator];
  if (method === undefined || method === null) {
    const record = new Map();
    for (const key of Reflect.ownKeys(init)) {
      if (Object.getOwnPropertyDescriptor(init, key)?.enumerable) record.set(usv(key), usv(init[key]));
    }
    for (const [key, value] of record) list.push(key, value);
    return list;
  }
  for (const entry of Iterator.from({ [Symbol.iterator]: () => method.call(init) })) {
    if (!isObject(entry)) throw new TypeError("each query pair must be an iterable of a name and a value");
    const pair = [...entry];
    if (pair.length !== 2) throw new TypeError("each query pair must be an iterable of a name and a value");
    list.push(usv(pair[0]), usv(pair[1]));
  }
  return list;
}

// Returns the index of the next pair with this name, or -1.
function indexOfName(list, name, from) {
  let at = list.indexOf(name, from);
  while (at % 2 === 1) at = list.indexOf(name, at + 1);
  return at;
}

// Removes the pairs with this name, and with this value unless it is undefined, from the index `from` on.
function removePairs(list, name, value, from) {
  let length = indexOfName(list, name, from);
  if (length === -1) return;
  for (let i = length; i < list.length; i += 2) {
    if (list[i] === name && (value === undefined || list[i + 1] === value)) continue;
    list[length++] = list[i];
    list[length++] = list[i + 1];
  }
  list.length = length;
}

class ParamsIterator {
  #list;
  #at = 0;
  #pick;
  constructor(list, pick) {
    this.#list = list;
    this.#pick = pick;
  }
  next() {
    const list = this.#list(), at = this.#at;
    if (at >= list.length) return { value: undefined, done: true };
    this.#at = at + 2;
    return { value: this.#pick(list[at], list[at + 1]), done: false };
  }
}
delete ParamsIterator.prototype.constructor;
Object.setPrototypeOf(ParamsIterator.prototype, Iterator.prototype);
tag(ParamsIterator, "URLSearchParams Iterator");

export class URLSearchParams {
  // The query string, which is parsed into `#list` on demand. Null after a modification.
  #text = "";
  #list = null;

  constructor(init = "") {
    if (init === "") return;
    if (!isObject(init)) this.#text = stripQuestionMark(usv(init));
    else this.#list = listFrom(init);
  }

  static {
    // Returns the query string once after each modification, and otherwise undefined.
    takeChangedQuery = (params) => (params.#text === null ? (params.#text = queryText(params.#list)) : undefined);
    paramsFrom = (query) => {
      const params = new URLSearchParams();
      params.#text = query;
      return params;
    };
    relinkParams = (params, query) => {
      params.#text = query;
      params.#list = null;
    };
  }

  #items() {
    return (this.#list ??= queryParse(this.#text));
  }
  #changed() {
    this.#text = null;
  }

  get size() {
    return this.#items().length / 2;
  }
  append(name, value) {
    const list = this.#items();
    requireArguments(arguments, 2, "append");
    list.push(usv(name), usv(value));
    this.#changed();
  }
  delete(name, value = undefined) {
    this.#items();
    requireArguments(arguments, 1, "delete");
    name = usv(name);
    if (value !== undefined) value = usv(value);
    removePairs(this.#items(), name, value, 0);
    this.#changed();
  }
  get(name) {
    const isSearched = this.#list === null && this.#text.length <= MAX_SEARCHED_QUERY;
    if (isSearched && typeof name === "string") return queryGet(this.#text, name);
    const list = this.#items();
    if (name === undefined) requireArguments(arguments, 1, "get");
    const at = indexOfName(list, usv(name), 0);
    return at === -1 ? null : list[at + 1];
  }
  getAll(name) {
    const list = this.#items(), all = [];
    if (name === undefined) requireArguments(arguments, 1, "getAll");
    name = usv(name);
    for (let i = 0; i < list.length; i += 2) if (list[i] === name) all.push(list[i + 1]);
    return all;
  }
  has(name, value = undefined) {
    const list = this.#items();
    if (name === undefined) requireArguments(arguments, 1, "has");
    name = usv(name);
    if (value !== undefined) value = usv(value);
    for (let at = indexOfName(list, name, 0); at !== -1; at = indexOfName(list, name, at + 2)) {
      if (value === undefined || list[at + 1] === value) return true;
    }
    return false;
  }
  set(name, value) {
    this.#items();
    requireArguments(arguments, 2, "set");
    name = usv(name);
    value = usv(value);
    const list = this.#items();
    const at = indexOfName(list, name, 0);
    if (at === -1) list.push(name, value);
    else {
      list[at + 1] = value;
      removePairs(list, name, undefined, at + 2);
    }
    this.#changed();
  }
  sort() {
    const list = this.#items(), pairs = [];
    for (let i = 0; i < list.length; i += 2) pairs.push([list[i], list[i + 1]]);
    pairs.sort((a, b) => (a[0] < b[0] ? -1 : a[0] > b[0] ? 1 : 0));
    this.#list = pairs.flat();
    this.#changed();
  }
  forEach(callback, thisArg = undefined) {
    this.#items();
    if (typeof callback !== "function") throw new TypeError("forEach needs a function");
    for (let i = 0; i < this.#items().length; i += 2) {
      const list = this.#items();
      callback.call(thisArg, list[i + 1], list[i], this);
    }
  }
  entries() {
    this.#items();
    return new ParamsIterator(() => this.#items(), (name, value) => [name, value]);
  }
  keys() {
    this.#items();
    return new ParamsIterator(() => this.#items(), (name) => name);
  }
  values() {
    this.#items();
    return new ParamsIterator(() => this.#items(), (_, value) => value);
  }
  toString() {
    return queryText(this.#items());
  }
}
Object.defineProperty(URLSearchParams.prototype, Symbol.iterator, { value: URLSearchParams.prototype.entries, writable: true, configurable: true });

function parse(url, base) {
  return urlParse(usv(url), base === undefined ? undefined : usv(base));
}

// Omits the URL, because exceptions are logged and URLs such as webhooks can be secret.
const invalid = () => new TypeError("Invalid URL");

// Creates a URL that adopts an existing `URLSearchParams` for the same query, including any changes made to it.
export let urlWith;

export class URL {
  #parts;
  #params = null;

  constructor(url, base = undefined) {
    if (url === undefined) requireArguments(arguments, 1, "URL");
    this.#parts = parse(url, base);
    if (this.#parts === undefined) throw invalid();
  }

  static {
    urlWith = (href, params) => {
      const url = new URL(href);
      if (params !== undefined) url.#params = params;
      return url;
    };
  }
  /** @param {unknown} [url] @param {unknown} [base] */
  static parse(url, base = undefined) {
    requireArguments(arguments, 1, "URL.parse");
    const parts = parse(url, base);
    return parts === undefined ? null : new URL(parts[HREF]);
  }
  static canParse(url, base = undefined) {
    requireArguments(arguments, 1, "URL.canParse");
    return parse(url, base) !== undefined;
  }

  // Applies the changes of `searchParams`. Doing so at each change would take quadratic time.
  #withQuery() {
    const query = takeChangedQuery(this.#params);
    if (query !== undefined) this.#parts = urlSet(this.#parts[HREF], SEARCH, query) ?? this.#parts;
    return this.#parts;
  }
  #href() {
    return (this.#params === null ? this.#parts : this.#withQuery())[HREF];
  }
  #slice(start, end) {
    const parts = this.#parts;
    return parts[HREF].slice(parts[start], parts[end]);
  }
  #tail(start, end) {
    const parts = this.#params === null ? this.#parts : this.#withQuery();
    const from = parts[start], to = end === undefined ? parts[HREF].length : parts[end];
    return to - from < 2 ? "" : parts[HREF].slice(from, to);
  }
  #set(part, value) {
    const _ = this.#parts, text = usv(value);
    this.#parts = urlSet(this.#href(), part, text) ?? this.#parts;
  }
  #relink() {
    const parts = this.#parts;
    if (this.#params !== null) relinkParams(this.#params, parts[HREF].slice(parts[PATH_END] + 1, parts[QUERY_END]));
  }

  get href() {
    return this.#href();
  }
  set href(value) {
    const _ = this.#parts, text = usv(value), parts = urlParse(text);
    if (parts === undefined) throw invalid();
    this.#parts = parts;
    this.#relink();
  }
  get origin() {
    const protocol = this.protocol;
    switch (protocol) {
      case "http:": case "https:": case "ws:": case "wss:": case "ftp:":
        return `${protocol}//${this.host}`;
      case "blob:": {
        const inner = urlParse(this.pathname);
        if (inner !== undefined && /^https?:/.test(inner[HREF])) return new URL(inner[HREF]).origin;
      }
    }
    return "null";
  }
  get protocol() {
    const parts = this.#parts;
    return parts[HREF].slice(0, parts[SCHEME_END] + 1);
  }
  set protocol(value) {
    this.#set(PROTOCOL, value);
  }
  get username() {
    return this.#slice(USER_START, USER_END);
  }
  set username(value) {
    this.#set(USERNAME, value);
  }
  get password() {
    return this.#slice(PASSWORD_START, PASSWORD_END);
  }
  set password(value) {
    this.#set(PASSWORD, value);
  }
  get host() {
    return this.#slice(HOST_START, PORT_END);
  }
  set host(value) {
    this.#set(HOST, value);
  }
  get hostname() {
    return this.#slice(HOST_START, HOST_END);
  }
  set hostname(value) {
    this.#set(HOSTNAME, value);
  }
  get port() {
    return this.#slice(PORT_START, PORT_END);
  }
  set port(value) {
    this.#set(PORT, value);
  }
  get pathname() {
    return this.#slice(PATH_START, PATH_END);
  }
  set pathname(value) {
    this.#set(PATHNAME, value);
  }
  get search() {
    return this.#tail(PATH_END, QUERY_END);
  }
  set search(value) {
    this.#set(SEARCH, value);
    this.#relink();
  }
  get searchParams() {
    return (this.#params ??= new URLSearchParams(this.search));
  }
  get hash() {
    return this.#tail(QUERY_END);
  }
  set hash(value) {
    this.#set(HASH, value);
  }
  toString() {
    return this.#href();
  }
  toJSON() {
    return this.#href();
  }

  static hrefOf(value) {
    return isObject(value) && #parts in value ? value.#href() : undefined;
  }
}
export const hrefOf = URL.hrefOf;
delete URL.hrefOf;

define(URL, URLSearchParams);
