// `stream.finished`, which calls back once when a stream ends, fails or closes prematurely.
import { load } from "dgate:idl";
import { invalidType, validateFunction } from "dgate:node/errors";
import { validateAbortSignal } from "dgate:node/stream/base";
import {
  type Any,
  abortError,
  type Callback,
  errorOf,
  isNodeReadable,
  isNodeStream,
  isNodeWritable,
  isWebReadable,
  isWebWritable,
  nextTick,
  noop,
  type Options,
  prematureClose,
} from "dgate:node/stream/state";

/** Whether all data was read. Always false for legacy streams without `_readableState`, which only emit events. */
function hasEnded(stream: Any): boolean {
  const state = stream._readableState;
  return Boolean(state && !state.errored && (state.endEmitted || (state.ended && state.length === 0)));
}

/** Whether all data was written. */
function hasFinished(stream: Any): boolean {
  const state = stream._writableState;
  if (stream.writableFinished === true) return true;
  return Boolean(state && !state.errored && (state.finished || (state.ended && state.length === 0)));
}

/** Calls `done` when a Node stream completes. Returns a function that removes the listeners. */
function watch(stream: Any, options: Options, done: Callback): () => void {
  const reads = options.readable ?? isNodeReadable(stream);
  const writes = options.writable ?? isNodeWritable(stream);
  const state = stream._writableState ?? stream._readableState;
  const watchesAll = reads === isNodeReadable(stream) && writes === isNodeWritable(stream);
  // A stream that destroys itself is finished only after it has released its resources.
  const willClose = watchesAll && state?.autoDestroy && state.emitClose && state.closed === false;
  let isRead = !reads || Boolean(stream._readableState?.endEmitted && !errorOf(stream));
  let isWritten = !writes || Boolean(stream._writableState?.finished && !errorOf(stream));

  const check = () => {
    if (isRead && isWritten && (!willClose || stream.destroyed)) done();
  };
  const onEnd = () => {
    isRead = true;
    check();
  };
  const onFinish = () => {
    isWritten = true;
    check();
  };
  const onClose = () => {
    const error = errorOf(stream);
    if (error && error !== true) return done(error);
    const isComplete = (isRead || hasEnded(stream)) && (isWritten || hasFinished(stream));
    if (isComplete) done();
    else done(prematureClose());
  };
  const listeners: [string, Any][] = [];
  if (writes && !stream._writableState) {
    const onLegacyEnd = () => stream.writable || onFinish();
    listeners.push(["end", onLegacyEnd], ["close", onLegacyEnd]);
  }
  listeners.push(["end", onEnd], ["finish", onFinish], ["close", onClose]);
  if (options.error !== false) listeners.push(["error", done]);
  for (const [name, listener] of listeners) stream.on(name, listener);

  const isDone = state?.errorEmitted || (isRead && isWritten);
  if (state?.closed || stream.closed === true || (isDone && !willClose)) nextTick(onClose);
  return () => {
    for (const [name, listener] of listeners) stream.removeListener(name, listener);
  };
}

export function finished(stream: Any, ...rest: Any[]): () => void {
  const options: Options = (rest.length > 1 ? rest[0] : undefined) ?? {};
  let callback: Callback = rest.length > 1 ? rest[1] : rest[0];
  if (typeof options !== "object") throw invalidType("options", "of type object", options);
  validateFunction(callback, "callback");
  const { signal } = options;
  if (signal !== undefined) validateAbortSignal(signal, "options.signal");

  let unwatch = noop;
  const disarm = () => {
    callback = noop;
    signal?.removeEventListener("abort", abort);
  };
  const done = (...error: [unknown?]) => {
    const report = callback;
    disarm();
    report.apply(stream, error);
  };
  const abort = () => {
    unwatch();
    done(abortError(signal));
  };
  if (isNodeStream(stream)) unwatch = watch(stream, options, done);
  else if (isWebReadable(stream) || isWebWritable(stream))
    load<typeof import("dgate:node/stream/web_state")>("dgate:node/stream/web_state").watchWeb(stream, done);
  else throw invalidType("stream", "an instance of ReadableStream, WritableStream, or Stream", stream);

  if (signal?.aborted) nextTick(abort);
  else signal?.addEventListener("abort", abort);
  return () => {
    disarm();
    unwatch();
  };
}

/** The promise version of `finished`, for `node:stream/promises`. */
export function whenFinished(stream: Any, options?: Options): Promise<void> {
  return new Promise((resolve, reject) => {
    const cleanUp = finished(stream, options, (error: unknown) => {
      if (options?.cleanup) cleanUp();
      if (error) reject(error);
      else resolve();
    });
  });
}
