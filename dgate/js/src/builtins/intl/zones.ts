// Time zones: IANA names such as "Europe/Zurich", and offsets such as "+01:00".
import { natives } from "dgate:idl";

/** The offset in seconds, whether it is daylight saving time, and the abbreviation in the IANA database. */
export type Rule = [offset: number, daylight: boolean, abbreviation: string];

export interface Zone {
  name: string;
  /** The rule at a time in milliseconds. */
  at(time: number): Rule;
}

const native = natives<{
  zoneName(name: string): string | undefined;
  zoneNames(): string[];
  zoneAt(name: string, seconds: number): Rule;
}>("dgate:intl/zones");

const UTC: Zone = { name: "UTC", at: () => [0, false, "UTC"] };

export function zoneOf(given: unknown): Zone {
  const text = given === undefined ? "UTC" : `${given}`;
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
