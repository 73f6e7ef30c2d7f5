// The `node:dns/promises` module. It uses the same resolver and network permissions as sockets.
import { nodeError, validateString } from "dgate:node/errors";
import { isIP, toFamily } from "dgate:tcp/address";
import { unsupported, withDetails } from "dgate:tcp/errors";
import { native } from "dgate:tcp/native";

export interface LookupAddress {
  address: string;
  family: number;
}

export type LookupOptions = number | { family?: number | string; all?: boolean; order?: string } | null;

async function addressesOf(host: string, family: number): Promise<string[]> {
  if (isIP(host)) return [host];
  try {
    return await native.lookup(host, family);
  } catch (error) {
    throw withDetails(error as Error, host);
  }
}

export async function lookup(host: string, rawOptions?: LookupOptions): Promise<LookupAddress | LookupAddress[]> {
  validateString(host, "hostname");
  const options = typeof rawOptions === "number" ? { family: rawOptions } : (rawOptions ?? {});
  const addresses = await addressesOf(host, toFamily(options.family));
  const found = addresses.map((address) => ({ address, family: isIP(address) }));
  if (options.order === "ipv4first") found.sort((a, b) => a.family - b.family);
  if (options.order === "ipv6first") found.sort((a, b) => b.family - a.family);
  return options.all ? found : (found[0] as LookupAddress);
}

export async function resolve(name: string, kind = "A"): Promise<unknown[]> {
  validateString(name, "name");
  if (kind === "A" || kind === "AAAA") return addressesOf(name, kind === "A" ? 4 : 6);
  if (kind !== "SRV" && kind !== "TXT") throw unsupported(`dns.resolve supports A, AAAA, SRV and TXT, and not ${kind}`);
  const records = await native.records(name, kind);
  if (records.length > 0) return records;
  const syscall = kind === "SRV" ? "querySrv" : "queryTxt";
  throw Object.assign(nodeError(Error, "ENODATA", `${syscall} ENODATA ${name}`), { syscall, hostname: name });
}

/** Resolves A or AAAA records. Reports a TTL of 0, because the gateway does its own caching. */
async function resolveAddresses(name: string, kind: string, options?: { ttl?: boolean }): Promise<unknown[]> {
  const addresses = await resolve(name, kind);
  return options?.ttl ? addresses.map((address) => ({ address, ttl: 0 })) : addresses;
}

export const resolve4 = (name: string, options?: { ttl?: boolean }) => resolveAddresses(name, "A", options);
export const resolve6 = (name: string, options?: { ttl?: boolean }) => resolveAddresses(name, "AAAA", options);
export const resolveSrv = (name: string) => resolve(name, "SRV");
export const resolveTxt = (name: string) => resolve(name, "TXT");

export default { lookup, resolve, resolve4, resolve6, resolveSrv, resolveTxt };
