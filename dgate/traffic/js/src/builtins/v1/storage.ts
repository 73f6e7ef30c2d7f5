// DGate 1's `dgate/storage` module: synchronous access to the same values as `dgate/cache`.
import native from "dgate:native";

export const getCache = (key: string): unknown => native.cacheGet(String(key)) ?? null;

export function setCache(key: string, value: unknown, options?: { ttl?: number }): void {
  const ttl = options?.ttl ? `${Math.ceil(options.ttl * 1000)}ms` : undefined;
  native.cacheSet(String(key), JSON.stringify(value) ?? "null", ttl);
}
