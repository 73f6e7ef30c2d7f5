// The state machine behind `stream.Readable`: buffers chunks, calls `_read` and emits events.
import { Buffer } from "dgate:node/buffer";
import { invalidType, nodeError, outOfRange } from "dgate:node/errors";
import { errorOrDestroy } from "dgate:node/stream/base";
import { type Any, nextTick, SideState } from "dgate:node/stream/state";

const MAX_READ_BYTES = 2 ** 30;

export class ReadableState extends SideState {
  buffer: Any[] = [];
  pipes: Any[] = [];
  /** The pipe destinations that must emit `drain` before data flows again. */
  awaitedDrains = new Set<Any>();
  /** `null` until a consumer requests data or pauses the stream. */
  flowing: boolean | null = null;
  paused: boolean | null = null;
  /** Whether `_read` was called and has not pushed yet. */
  reading = false;
  readingMore = false;
  needReadable = false;
  emittedReadable = false;
  readableListening = false;
  resumeScheduled = false;
  dataEmitted = false;
  endEmitted = false;
  decoder: Any = null;
  encoding: string | null = null;
  /** `false` in a duplex stream that has no readable side. */
  declare readable?: boolean;
}

export interface Source {
  _readableState: ReadableState;
  [name: string]: Any;
}

/** Whether the producer should push more chunks. */
const canPushMore = (state: ReadableState) =>
  !state.ended && (state.length < state.highWaterMark || state.length === 0);

/** Converts a chunk to the buffer's representation. Returns `undefined` if the chunk is invalid. */
function normalizeChunk(stream: Source, chunk: Any, encoding: Any, isUnshift: boolean): Any {
  const state = stream._readableState;
  if (chunk instanceof Buffer) return chunk;
  if (ArrayBuffer.isView(chunk)) return Buffer.from(chunk.buffer, chunk.byteOffset, chunk.byteLength);
  if (typeof chunk !== "string") {
    const expected = "of type string or an instance of Buffer or Uint8Array";
    if (chunk !== undefined) errorOrDestroy(stream, invalidType("chunk", expected, chunk));
    return undefined;
  }
  const chunkEncoding = encoding || state.defaultEncoding;
  if (chunkEncoding === state.encoding) return chunk;
  const bytes = Buffer.from(chunk, chunkEncoding);
  return isUnshift && state.encoding ? bytes.toString(state.encoding as BufferEncoding) : bytes;
}

export function push(stream: Source, input: Any, encoding?: string): boolean {
  const state = stream._readableState;
  if (input === null) return endInput(stream);
  let chunk = state.objectMode ? input : normalizeChunk(stream, input, encoding, false);
  if (!state.objectMode && !chunk?.length) {
    state.reading = false;
    readAhead(stream);
    return canPushMore(state);
  }
  if (state.ended) {
    errorOrDestroy(stream, nodeError(Error, "ERR_STREAM_PUSH_AFTER_EOF", "stream.push() after EOF"));
    return false;
  }
  if (state.destroyed || state.errored) return false;
  state.reading = false;
  if (state.decoder && (typeof chunk !== "string" || state.objectMode)) chunk = state.decoder.write(chunk);
  if (state.objectMode || chunk.length > 0) add(stream, chunk, "push");
  else readAhead(stream);
  return canPushMore(state);
}

export function unshift(stream: Source, input: Any, encoding?: string): boolean {
  const state = stream._readableState;
  if (input === null) return endInput(stream);
  const chunk = state.objectMode ? input : normalizeChunk(stream, input, encoding, true);
  if (!state.objectMode && !chunk?.length) return canPushMore(state);
  if (state.endEmitted)
    errorOrDestroy(stream, nodeError(Error, "ERR_STREAM_UNSHIFT_AFTER_END_EVENT", "stream.unshift() after end event"));
  else if (state.destroyed || state.errored) return false;
  else add(stream, chunk, "unshift");
  return canPushMore(state);
}

function emitData(stream: Source, chunk: Any): void {
  stream._readableState.dataEmitted = true;
  stream.emit("data", chunk);
}

function add(stream: Source, chunk: Any, where: "push" | "unshift"): void {
  const state = stream._readableState;
  if (state.flowing && state.length === 0 && !state.sync && stream.listenerCount("data") > 0) {
    state.awaitedDrains.clear();
    emitData(stream, chunk);
  } else {
    state.length += state.objectMode ? 1 : chunk.length;
    state.buffer[where](chunk);
    if (state.needReadable) scheduleReadable(stream);
  }
  readAhead(stream);
}

/** Handles `push(null)`. */
function endInput(stream: Source): false {
  const state = stream._readableState;
  state.reading = false;
  if (state.ended) return false;
  const rest = state.decoder?.end();
  if (rest) {
    state.buffer.push(rest);
    state.length += state.objectMode ? 1 : rest.length;
  }
  state.ended = true;
  if (state.sync) scheduleReadable(stream);
  else {
    state.needReadable = false;
    state.emittedReadable = true;
    emitReadable(stream);
  }
  return false;
}

export function scheduleReadable(stream: Source): void {
  const state = stream._readableState;
  state.needReadable = false;
  if (state.emittedReadable) return;
  state.emittedReadable = true;
  nextTick(emitReadable, stream);
}

function emitReadable(stream: Source): void {
  const state = stream._readableState;
  if (!state.destroyed && !state.errored && (state.length > 0 || state.ended)) {
    stream.emit("readable");
    state.emittedReadable = false;
  }
  state.needReadable = !state.flowing && !state.ended && state.length <= state.highWaterMark;
  flow(stream);
}

/** Emits data until the stream is paused or empty. */
export function flow(stream: Source): void {
  while (stream._readableState.flowing && stream.read() !== null);
}

/** Fills the buffer up to the high water mark, in the next tick. */
export function readAhead(stream: Source): void {
  const state = stream._readableState;
  if (state.readingMore || !state.constructed) return;
  state.readingMore = true;
  nextTick(() => {
    const wantsData = () => state.length < state.highWaterMark || (state.flowing && state.length === 0);
    while (!state.ended && !state.reading && wantsData()) {
      const before = state.length;
      stream.read(0);
      if (state.length === before) break;
    }
    state.readingMore = false;
  });
}

/** Returns how much data `read` can return now. `size` is `NaN` if no size was requested. */
function available(state: ReadableState, size: number): number {
  if (size <= 0 || state.length === 0) return 0;
  if (state.objectMode) return 1;
  if (Number.isNaN(size)) return state.flowing ? state.buffer[0].length : state.length;
  if (size <= state.length) return size;
  return state.ended ? state.length : 0;
}

/** Removes this many bytes or characters from the buffer, or one object. */
function take(state: ReadableState, size: number): Any {
  const { buffer } = state;
  state.length -= size;
  if (state.objectMode || buffer[0].length === size) return buffer.shift();
  let count = 0;
  let missing = size;
  while (missing > 0 && buffer[count].length <= missing) missing -= buffer[count++].length;
  const parts = buffer.splice(0, count);
  if (missing > 0) {
    parts.push(buffer[0].slice(0, missing));
    buffer[0] = buffer[0].slice(missing);
  }
  if (parts.length === 1) return parts[0];
  return state.decoder ? parts.join("") : Buffer.concat(parts, size);
}

function callRead(stream: Source): void {
  const state = stream._readableState;
  state.reading = true;
  state.sync = true;
  if (state.length === 0) state.needReadable = true;
  try {
    stream._read(state.highWaterMark);
  } catch (error) {
    errorOrDestroy(stream, error);
  }
  state.sync = false;
}

export function read(stream: Source, requestedSize?: Any): Any {
  const state = stream._readableState;
  const size = Number.isInteger(requestedSize) ? requestedSize : Number.parseInt(requestedSize, 10);
  if (size > MAX_READ_BYTES) throw outOfRange("size", "<= 1GiB", size);
  if (size > state.highWaterMark) state.highWaterMark = 2 ** Math.ceil(Math.log2(size));
  if (size !== 0) state.emittedReadable = false;

  const isFull = state.length > 0 && state.length >= state.highWaterMark;
  if (state.ended && state.length === 0) {
    scheduleEnd(stream);
    return null;
  }
  if (size === 0 && state.needReadable && (isFull || state.ended)) {
    scheduleReadable(stream);
    return null;
  }

  let count = available(state, size);
  if (count === 0 && state.ended) return null;
  const runsLow = state.needReadable || state.length === 0 || state.length - count < state.highWaterMark;
  const canRead = state.constructed && !(state.ended || state.reading || state.destroyed || state.errored);
  if (runsLow && canRead) {
    callRead(stream);
    if (!state.reading) count = available(state, size);
  }

  const chunk = count > 0 ? take(state, count) : null;
  if (chunk === null) state.needReadable = state.length <= state.highWaterMark;
  else state.awaitedDrains.clear();
  if (state.length === 0 && !state.ended) state.needReadable = true;
  if (state.length === 0 && state.ended && size !== count) scheduleEnd(stream);
  if (chunk !== null && !state.errorEmitted && !state.closeEmitted) emitData(stream, chunk);
  return chunk;
}

function scheduleEnd(stream: Source): void {
  if (!stream._readableState.endEmitted) nextTick(emitEnd, stream);
}

function emitEnd(stream: Source): void {
  const state = stream._readableState;
  // `unshift` may have put data back in the meantime.
  if (state.errored || state.closeEmitted || state.endEmitted || state.length > 0) return;
  state.endEmitted = true;
  stream.emit("end");
  if (stream.writable && stream.allowHalfOpen === false) {
    nextTick(() => stream.writable && !stream._writableState.ended && stream.end());
    return;
  }
  const other = stream._writableState;
  const isOtherDone = !other || (other.autoDestroy && (other.finished || other.writable === false));
  if (state.autoDestroy && isOtherDone) stream.destroy();
}

export function resume(stream: Source): void {
  const state = stream._readableState;
  state.paused = false;
  if (state.flowing) return;
  // A `readable` listener pulls data itself, so it disables flowing mode.
  state.flowing = !state.readableListening;
  if (state.resumeScheduled) return;
  state.resumeScheduled = true;
  nextTick(() => {
    if (!state.reading) stream.read(0);
    state.resumeScheduled = false;
    stream.emit("resume");
    flow(stream);
    if (state.flowing && !state.reading) stream.read(0);
  });
}
