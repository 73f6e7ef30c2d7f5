// Fixes how `Date` converts local time to a timestamp. Only loaded if the system time zone observes daylight saving
// time (DST), or if `utc.ts` has replaced that zone.
//
// QuickJS looks up the offset as if the local time were UTC, so its result is wrong by one hour for several hours
// around each DST transition.
import { natives } from "dgate:idl";

const { usesUtc } = natives<{ usesUtc: boolean }>("dgate:language/local_time");

const NativeDate = Date;
const { prototype, parse: engineParse, UTC } = NativeDate;
const { getTime, setTime, getTimezoneOffset } = prototype;

const DAY = 86_400_000;
const MAX_TIME = 8.64e15;

/** Returns the local UTC offset in milliseconds. */
const offsetAt = (time: number) =>
  -60_000 * getTimezoneOffset.call(new NativeDate(Math.min(Math.max(time, -MAX_TIME), MAX_TIME)));

/** Converts local time to a timestamp. A skipped or repeated time uses the offset from before the transition. */
function toTimestamp(local: number): number {
  const before = offsetAt(local - DAY);
  const after = offsetAt(local + DAY);
  if (before === after || offsetAt(local - before) === before) return local - before;
  return local - (offsetAt(local - after) === after ? after : before);
}

const ISO_TIME = /\dT\d\d:\d\d(?::\d\d(?:\.\d+)?)?$/;
const ISO_DATE = /^(?:[+-]\d\d)?\d{4}(?:-\d\d){0,2}$/;
const ZONE = /(?<![a-z])(?:Z|UTC?|GMT|[ECMP][SD]T|[CEW]ES?T)(?![a-z])|:\d\d(?:\.\d+)?\s*(?:[AP]M\s*)?[+-]\d/i;

function parse(input: unknown): number {
  const text = `${input}`;
  const time = engineParse(text);
  const mayBeWrong = !Number.isNaN(time) && (usesUtc || offsetAt(time - DAY) !== offsetAt(time + DAY));
  if (!mayBeWrong || ISO_DATE.test(text) || ZONE.test(text)) return time;
  const local = engineParse(ISO_TIME.test(text) ? `${text}Z` : `${text} UTC`);
  return Number.isNaN(local) ? time : toTimestamp(local);
}

function LocalDate(...args: unknown[]) {
  if (new.target === undefined) return new NativeDate().toString();
  if (args.length > 1)
    return Reflect.construct(NativeDate, [toTimestamp(Reflect.apply(UTC, NativeDate, args))], new.target);
  return Reflect.construct(NativeDate, typeof args[0] === "string" ? [parse(args[0])] : args, new.target);
}

const replace = (object: object, name: string, value: unknown) =>
  Object.defineProperty(object, name, { value, writable: true, configurable: true });

for (const field of ["FullYear", "Month", "Date", "Hours", "Minutes", "Seconds", "Milliseconds"] as const) {
  const name = `set${field}`;
  const setInUtc = prototype[`setUTC${field}`];
  const { [name]: set } = {
    [name](this: Date, ...args: unknown[]) {
      const time = getTime.call(this);
      const local = new NativeDate(time + offsetAt(time));
      return setTime.call(this, toTimestamp(Reflect.apply(setInUtc, local, args)));
    },
  };
  replace(prototype, name, Object.defineProperty(set, "length", { value: setInUtc.length }));
}

Object.defineProperties(LocalDate, Object.getOwnPropertyDescriptors(NativeDate));
replace(LocalDate, "parse", parse);
replace(prototype, "constructor", LocalDate);
replace(globalThis, "Date", LocalDate);
