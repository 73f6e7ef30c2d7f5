// The state machine behind `stream.Writable`: queues chunks and calls `_write` and `_final`.
import { Buffer } from "dgate:node/buffer";
import { invalidType, nodeError } from "dgate:node/errors";
import { errorOrDestroy, recordError } from "dgate:node/stream/base";
import {
  type Any,
  alreadyDestroyed,
  type Callback,
  calledTwice,
  nextTick,
  noop,
  nullChunk,
  SideState,
} from "dgate:node/stream/state";

interface Write {
  chunk: Any;
  encoding: string;
  callback: Callback;
}

export class WritableState extends SideState {
  buffered: Write[] = [];
  /** The callbacks passed to `end`. */
  onFinished: Callback[] = [];
  decodeStrings = true;
  corked = 0;
  /** Whether `_write` was called and has not called back yet. */
  writing = false;
  bufferProcessing = false;
  /** The number of outstanding write and `_final` callbacks. */
  pendingcb = 0;
  needDrain = false;
  ending = false;
  finalCalled = false;
  prefinished = false;
  finished = false;
  /** `false` in a duplex stream that has no writable side. */
  declare writable?: boolean;

  getBuffer(): Write[] {
    return this.buffered.slice();
  }
  get bufferedRequestCount(): number {
    return this.buffered.length;
  }
}

export interface Sink {
  _writableState: WritableState;
  [name: string]: Any;
}

export function validateEncoding(encoding: string): void {
  if (!Buffer.isEncoding(encoding)) throw nodeError(TypeError, "ERR_UNKNOWN_ENCODING", `Unknown encoding: ${encoding}`);
}

const sizeOf = (state: WritableState, chunk: Any): number => (state.objectMode ? 1 : chunk.length);

/** Normalizes the arguments of `write` for `_write`. */
function toWrite(state: WritableState, chunk: Any, requestedEncoding: string | undefined, callback: Callback): Write {
  if (requestedEncoding && requestedEncoding !== "buffer") validateEncoding(requestedEncoding);
  const encoding = requestedEncoding || state.defaultEncoding;
  if (chunk === null) throw nullChunk();
  if (state.objectMode || (typeof chunk === "string" && !state.decodeStrings)) return { chunk, encoding, callback };
  if (chunk instanceof Buffer) return { chunk, encoding: "buffer", callback };
  if (typeof chunk === "string")
    return { chunk: Buffer.from(chunk, encoding as BufferEncoding), encoding: "buffer", callback };
  if (!ArrayBuffer.isView(chunk))
    throw invalidType("chunk", "of type string or an instance of Buffer or Uint8Array", chunk);
  return { chunk: Buffer.from(chunk.buffer, chunk.byteOffset, chunk.byteLength), encoding: "buffer", callback };
}

/** Writes a chunk. Returns false to signal backpressure, or an error if the stream has ended or was destroyed. */
export function write(stream: Sink, chunk: Any, encoding?: string, callback: Callback = noop): boolean | Error {
  const state = stream._writableState;
  const next = toWrite(state, chunk, encoding, callback);
  if (state.ending || state.destroyed) {
    const error = state.ending
      ? nodeError(Error, "ERR_STREAM_WRITE_AFTER_END", "write after end")
      : alreadyDestroyed("write");
    nextTick(callback, error);
    errorOrDestroy(stream, error, true);
    return error;
  }
  state.pendingcb++;
  state.length += sizeOf(state, next.chunk);
  const hasCapacity = state.length < state.highWaterMark;
  if (!hasCapacity) state.needDrain = true;
  if (state.writing || state.corked > 0 || state.errored || !state.constructed) state.buffered.push(next);
  else send(stream, [next]);
  return hasCapacity && !state.errored && !state.destroyed;
}

/** Passes one write to `_write`, or several to `_writev`. */
function send(stream: Sink, writes: Write[]): void {
  const state = stream._writableState;
  let size = 0;
  for (const { chunk } of writes) size += sizeOf(state, chunk);
  let isDone = false;
  const done = (error?: unknown) => {
    if (isDone) return errorOrDestroy(stream, calledTwice());
    isDone = true;
    state.writing = false;
    state.length -= size;
    recordError(stream, error);
    if (!error) sendBuffered(stream);
    if (state.sync) nextTick(afterWrite, stream, writes, error);
    else afterWrite(stream, writes, error);
  };
  const first = writes[0] as Write;
  state.writing = true;
  state.sync = true;
  if (writes.length === 1) stream._write(first.chunk, first.encoding, done);
  else stream._writev(writes, done);
  state.sync = false;
}

/** Flushes the queued writes, unless the stream is corked or busy. */
export function sendBuffered(stream: Sink): void {
  const state = stream._writableState;
  if (state.corked > 0 || state.bufferProcessing || !state.constructed) return;
  // Preserve `sync` for an outer `_write` that invoked its callback synchronously.
  const { sync, buffered } = state;
  state.bufferProcessing = true;
  while (buffered.length > 0 && !state.writing && !state.destroyed && !state.errored)
    send(stream, stream._writev ? buffered.splice(0) : [buffered.shift() as Write]);
  state.bufferProcessing = false;
  state.sync = sync;
}

function afterWrite(stream: Sink, writes: Write[], error: unknown): void {
  const state = stream._writableState;
  if (!error && state.needDrain && state.length === 0 && !state.ending && !state.destroyed) {
    state.needDrain = false;
    stream.emit("drain");
  }
  for (const { callback } of writes) {
    state.pendingcb--;
    callback(error ?? null);
  }
  if (error || state.destroyed) failPendingWrites(state);
  if (error) errorOrDestroy(stream, error);
  else finishIfDone(stream, false);
}

/** Passes the stream's error to the callbacks of queued writes and of `end`. */
export function failPendingWrites(state: WritableState): void {
  if (state.writing) return;
  for (const { chunk, callback } of state.buffered.splice(0)) {
    state.length -= sizeOf(state, chunk);
    callback(state.errored ?? alreadyDestroyed("write"));
  }
  for (const callback of state.onFinished.splice(0)) callback(state.errored ?? alreadyDestroyed("end"));
}

/** Whether `end` was called, and everything is written. */
function isFlushed(state: WritableState): boolean {
  if (!state.ending || !state.constructed || state.finished) return false;
  if (state.destroyed || state.errored || state.closeEmitted) return false;
  return state.length === 0 && state.buffered.length === 0 && !state.writing;
}

function callFinal(stream: Sink): void {
  const state = stream._writableState;
  let isDone = false;
  const done = (error?: unknown) => {
    if (isDone) return errorOrDestroy(stream, error ?? calledTwice());
    isDone = true;
    state.pendingcb--;
    if (error) {
      for (const callback of state.onFinished.splice(0)) callback(error);
      errorOrDestroy(stream, error, state.sync);
    } else if (isFlushed(state)) {
      state.prefinished = true;
      stream.emit("prefinish");
      state.pendingcb++;
      nextTick(finish, stream);
    }
  };
  state.finalCalled = true;
  state.pendingcb++;
  state.sync = true;
  try {
    stream._final(done);
  } catch (error) {
    done(error);
  }
  state.sync = false;
}

export function finishIfDone(stream: Sink, isSync: boolean): void {
  const state = stream._writableState;
  if (!isFlushed(state)) return;
  if (!state.prefinished && !state.finalCalled) {
    if (typeof stream._final === "function") return void callFinal(stream);
    state.prefinished = true;
    stream.emit("prefinish");
  }
  if (state.pendingcb > 0) return;
  state.pendingcb++;
  const finishNow = () => {
    if (isFlushed(state)) finish(stream);
    else state.pendingcb--;
  };
  if (isSync) nextTick(finishNow);
  else finishNow();
}

function finish(stream: Sink): void {
  const state = stream._writableState;
  state.pendingcb--;
  state.finished = true;
  for (const callback of state.onFinished.splice(0)) callback(null);
  stream.emit("finish");
  const other = stream._readableState;
  const isOtherDone = !other || (other.autoDestroy && (other.endEmitted || other.readable === false));
  if (state.autoDestroy && isOtherDone) stream.destroy();
}

export function end(stream: Sink, chunk: Any, encoding?: string, callback?: Callback): void {
  const state = stream._writableState;
  const writeResult = chunk === null || chunk === undefined ? true : write(stream, chunk, encoding);
  let error = writeResult instanceof Error ? writeResult : undefined;
  if (state.corked > 0) {
    state.corked = 1;
    stream.uncork();
  }
  if (!error && !state.errored && !state.ending) {
    state.ending = true;
    finishIfDone(stream, true);
    state.ended = true;
    if (state.destroyed && !state.writing) error = state.errored ?? alreadyDestroyed("end");
  } else if (state.finished)
    error ??= nodeError(Error, "ERR_STREAM_ALREADY_FINISHED", "Cannot call end after a stream was finished");
  else if (state.destroyed) error ??= alreadyDestroyed("end");
  if (typeof callback !== "function") return;
  if (error) nextTick(callback, error);
  else state.onFinished.push(callback);
}
