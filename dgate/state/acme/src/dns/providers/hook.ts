// Builds a DNS hook's `present` and `cleanup` functions from a provider's operations.
import { sleep, TransientError } from "./api";

/** The TTL of new records, in seconds. This is the minimum at Cloudflare and Hetzner. */
export const TTL = 60;

const MAX_ATTEMPTS = 4;
const MAX_DELAY_SECONDS = 45;

/** One value of a TXT record. Names have no trailing dot. */
export interface TxtRecord {
  /** The zone's identifier in the provider's API. */
  zoneId: string;
  name: string;
  /** The name within the zone, or `@` for the zone itself. */
  relativeName: string;
  value: string;
}

/** A provider's operations. They must be idempotent and preserve the name's other TXT values. */
export interface Provider {
  /** The id of the public zone with exactly this name, if the account has one. */
  findZone(name: string): Promise<string | undefined>;
  add(record: TxtRecord): Promise<void>;
  remove(record: TxtRecord): Promise<void>;
}

/** The result of a call that the gateway should retry. It matches `Outage` in `../mod.rs`. */
interface Outage {
  message: string;
  retryAfterSeconds: number;
}

export function dnsHook(provider: Provider) {
  return {
    present: (name: string, value: string) => change(provider, "add", name, value),
    cleanup: (name: string, value: string) => change(provider, "remove", name, value),
  };
}

/** Returns `null` on success, and throws if the failure is permanent. */
async function change(
  provider: Provider,
  action: "add" | "remove",
  name: string,
  value: string,
): Promise<Outage | null> {
  try {
    const record = await locate(provider, name, value);
    await withRetries(() => provider[action](record));
    return null;
  } catch (error) {
    if (!(error instanceof TransientError)) throw error;
    return { message: error.message, retryAfterSeconds: error.retryAfterSeconds };
  }
}

/** Finds the most specific zone for a name. Uses the API, because DNS in a private network may show different zones. */
async function locate(provider: Provider, fullName: string, value: string): Promise<TxtRecord> {
  const name = fullName.replace(/\.$/, "");
  const labels = name.split(".");
  for (let start = 0; start < labels.length - 1; start++) {
    const zoneId = await withRetries(() => provider.findZone(labels.slice(start).join(".")));
    if (zoneId === undefined) continue;
    return { zoneId, name, relativeName: labels.slice(0, start).join(".") || "@", value };
  }
  throw new Error(`the account has no public zone for ${name}: add the zone, or give the credentials access to it`);
}

async function withRetries<Result>(operation: () => Promise<Result>): Promise<Result> {
  for (let attempt = 1; ; attempt++) {
    try {
      return await operation();
    } catch (error) {
      if (!(error instanceof TransientError)) throw error;
      const delay = Math.max(2 ** (attempt - 1), error.retryAfterSeconds);
      if (attempt === MAX_ATTEMPTS || delay > MAX_DELAY_SECONDS) throw error;
      await sleep(delay);
    }
  }
}

/** Quotes a value in zone file syntax. Challenge values are Base64 and need no escaping. */
export const quoted = (value: string) => `"${value}"`;

/** Returns whether `stored` equals `value`, with or without quotes. */
export const isValue = (stored: string, value: string) => stored === value || stored === quoted(value);
