// The `node:dns` module: callback wrappers around `dns_promises.ts`.
import { validateFunction, validateString } from "dgate:node/errors";
import promises, { type LookupAddress, type LookupOptions } from "dgate:tcp/dns_promises";

type Callback = (error: Error | null, address?: string | LookupAddress[], family?: number) => void;

export { promises };

// Flags for the `hints` option, which is ignored.
export const V4MAPPED = 8;
export const ALL = 16;
export const ADDRCONFIG = 32;

export function lookup(host: string, options: LookupOptions | Callback, last?: Callback): void {
  if (typeof options === "function") return void lookup(host, null, options);
  validateString(host, "hostname");
  validateFunction(last, "callback");
  const callback = last as Callback;
  promises
    .lookup(host, options)
    .then(
      (found) => (Array.isArray(found) ? callback(null, found) : callback(null, found.address, found.family)),
      callback,
    );
}

Object.defineProperty(lookup, Symbol.for("nodejs.util.promisify.custom"), { value: promises.lookup });

function withCallback<A extends unknown[]>(query: (...args: A) => Promise<unknown[]>) {
  return (...args: unknown[]): void => {
    const callback = args.pop() as (error: Error | null, records?: unknown[]) => void;
    validateFunction(callback, "callback");
    query(...(args as A)).then((records) => callback(null, records), callback);
  };
}

export const resolve = withCallback(promises.resolve);
export const resolve4 = withCallback(promises.resolve4);
export const resolve6 = withCallback(promises.resolve6);
export const resolveSrv = withCallback(promises.resolveSrv);
export const resolveTxt = withCallback(promises.resolveTxt);

// Error codes.
export const NODATA = "ENODATA";
export const NOTFOUND = "ENOTFOUND";
export const SERVFAIL = "ESERVFAIL";

// biome-ignore format: a list
export default {
  ADDRCONFIG, ALL, NODATA, NOTFOUND, SERVFAIL, V4MAPPED,
  lookup, promises, resolve, resolve4, resolve6, resolveSrv, resolveTxt,
};
