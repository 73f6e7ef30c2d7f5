// Implements `pipe` and `unpipe` for readable Node streams, including backpressure.
import { errorOrDestroy, prependListener } from "dgate:node/stream/base";
import type { Source } from "dgate:node/stream/reading";
import { type Any, nextTick, type Options } from "dgate:node/stream/state";

export function pipe(source: Source, target: Any, options?: Options): void {
  const state = source._readableState;
  state.pipes.push(target);
  let isConnected = true;
  let listensForDrain = false;

  const disconnect = () => source.unpipe(target);
  const onEnd = options?.end === false ? disconnect : () => target.end();
  const onDrain = () => {
    state.awaitedDrains.delete(target);
    if (state.awaitedDrains.size === 0 && source.listenerCount("data") > 0) source.resume();
  };
  const waitForDrain = () => {
    if (!isConnected) return;
    state.awaitedDrains.add(target);
    source.pause();
    if (!listensForDrain) target.on("drain", onDrain);
    listensForDrain = true;
  };
  const onData = (chunk: unknown) => {
    if (target.write(chunk) === false) waitForDrain();
  };
  const onError = (error: unknown) => {
    disconnect();
    target.removeListener("error", onError);
    // Re-emit the error if there is no other listener, so that it is not swallowed.
    if (target.listenerCount("error") > 0) return;
    const targetState = target._writableState ?? target._readableState;
    if (targetState && !targetState.errorEmitted) errorOrDestroy(target, error);
    else target.emit("error", error);
  };
  // If a source is piped to the same target twice, each `unpipe` event removes only one pipe.
  const onUnpipe = (from: unknown, info?: { hasUnpiped: boolean }) => {
    if (from !== source || info?.hasUnpiped !== false) return;
    info.hasUnpiped = true;
    isConnected = false;
    target.removeListener("close", disconnect);
    target.removeListener("finish", disconnect);
    target.removeListener("drain", onDrain);
    target.removeListener("error", onError);
    target.removeListener("unpipe", onUnpipe);
    source.removeListener("end", onEnd);
    source.removeListener("data", onData);
    // The other targets must not wait for this one.
    if (state.awaitedDrains.has(target)) onDrain();
  };

  if (state.endEmitted) nextTick(onEnd);
  else source.once("end", onEnd);
  target.on("unpipe", onUnpipe);
  source.on("data", onData);
  prependListener(target, "error", onError);
  target.once("close", disconnect);
  target.once("finish", disconnect);
  target.emit("pipe", source);
  if (target.writableNeedDrain === true) waitForDrain();
  else if (!state.flowing) source.resume();
}

/** Removes the pipe to `target`, or all pipes. */
export function unpipe(source: Source, target?: Any): void {
  const { pipes } = source._readableState;
  const index = target ? pipes.indexOf(target) : 0;
  if (index < 0 || pipes.length === 0) return;
  const removed = pipes.splice(index, target ? 1 : pipes.length);
  if (pipes.length === 0) source.pause();
  for (const former of removed) former.emit("unpipe", source, { hasUnpiped: false });
}
