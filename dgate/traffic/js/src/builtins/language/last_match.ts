// The legacy static `RegExp` properties: `$1` to `$9`, `lastMatch`, `lastParen`, `leftContext`, `rightContext` and
// `input`.
//
// All matching methods call `exec`, so this module wraps it. The wrapper slows down matching, so it is only loaded if
// the engine's source code reads these properties.
import { natives } from "dgate:idl";

const { isInternalPattern } = natives<{ isInternalPattern(source: string): boolean }>("dgate:language/last_match");

const MAX_CACHED_PATTERNS = 1000;
/** An upper bound on the length of the patterns in built-in modules. */
const MAX_INTERNAL_LENGTH = 500;

/** A copy of the last match and its groups, because the caller may modify the original. */
let groups: (string | undefined)[] = [""];
let subject = "";
let start = 0;
/** `RegExp.input`, which equals `subject` unless user code assigns to it. */
let input = "";

const patternCache = new Map<string, boolean>();

/** Whether a pattern belongs to a built-in module. Calling `console.log` or `new URL` must not change `RegExp.$1`. */
function isInternal(source: string): boolean {
  if (source.length > MAX_INTERNAL_LENGTH) return false;
  let found = patternCache.get(source);
  if (found === undefined) {
    if (patternCache.size >= MAX_CACHED_PATTERNS) patternCache.clear();
    found = isInternalPattern(source);
    patternCache.set(source, found);
  }
  return found;
}

const engineExec = RegExp.prototype.exec;
const { exec } = {
  exec(this: RegExp, text: string) {
    const match = engineExec.call(this, text);
    if (match !== null && !isInternal(this.source)) {
      groups = match.slice();
      start = match.index;
      subject = match.input;
      input = subject;
    }
    return match;
  },
};
RegExp.prototype.exec = exec;

const group = (index: number) => groups[index] ?? "";

function define(names: string[], get: () => string, set = (_: unknown) => {}): void {
  for (const name of names) Object.defineProperty(RegExp, name, { get, set, configurable: true });
}

function setInput(value: unknown): void {
  input = `${value}`;
}

define(["input", "$_"], () => input, setInput);
define(["lastMatch", "$&"], () => group(0));
define(["lastParen", "$+"], () => (groups.length > 1 ? group(groups.length - 1) : ""));
define(["leftContext", "$`"], () => subject.slice(0, start));
define(["rightContext", "$'"], () => subject.slice(start + group(0).length));
for (let index = 1; index <= 9; index++) define([`$${index}`], () => group(index));
