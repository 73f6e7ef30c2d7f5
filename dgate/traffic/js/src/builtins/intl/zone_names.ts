// English time zone names for the `timeZoneName` option. Unlisted zones are displayed as their UTC offset.
import { QUARTER_YEAR_MS, type Zone } from "dgate:intl/zones";

export const STYLES = ["short", "long", "shortOffset", "longOffset", "shortGeneric", "longGeneric"] as const;

/**
 * Each entry contains a name, its standard offset in hours, and the abbreviations or cities that use the name at that
 * offset. "S" selects "Summer Time" instead of "Daylight Time", and "=" omits "Standard".
 */
// biome-ignore format: a table
const NAMES: [name: string, offset: number, keys: string, form?: "S" | "="][] = [
  ["American Samoa", -11, "SST"], ["Hawaii-Aleutian", -10, "HST HDT"], ["Tahiti", -10, "Tahiti", "="], ["Alaska", -9, "AKST AKDT"],
  ["Pacific", -8, "PST PDT"], ["Yukon", -7, "Whitehorse Dawson", "="], ["Mexican Pacific", -7, "Mazatlan Hermosillo"],
  ["Mountain", -7, "MST MDT"], ["Central", -6, "CST CDT"], ["Eastern", -5, "EST EDT"], ["Cuba", -5, "CST CDT"],
  ["Colombia", -5, "Bogota", "S"], ["Peru", -5, "Lima", "S"], ["Ecuador", -5, "Guayaquil", "="], ["Atlantic", -4, "AST ADT"],
  ["Venezuela", -4, "Caracas", "="], ["Bolivia", -4, "La_Paz", "="], ["Chile", -4, "Santiago", "S"], ["Amazon", -4, "Manaus Cuiaba", "S"],
  ["Newfoundland", -3.5, "NST NDT"], ["Brasilia", -3, "Sao_Paulo Bahia Fortaleza Recife Belem", "S"],
  ["Argentina", -3, "Buenos_Aires Cordoba Mendoza", "S"], ["Uruguay", -3, "Montevideo", "S"], ["Paraguay", -3, "Asuncion", "S"],
  ["Azores", -1, "Azores", "S"], ["Cape Verde", -1, "Cape_Verde", "S"], ["Western European", 0, "WET WEST", "S"],
  ["Central European", 1, "CET CEST", "S"], ["West Africa", 1, "WAT", "="], ["Eastern European", 2, "EET EEST", "S"],
  ["Israel", 2, "IST IDT"], ["South Africa", 2, "SAST"], ["Central Africa", 2, "CAT", "="], ["East Africa", 3, "EAT", "="],
  ["Moscow", 3, "MSK MSD Minsk", "S"], ["Türkiye", 3, "Istanbul", "S"], ["Arabian", 3, "Riyadh Baghdad Qatar Kuwait Bahrain Aden"],
  ["Iran", 3.5, "Tehran"], ["Gulf", 4, "Dubai Muscat"], ["Azerbaijan", 4, "Baku", "S"], ["Armenia", 4, "Yerevan", "S"],
  ["Georgia", 4, "Tbilisi", "S"], ["Mauritius", 4, "Mauritius", "S"], ["Afghanistan", 4.5, "Kabul", "="], ["Pakistan", 5, "PKT PKST", "S"],
  ["Uzbekistan", 5, "Tashkent Samarkand", "S"], ["Kazakhstan", 5, "Almaty", "="], ["Yekaterinburg", 5, "Yekaterinburg", "S"],
  ["Maldives", 5, "Maldives", "="], ["India", 5.5, "IST Colombo"], ["Nepal", 5.75, "Kathmandu Katmandu", "="], ["Bangladesh", 6, "Dhaka", "S"],
  ["Myanmar", 6.5, "Yangon Rangoon", "="], ["Indochina", 7, "Bangkok Ho_Chi_Minh Saigon Phnom_Penh Vientiane", "="],
  ["Western Indonesia", 7, "WIB", "="], ["Central Indonesia", 8, "WITA", "="], ["Taiwan", 8, "Taipei"], ["China", 8, "CST CDT"],
  ["Hong Kong", 8, "HKT HKST", "S"], ["Singapore", 8, "Singapore"], ["Malaysia", 8, "Kuala_Lumpur Kuching", "="],
  ["Philippine", 8, "PST PDT", "S"], ["Australian Western", 8, "AWST AWDT"], ["Eastern Indonesia", 9, "WIT", "="], ["Japan", 9, "JST JDT"],
  ["Korean", 9, "KST KDT"], ["Australian Central", 9.5, "ACST ACDT"], ["Australian Eastern", 10, "AEST AEDT"], ["Chamorro", 10, "ChST"],
  ["Vladivostok", 10, "Vladivostok", "S"], ["New Zealand", 12, "NZST NZDT"], ["Fiji", 12, "Fiji", "S"], ["Chatham", 12.75, "Chatham"],
  ["Tonga", 13, "Tongatapu", "S"], ["Line Islands", 14, "Kiritimati", "="],
];

/** The zones that American and European locales abbreviate. Each locale only abbreviates its own continent's zones. */
const AMERICAN_ZONES = ["Hawaii-Aleutian", "Alaska", "Pacific", "Mountain", "Central", "Eastern", "Atlantic"];
const EUROPEAN_ZONES = ["Western European", "Central European", "Eastern European"];

/** Location names by city. A country's only or primary zone is named after the country. */
// biome-ignore format: a table
const COUNTRIES: Record<string, string> = {
  Amsterdam: "Netherlands", Athens: "Greece", Auckland: "New Zealand", Bangkok: "Thailand", Berlin: "Germany", Bogota: "Colombia",
  Brussels: "Belgium", Bucharest: "Romania", Budapest: "Hungary", Cairo: "Egypt", Calcutta: "India", Copenhagen: "Denmark", Dhaka: "Bangladesh",
  Dubai: "United Arab Emirates", Dublin: "Ireland", Havana: "Cuba", Helsinki: "Finland", Ho_Chi_Minh: "Vietnam", Hong_Kong: "Hong Kong SAR China",
  Istanbul: "Türkiye", Jerusalem: "Israel", Johannesburg: "South Africa", Karachi: "Pakistan", Kathmandu: "Nepal", Kiev: "Ukraine",
  Kolkata: "India", Kuala_Lumpur: "Malaysia", Kyiv: "Ukraine", Lagos: "Nigeria", Lima: "Peru", Lisbon: "Portugal", London: "United Kingdom",
  Madrid: "Spain", Manila: "Philippines", Nairobi: "Kenya", Oslo: "Norway", Paris: "France", Prague: "Czechia", Riyadh: "Saudi Arabia",
  Rome: "Italy", Santiago: "Chile", Sao_Paulo: "São Paulo", Seoul: "South Korea", Shanghai: "China", St_Johns: "St. John’s", Stockholm: "Sweden",
  Taipei: "Taiwan", Tehran: "Iran", Tokyo: "Japan", Vienna: "Austria", Warsaw: "Poland", Zurich: "Switzerland",
};

function formatOffset(offset: number, long: boolean): string {
  const absoluteOffset = Math.abs(offset);
  const hours = Math.floor(absoluteOffset / 3600);
  const minutes = Math.floor(absoluteOffset / 60) % 60;
  const seconds = absoluteOffset % 60;
  const twoDigits = (value: number) => `${value}`.padStart(2, "0");
  return `GMT${offset < 0 ? "-" : "+"}${long ? twoDigits(hours) : hours}${long || minutes || seconds ? `:${twoDigits(minutes)}` : ""}${seconds ? `:${twoDigits(seconds)}` : ""}`;
}

/** Returns a zone's display name at `time`. Generic styles, such as "Pacific Time", ignore daylight saving time. */
export function zoneName(zone: Zone, time: number, style: (typeof STYLES)[number], european: boolean): string {
  const [offset, daylight, abbreviation] = zone.at(time);
  const long = style.startsWith("long");
  const generic = style.endsWith("Generic");
  const fallback = formatOffset(offset, long);
  if (style.endsWith("Offset")) return fallback;
  if (abbreviation === "UTC") return generic ? fallback : long ? "Coordinated Universal Time" : "UTC";

  const city = zone.name.slice(zone.name.lastIndexOf("/") + 1);
  const locationName = /^(?!Etc)\w+\//.test(zone.name)
    ? `${COUNTRIES[city] ?? city.replaceAll("_", " ")} Time`
    : fallback;
  const observesDst = generic && [-2, -1, 0, 1, 2].some((step) => zone.at(time + step * QUARTER_YEAR_MS)[1]);
  // GMT and the British and Irish summer times have irregular names.
  if (abbreviation === "GMT" || (offset === 3600 && (abbreviation === "BST" || abbreviation === "IST"))) {
    if (observesDst) return locationName;
    if (offset === 0) return long ? "Greenwich Mean Time" : "GMT";
    if (long) return abbreviation === "BST" ? "British Summer Time" : "Irish Standard Time";
    return european ? abbreviation : fallback;
  }

  const standardOffsetHours = offset / 3600 - Number(daylight);
  const found = NAMES.find(
    ([, hours, keys]) =>
      hours === standardOffsetHours && keys.split(" ").some((key) => key === abbreviation || key === city),
  );
  if (found === undefined) return generic ? locationName : fallback;
  const [name, , , form] = found;
  if (long)
    return observesDst || form === "="
      ? `${name} Time`
      : `${name} ${daylight ? (form === "S" ? "Summer" : "Daylight") : "Standard"} Time`;
  if (!(european ? EUROPEAN_ZONES : AMERICAN_ZONES).includes(name)) return generic ? locationName : fallback;
  return observesDst ? abbreviation.replace(/[SD]T$/, "T") : abbreviation;
}
