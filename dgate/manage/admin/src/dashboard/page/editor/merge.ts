// Three-way merging of two concurrent edits. Configuration is merged by its values, because a line of YAML changes its
// meaning when the lines above it change. Only source code is merged by its lines.

import { type Fields, getField, isObject } from "../forms/schema.ts";
import { diffLineArrays } from "./diff.ts";

export interface Merged<T> {
  /** Contains both edits, except at a conflict, where it contains mine. */
  value: T;
  /** The location of each conflict, such as `plugins[cors].config.origins` or `line 3`. */
  conflicts: string[];
}

/** Serializes a value with sorted keys, so that equal values give equal strings. */
const canonical = (value: unknown) =>
  JSON.stringify(value, (_, part) =>
    isObject(part) ? Object.fromEntries(Object.entries(part).sort(([a], [b]) => (a < b ? -1 : 1))) : part,
  );

const isEqual = (a: unknown, b: unknown) => canonical(a) === canonical(b);

/** Merges two edits of a JSON value. `undefined` stands for an absent value. */
export function mergeValues(base: unknown, mine: unknown, theirs: unknown, at = ""): Merged<unknown> {
  if (isEqual(base, mine)) return { value: theirs, conflicts: [] };
  if (isEqual(base, theirs) || isEqual(mine, theirs)) return { value: mine, conflicts: [] };
  if (isObject(mine) && isObject(theirs) && (base === undefined || isObject(base))) {
    return mergeFields(base ?? {}, mine, theirs, (name) => (at ? `${at}.${name}` : name));
  }
  const areLists = Array.isArray(base) && Array.isArray(mine) && Array.isArray(theirs);
  return (areLists && mergeLists(base, mine, theirs, at)) || { value: mine, conflicts: [at] };
}

function mergeFields(base: Fields, mine: Fields, theirs: Fields, locate: (name: string) => string): Merged<Fields> {
  const fields = Object.keys({ ...theirs, ...mine }).map((name) => ({
    name,
    ...mergeValues(getField(base, name), getField(mine, name), getField(theirs, name), locate(name)),
  }));
  const present = fields.filter(({ value }) => value !== undefined);
  return {
    value: Object.fromEntries(present.map(({ name, value }) => [name, value])),
    conflicts: fields.flatMap(({ conflicts }) => conflicts),
  };
}

/** Identifies a plugin by its name, an endpoint by its URL, and any other entry by its whole value. */
function entryId(entry: unknown): string {
  const id = getField(entry, "name") ?? getField(entry, "url") ?? entry;
  return typeof id === "string" ? id : canonical(id);
}

/** A list's entries by their IDs, or `undefined` if an ID is not unique. */
function indexEntries(list: unknown[]): Fields | undefined {
  const entries = Object.fromEntries(list.map((entry) => [entryId(entry), entry]));
  return Object.keys(entries).length === list.length ? entries : undefined;
}

/**
 * Merges lists entry by entry. Returns `undefined` if both edits have added, removed or moved entries, because the
 * order matters and neither edit says where the other's entries belong.
 */
function mergeLists(base: unknown[], mine: unknown[], theirs: unknown[], at: string): Merged<unknown[]> | undefined {
  const [baseIds, myIds, theirIds] = [base, mine, theirs].map((list) => list.map(entryId));
  const order = isEqual(baseIds, myIds) ? theirIds : myIds;
  if (!order || (!isEqual(theirIds, order) && !isEqual(theirIds, baseIds))) return;
  const [baseEntries, myEntries, theirEntries] = [base, mine, theirs].map(indexEntries);
  if (!baseEntries || !myEntries || !theirEntries) return;
  const { value, conflicts } = mergeFields(baseEntries, myEntries, theirEntries, (id) => `${at}[${id}]`);
  // They have removed an entry that I have edited.
  if (Object.keys(value).length !== order.length) return;
  return { value: order.map((id) => value[id]), conflicts };
}

/** Replaces the base lines in the range `from..to` with `lines`. */
interface Hunk {
  from: number;
  to: number;
  lines: string[];
}

function findHunks(base: string[], edited: string): Hunk[] {
  const found: Hunk[] = [];
  let at = 0;
  for (const { kind, text } of diffLineArrays(base, edited.split("\n"))) {
    if (kind !== " " && found.at(-1)?.to !== at) found.push({ from: at, to: at, lines: [] });
    if (kind !== "+") at++;
    const last = found.at(-1);
    if (kind === " " || !last) continue;
    last.to = at;
    if (kind === "+") last.lines.push(text);
  }
  return found;
}

/** Merges two edits of source code. As in Git, changes of adjacent lines are a conflict. */
export function mergeLines(base: string, mine: string, theirs: string): Merged<string> {
  const lines = base.split("\n");
  const myHunks = findHunks(lines, mine);
  const theirHunks = findHunks(lines, theirs).filter((a) => !myHunks.some((b) => isEqual(a, b)));
  const touchesMine = (a: Hunk) => myHunks.some((b) => a.from <= b.to && b.from <= a.to);
  const parts: string[][] = [];
  let at = 0;
  for (const hunk of [...theirHunks.filter((a) => !touchesMine(a)), ...myHunks].sort((a, b) => a.from - b.from)) {
    parts.push(lines.slice(at, hunk.from), hunk.lines);
    at = hunk.to;
  }
  return {
    value: [...parts.flat(), ...lines.slice(at)].join("\n"),
    conflicts: theirHunks.filter(touchesMine).map(({ from }) => `line ${from + 1}`),
  };
}
