// The DGate 1 version of the `dgate` module, for modules with `api: v1`.
import { sleep as wait } from "dgate";

const UNITS: Record<string, number> = { ns: 1e-6, us: 1e-3, µs: 1e-3, ms: 1, s: 1e3, m: 6e4, h: 36e5 };

/** Takes seconds, or a duration such as `1m30s`. */
export function sleep(time: number | string): Promise<void> {
  if (typeof time === "number") return wait(time * 1000);
  let total = 0;
  const rest = String(time).replace(/(\d*\.?\d+)(ns|us|µs|ms|s|m|h)/g, (_, count, unit) => {
    total += count * UNITS[unit];
    return "";
  });
  if (rest !== "" && rest !== "0")
    throw new TypeError(`invalid duration "${time}": use seconds, or a string like "30ms"`);
  return wait(total);
}
export { sleep as asyncSleep };

/**
 * Calls `work` until it returns a truthy value. Only returns a promise if `work` does, because a promise would always
 * satisfy `if (retry(…))`.
 */
export function retry(attempts: number, work: (attempt: number) => unknown): unknown {
  function from(attempt: number, result?: unknown): unknown {
    while (!result && attempt < attempts) result = work(attempt++);
    return result instanceof Promise ? result.then((value) => from(attempt, value)) : result;
  }
  return from(0);
}

export function fail(message: string): never {
  throw new Error(message);
}
