// The `node:timers/promises` module: promise-based timers that support abort signals.
import { abortError, invalidType } from "dgate:node/errors";

type Options = { signal?: AbortSignal };

export function setTimeout<T>(delay?: number, value?: T, options?: Options): Promise<T | undefined> {
  return new Promise((resolve, reject) => {
    const signal = options?.signal;
    if (signal !== undefined && typeof signal?.aborted !== "boolean")
      throw invalidType("options.signal", "an instance of AbortSignal", signal);
    if (signal?.aborted) throw abortError(signal);
    const abort = () => {
      clearTimeout(timer);
      reject(abortError(signal));
    };
    const timer = globalThis.setTimeout(() => {
      signal?.removeEventListener("abort", abort);
      resolve(value);
    }, delay);
    signal?.addEventListener("abort", abort);
  });
}

export const setImmediate = <T>(value?: T, options?: Options) => setTimeout(0, value, options);

export async function* setInterval<T>(delay = 1, value?: T, options?: Options): AsyncGenerator<T | undefined> {
  for (let due = Date.now() + delay; ; due += delay) yield await setTimeout(due - Date.now(), value, options);
}

export const scheduler = {
  wait: (delay: number, options?: Options) => setTimeout(delay, undefined, options),
  yield: () => setImmediate(),
};

export default { scheduler, setImmediate, setInterval, setTimeout };
