// Lets `node:stream` functions observe a web stream's state without locking the stream.
import { type Any, abortError, type Callback, isWebReadable, nextTick } from "dgate:node/stream/state";
import { fail, stateOf } from "dgate:streams";
import { errorIfNeeded, writableOf } from "dgate:writable";

const WATCHERS = Symbol("watchers");

const innerOf = (stream: Any): Any => (isWebReadable(stream) ? stateOf(stream) : writableOf(stream));

export const is = (stream: Any, state: string): boolean => innerOf(stream).state === state;
export const isDisturbed = (stream: Any): boolean => Boolean(innerOf(stream).disturbed);

/**
 * Returns a stream's state change listeners. Installs an accessor on first use, so that unobserved streams have no
 * overhead.
 */
function watchersOf(inner: Any): (() => void)[] {
  if (inner[WATCHERS]) return inner[WATCHERS];
  let { state } = inner;
  inner[WATCHERS] = [];
  Object.defineProperty(inner, "state", {
    get: () => state,
    set(value) {
      state = value;
      for (const watcher of inner[WATCHERS]) nextTick(watcher);
    },
  });
  return inner[WATCHERS];
}

/** Calls `done` when the stream is closed or has failed. */
export function watchWeb(stream: Any, done: Callback): void {
  const inner = innerOf(stream);
  const check = () => {
    if (inner.state === "closed") done();
    else if (inner.state === "errored") done(inner.error);
  };
  watchersOf(inner).push(check);
  nextTick(check);
}

export function failOnAbort(signal: AbortSignal, stream: Any): void {
  const failWith = isWebReadable(stream) ? fail : errorIfNeeded;
  const abort = () => failWith(innerOf(stream), abortError(signal));
  if (signal.aborted) return void abort();
  signal.addEventListener("abort", abort);
  watchWeb(stream, () => signal.removeEventListener("abort", abort));
}
