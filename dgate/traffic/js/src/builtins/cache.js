// The `dgate/cache` module: an asynchronous API for the in-memory cache in `cache.rs`.

import native from "dgate:native";

export const get = async (key) => native.cacheGet(String(key));

export const set = async (key, value, { ttl } = {}) => {
  const json = JSON.stringify(value);
  if (json === undefined) throw new TypeError("a value without a JSON form cannot be cached");
  native.cacheSet(String(key), json, ttl);
};

export const increment = async (key, { by = 1, ttl } = {}) => {
  if (!Number.isSafeInteger(by)) throw new TypeError("increment: `by` must be a safe integer");
  return native.cacheIncrement(String(key), by, ttl);
};

const remove = async (key) => native.cacheDelete(String(key));
export { remove as delete };
