// Resolves time zones for `Intl`: IANA names such as "Europe/Zurich", offsets such as "+01:00", and the system time
// zone.
import { natives } from "dgate:idl";

/** The offset in seconds, whether it is daylight saving time, and the abbreviation in the IANA database. */
export type Rule = [offset: number, daylight: boolean, abbreviation: string];

export interface Zone {
  name: string;
  /** Returns the rule in effect at a Unix time in milliseconds. */
  at(time: number): Rule;
}

const native = natives<{
  zoneName(name: string): string | undefined;
  zoneNames(): string[];
  machineZoneName(): string | undefined;
  zoneAt(name: string, seconds: number): Rule;
}>("dgate:intl/zones");

const UTC: Zone = { name: "UTC", at: () => [0, false, "UTC"] };

/** The name reported for a system time zone that observes daylight saving time but is not in the database. */
const UNKNOWN = "Etc/Unknown";
export const QUARTER_YEAR_MS = 92 * 86_400_000;

const offsetOfDate = (time: number) => 0 - new Date(time).getTimezoneOffset() * 60;

function nameOfOffset(offset: number): string {
  return `${offset < 0 ? "-" : "+"}${new Date(Math.abs(offset) * 1000).toISOString().slice(11, 16)}`;
}

/** Detects the time zone that `Date` uses, which gets its offsets from the C library. */
function detectSystemZone(): Zone {
  const sampleTimes = [0, 1, 2, 3].map((step) => Date.now() + step * QUARTER_YEAR_MS);
  const offsets = sampleTimes.map(offsetOfDate);
  const name = native.machineZoneName();
  // Verify the name against the actual offsets: a container may set `TZ` without the zone's files, or mount another
  // zone's file as UTC.
  let resolvedZone = name === undefined ? undefined : resolveZone(name);
  if (sampleTimes.some((time, index) => resolvedZone?.at(time)[0] !== offsets[index])) resolvedZone = undefined;
  if (resolvedZone === UTC || (resolvedZone === undefined && offsets.every((offset) => offset === 0))) return UTC;
  const isFixed = offsets.every((offset) => offset === offsets[0]);
  return {
    name: resolvedZone?.name ?? (isFixed ? nameOfOffset(offsets[0]) : UNKNOWN),
    at(time) {
      const offset = offsetOfDate(time);
      const rule = resolvedZone?.at(time);
      return rule?.[0] === offset ? rule : [offset, false, ""];
    },
  };
}

let systemZone: Zone | undefined;

/** Resolves the `timeZone` option, which defaults to the system time zone. */
export function resolveZone(option: unknown): Zone {
  if (option === undefined) {
    systemZone ??= detectSystemZone();
    return systemZone;
  }
  const text = `${option}`;
  if (text === UNKNOWN && resolveZone(undefined).name === UNKNOWN) return resolveZone(undefined);
  if (/^(etc\/)?(utc|uct|gmt([+-]?0)?|universal|zulu|greenwich)$/i.test(text)) return UTC;
  const [, sign, hours, minutes = "00"] = /^([+-])([01]\d|2[0-3])(?::?([0-5]\d))?$/.exec(text) ?? [];
  if (sign !== undefined) {
    const offset = Number(`${sign}1`) * (Number(hours) * 3600 + Number(minutes) * 60);
    return { name: `${offset < 0 ? "-" : "+"}${hours}:${minutes}`, at: () => [offset, false, ""] };
  }
  const name = native.zoneName(text);
  if (name === undefined || name === "Factory")
    throw new RangeError(`Invalid time zone specified: ${text.slice(0, 100)}`);
  return { name, at: (time) => native.zoneAt(name, Math.floor(time / 1000)) };
}

/** The names that start with a continent or an ocean. */
export const zoneNames = (): string[] =>
  native
    .zoneNames()
    .filter((name) => /^(A[a-z]+|Europe|Indian|Pacific)\//.test(name))
    .sort();
