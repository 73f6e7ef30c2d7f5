// Lets `node:stream` functions observe a web stream's state without locking the stream.
import { type Any, abortError, type Callback, isWebReadable, nextTick } from "dgate:node/stream/state";
import { fail, stateOf } from "dgate:streams";
import { errorIfNeeded, writableOf } from "dgate:writable";

const WATCHERS = Symbol("watchers");

/** Returns the internal state object of a `ReadableStream` or `WritableStream`. */
const getInternals = (stream: Any): Any => (isWebReadable(stream) ? stateOf(stream) : writableOf(stream));

export const hasState = (stream: Any, state: string): boolean => getInternals(stream).state === state;
export const isDisturbed = (stream: Any): boolean => Boolean(getInternals(stream).disturbed);

/**
 * Returns a stream's state change listeners. Installs an accessor on first use, so that unobserved streams have no
 * overhead.
 */
function getWatchers(internals: Any): (() => void)[] {
  if (internals[WATCHERS]) return internals[WATCHERS];
  let { state } = internals;
  internals[WATCHERS] = [];
  Object.defineProperty(internals, "state", {
    get: () => state,
    set(value) {
      state = value;
      for (const watcher of internals[WATCHERS]) nextTick(watcher);
    },
  });
  return internals[WATCHERS];
}

/** Calls `done` when the stream is closed or has failed. */
export function watchWeb(stream: Any, done: Callback): void {
  const internals = getInternals(stream);
  const check = () => {
    if (internals.state === "closed") done();
    else if (internals.state === "errored") done(internals.error);
  };
  getWatchers(internals).push(check);
  nextTick(check);
}

/** Puts the stream into the errored state when the signal aborts. */
export function failOnAbort(signal: AbortSignal, stream: Any): void {
  const failWith = isWebReadable(stream) ? fail : errorIfNeeded;
  const abort = () => failWith(getInternals(stream), abortError(signal));
  if (signal.aborted) return void abort();
  signal.addEventListener("abort", abort);
  watchWeb(stream, () => signal.removeEventListener("abort", abort));
}
