// Live iterators for `Headers`, which reflect changes made during iteration.
//
// After a change, an iterator resumes after the last name that it returned. The specification resumes at the same
// index, so a loop that deletes headers would skip some. workerd does not skip any, and modules rely on that.
import { natives } from "dgate:idl";

type Entry = [name: string, value: string];

interface Natives {
  /** The entries, sorted by name. */
  list(headers: Headers): Entry[];
  /** A counter that changes whenever the headers are modified. */
  version(headers: Headers): number;
}

const { list, version } = natives<Natives>("dgate:web/headers");

/**
 * Whether `name` is derived from `original`, as `x-old-host` is from `host`. A loop that visits the copies it creates
 * would never end.
 */
const isCopy = (name: string, original: string) => name.endsWith(`-${original}`) || name.startsWith(`${original}-`);

/** Returns the entries that now follow `last`. `expected` lists the entries that followed it before the change. */
function remaining(headers: Headers, last: string, expected: Entry[], copies: Set<string>): Entry[] {
  const known = new Set(expected.map(([name]) => name));
  const now = list(headers);
  for (const [name] of now) {
    if (!known.has(name) && isCopy(name, last)) copies.add(name);
  }
  // Each `Set-Cookie` is a separate entry. Keep the unvisited cookies, unless the header was deleted.
  const hasLast = now.some(([name]) => name === last);
  const cookies = expected.filter(([name]) => hasLast && name === last);
  return [...cookies, ...now.filter(([name]) => name > last && !copies.has(name))];
}

/** `part` is the index in the entry to return. Without it, the whole entry is returned. */
function* iterate(headers: Headers, part?: 0 | 1): Generator<Entry | string> {
  let lastVersion = version(headers);
  let pending = list(headers);
  let copies: Set<string> | undefined;
  let index = 0;
  while (index < pending.length) {
    const entry = pending[index++];
    const name = entry[0];
    yield part === undefined ? entry : entry[part];
    const current = version(headers);
    if (current === lastVersion) continue;
    lastVersion = current;
    copies ??= new Set();
    pending = remaining(headers, name, pending.slice(index), copies);
    index = 0;
  }
}

// A `break` must not close the iterator, as it would close a generator.
Object.defineProperties(iterate.prototype, {
  return: { value: undefined, writable: true, configurable: true },
  [Symbol.toStringTag]: { value: "Headers Iterator", configurable: true },
});

function begin(headers: Headers, part?: 0 | 1) {
  // Validate the receiver now, because the generator only runs on the first `next`.
  version(headers);
  return iterate(headers, part);
}

export const entries = (headers: Headers) => begin(headers);
export const keys = (headers: Headers) => begin(headers, 0);
export const values = (headers: Headers) => begin(headers, 1);

export function forEach(headers: Headers, callback: Parameters<Headers["forEach"]>[0], self: unknown): void {
  if (typeof callback !== "function") throw new TypeError("Headers.forEach needs a function");
  for (const entry of iterate(headers)) callback.call(self, entry[1], entry[0], headers);
}
