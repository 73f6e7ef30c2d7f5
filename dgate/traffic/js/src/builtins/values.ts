// `dgate/values`: the gateway's own parsers and matchers, which `values.rs` provides.

import { natives } from "dgate:idl";

type PathMatch = "yes" | "no" | "ambiguous";

const native = natives<{
  networkSet(networks: string[]): { has(ip: string): boolean };
  pathSet(patterns: string[]): { lookup(path: string): PathMatch };
  toNetwork(text: string, ipv4Prefix: number, ipv6Prefix: number): string | undefined;
  parseSize(text: string): number;
  parseDuration(text: string): number;
}>("dgate/values");

export class NetworkSet {
  readonly #set;

  constructor(networks: unknown) {
    this.#set = native.networkSet(strings("NetworkSet", networks));
  }

  has(ip: unknown): boolean {
    return typeof ip === "string" && this.#set.has(ip);
  }
}

export class PathSet {
  readonly #set;

  constructor(patterns: unknown) {
    this.#set = native.pathSet(strings("PathSet", patterns));
  }

  match(pathOrUrl: unknown): PathMatch {
    // `URL` would remove dot segments, and throws if the client has sent an invalid `Host`.
    const [, origin, path] = /^([a-z]+:\/\/[^/?#]*)?([^?#]*)/i.exec(String(pathOrUrl)) ?? [];
    if (!origin && !path.startsWith("/")) throw new TypeError("PathSet: `match` needs a path or an absolute URL");
    return this.#set.lookup(path || "/");
  }
}

export function toNetwork(text: unknown, { ipv4 = 32, ipv6 = 128 } = {}): string | null {
  const isPrefix = (length: number, bits: number) => Number.isInteger(length) && length >= 0 && length <= bits;
  if (!isPrefix(ipv4, 32) || !isPrefix(ipv6, 128)) {
    throw new TypeError("toNetwork: `ipv4` must be an integer from 0 to 32, and `ipv6` from 0 to 128");
  }
  return typeof text === "string" ? (native.toNetwork(text, ipv4, ipv6) ?? null) : null;
}

export function parseSize(size: unknown): number {
  return native.parseSize(String(size));
}

export function parseDuration(duration: unknown): number {
  return native.parseDuration(String(duration));
}

function strings(caller: string, list: unknown): string[] {
  if (!Array.isArray(list)) throw new TypeError(`${caller}: the argument must be an array of strings`);
  return Array.from(list, String);
}
