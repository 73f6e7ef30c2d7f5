// `FormData` (WHATWG XMLHttpRequest §4) and its multipart serialization. Parsing is in `body.ts`.
import { requireArguments, tag, usv } from "dgate:idl";
import { bytesIn, createFile, EXTRACT, encode, type File, isBlob, isFile, join } from "dgate:web/blob";

type Value = string | File;
type Entry = [name: string, value: Value];

function entryOf(args: unknown[], what: string): Entry {
  requireArguments(args, 2, what);
  const name = usv(args[0]);
  const value = args[1];
  const filename = args[2];
  if (!isBlob(value)) {
    // An explicit `undefined` is allowed, because libraries forward their own optional file name argument.
    if (filename !== undefined) throw new TypeError(`the value for ${what} must be a Blob if there is a file name`);
    return [name, usv(value)];
  }
  if (isFile(value) && filename === undefined) return [name, value];
  const time = isFile(value) ? value.lastModified : undefined;
  return [name, createFile(bytesIn(value), filename === undefined ? "blob" : usv(filename), value.type, time)];
}

function nameOf(args: unknown[], what: string): string {
  requireArguments(args, 1, what);
  return usv(args[0]);
}

const normalizeNewlines = (text: string) => text.replace(/\r\n?|\n/g, "\r\n");
const quoted = (name: string) => `"${name.replace(/["\r\n]/g, encodeURIComponent)}"`;

/** Encodes entries as `multipart/form-data`. Returns the body and its content type. */
function multipart(entries: readonly Entry[]): [Uint8Array, string] {
  // The boundary must be unpredictable, so that a value cannot inject parts.
  const boundary = `----formdata${crypto.randomUUID().replaceAll("-", "")}`;
  const parts: Uint8Array[] = [];
  let text = "";
  for (const [name, value] of entries) {
    text += `--${boundary}\r\nContent-Disposition: form-data; name=${quoted(normalizeNewlines(name))}`;
    if (typeof value === "string") {
      text += `\r\n\r\n${normalizeNewlines(value)}\r\n`;
      continue;
    }
    const type = value[EXTRACT]()[1] || "application/octet-stream";
    parts.push(encode(`${text}; filename=${quoted(value.name)}\r\nContent-Type: ${type}\r\n\r\n`), bytesIn(value));
    text = "\r\n";
  }
  parts.push(encode(`${text}--${boundary}--\r\n`));
  return [join(parts), `multipart/form-data; boundary=${boundary}`];
}

export class FormData {
  #entries: Entry[] = [];

  constructor(form: undefined = undefined) {
    if (form !== undefined) throw new TypeError("FormData takes no argument: add the fields with append");
  }
  append(...args: unknown[]): void {
    this.#entries.push(entryOf(args, "append"));
  }
  set(...args: unknown[]): void {
    const entry = entryOf(args, "set");
    const first = this.#entries.findIndex(([name]) => name === entry[0]);
    if (first < 0) this.#entries.push(entry);
    else this.#entries = this.#entries.with(first, entry).filter(([name], at) => at === first || name !== entry[0]);
  }
  delete(...args: unknown[]): void {
    const fieldName = nameOf(args, "delete");
    this.#entries = this.#entries.filter(([name]) => name !== fieldName);
  }
  get(...args: unknown[]): Value | null {
    const fieldName = nameOf(args, "get");
    return this.#entries.find(([name]) => name === fieldName)?.[1] ?? null;
  }
  getAll(...args: unknown[]): Value[] {
    const fieldName = nameOf(args, "getAll");
    return this.#entries.filter(([name]) => name === fieldName).map(([, value]) => value);
  }
  has(...args: unknown[]): boolean {
    const fieldName = nameOf(args, "has");
    return this.#entries.some(([name]) => name === fieldName);
  }
  /** A live iterator, which reflects changes made during iteration. */
  *#each<T>(pick: (entry: Entry) => T): Generator<T> {
    for (let at = 0; at < this.#entries.length; at++) yield pick(this.#entries[at]);
  }
  entries(): IterableIterator<Entry> {
    return this.#each(([name, value]) => [name, value]);
  }
  keys(): IterableIterator<string> {
    return this.#each(([name]) => name);
  }
  values(): IterableIterator<Value> {
    return this.#each(([, value]) => value);
  }
  forEach(callback: (value: Value, name: string, form: FormData) => void, self: unknown = undefined): void {
    if (typeof callback !== "function") throw new TypeError("forEach needs a function");
    for (const [name, value] of this.#each((entry) => entry)) callback.call(self, value, name, this);
  }
  [EXTRACT](): [Uint8Array, string] {
    return multipart(this.#entries);
  }
}
Object.defineProperty(FormData.prototype, Symbol.iterator, {
  value: FormData.prototype.entries,
  writable: true,
  configurable: true,
});
tag(FormData);
