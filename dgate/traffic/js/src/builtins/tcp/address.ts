// Parses and validates IP addresses, ports and address families for `node:net` and `node:dns`.
import { inspect, nodeError } from "dgate:node/errors";

const BYTE = "(?:25[0-5]|2[0-4]\\d|1\\d\\d|[1-9]?\\d)";
const IPV4 = new RegExp(`^(?:${BYTE}\\.){3}${BYTE}$`);
const GROUP = /^[\da-f]{1,4}$/i;

export const isIPv4 = (text: unknown): boolean => IPV4.test(`${text}`);

/** Parses an IPv6 address into its eight groups. Returns `undefined` if it is invalid. */
export function parseIPv6(text: string): number[] | undefined {
  let address = text.replace(/%[\w.:-]+$/, "");
  const last = address.slice(address.lastIndexOf(":") + 1);
  if (isIPv4(last)) {
    const [a = 0, b = 0, c = 0, d = 0] = last.split(".").map(Number);
    address = `${address.slice(0, -last.length)}${(a * 256 + b).toString(16)}:${(c * 256 + d).toString(16)}`;
  }
  const halves = address.split("::").map((half) => (half === "" ? [] : half.split(":")));
  const [before = [], after = []] = halves;
  const omitted = 8 - before.length - after.length;
  const hasEightGroups = halves.length === 1 ? omitted === 0 : halves.length === 2 && omitted > 0;
  if (!hasEightGroups || !halves.flat().every((group) => GROUP.test(group))) return undefined;
  return [...before, ...Array(omitted).fill("0"), ...after].map((group) => Number.parseInt(group, 16));
}

export const isIPv6 = (text: unknown): boolean => parseIPv6(`${text}`) !== undefined;

export function isIP(text: unknown): 0 | 4 | 6 {
  if (isIPv4(text)) return 4;
  return isIPv6(text) ? 6 : 0;
}

export function toPort(value: unknown): number {
  const isNumeric = typeof value === "number" || (typeof value === "string" && value.trim() !== "");
  const port = isNumeric ? Number(value) : Number.NaN;
  if (Number.isInteger(port) && port >= 0 && port < 65536) return port;
  throw nodeError(RangeError, "ERR_SOCKET_BAD_PORT", `Port should be >= 0 and < 65536. Received ${inspect(value)}.`);
}

/** Normalizes a `family` option to 4, 6, or 0 for both. */
export function toFamily(value: unknown): number {
  if (value === 4 || value === "4" || value === "IPv4") return 4;
  return value === 6 || value === "6" || value === "IPv6" ? 6 : 0;
}
