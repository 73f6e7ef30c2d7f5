// State shared by the readable and writable sides of a Node stream, common errors, and predicates for inspecting
// streams.
//
// The field names match Node's, because packages read `_readableState` and `_writableState`.
import { inspect, nodeError, validateInteger } from "dgate:node/errors";
import { queueTick } from "dgate:timers";

export { abortError } from "dgate:node/errors";

// biome-ignore lint/suspicious/noExplicitAny: chunks, options and the streams of other packages have no fixed type
export type Any = any;
export type Callback = (error?: Any, value?: Any) => void;
export type Options = Record<string, Any>;

export const noop = () => {};

export function nextTick<A extends unknown[]>(callback: (...args: A) => void, ...args: A): void {
  queueTick(() => callback(...args));
}

export const prematureClose = () => nodeError(Error, "ERR_STREAM_PREMATURE_CLOSE", "Premature close");
export const calledTwice = () => nodeError(Error, "ERR_MULTIPLE_CALLBACK", "Callback called multiple times");
export const nullChunk = () => nodeError(TypeError, "ERR_STREAM_NULL_VALUES", "May not write null values to stream");
export const notImplemented = (method: string) =>
  nodeError(Error, "ERR_METHOD_NOT_IMPLEMENTED", `The ${method}() method is not implemented`);
export const alreadyDestroyed = (method: string) =>
  nodeError(Error, "ERR_STREAM_DESTROYED", `Cannot call ${method} after a stream was destroyed`);

const defaultMarks = { bytes: 64 * 1024, objects: 16 };

export const getDefaultHighWaterMark = (objectMode?: boolean) => defaultMarks[objectMode ? "objects" : "bytes"];

export function setDefaultHighWaterMark(objectMode: boolean, value: number): void {
  validateInteger(value, "value", 0, Number.MAX_SAFE_INTEGER);
  defaultMarks[objectMode ? "objects" : "bytes"] = value;
}

/** The base class of `ReadableState` and `WritableState`. */
export class SideState {
  objectMode: boolean;
  highWaterMark: number;
  defaultEncoding: string;
  emitClose: boolean;
  autoDestroy: boolean;
  /** The number of buffered bytes, or of buffered chunks in object mode. */
  length = 0;
  /** Whether `_read` or `_write` is on the stack. Events then wait for the next tick. */
  sync = true;
  constructed = true;
  ended = false;
  destroyed = false;
  closed = false;
  closeEmitted = false;
  errored: Any = null;
  errorEmitted = false;

  /** `side` is the prefix of the options for this side of a duplex stream. */
  constructor(options: Options, side?: "readable" | "writable") {
    this.objectMode = Boolean(options.objectMode || (side && options[`${side}ObjectMode`]));
    const option = side && options.highWaterMark == null ? `${side}HighWaterMark` : "highWaterMark";
    const mark = options[option] ?? getDefaultHighWaterMark(this.objectMode);
    if (!Number.isInteger(mark) || mark < 0) {
      const message = `The property 'options.${option}' is invalid. Received ${inspect(mark)}`;
      throw nodeError(TypeError, "ERR_INVALID_ARG_VALUE", message);
    }
    this.highWaterMark = mark;
    this.defaultEncoding = options.defaultEncoding || "utf8";
    this.emitClose = options.emitClose !== false;
    this.autoDestroy = options.autoDestroy !== false;
  }
}

export const isNodeReadable = (value: Any): boolean =>
  typeof value?.pipe === "function" &&
  typeof value.on === "function" &&
  (!value._writableState || (Boolean(value._readableState) && value._readableState.readable !== false));

export const isNodeWritable = (value: Any): boolean =>
  typeof value?.write === "function" &&
  typeof value.on === "function" &&
  (!value._readableState || value._writableState?.writable !== false);

export const isNodeStream = (value: Any): boolean =>
  Boolean(value?._readableState || value?._writableState) || isNodeReadable(value) || isNodeWritable(value);

export const isWebReadable = (value: Any): boolean => typeof value?.getReader === "function" && !isNodeStream(value);
export const isWebWritable = (value: Any): boolean => typeof value?.getWriter === "function" && !isNodeStream(value);
export const isWebPair = (value: Any): boolean => isWebReadable(value?.readable) && isWebWritable(value.writable);

export const isIterable = (value: Any): boolean =>
  typeof (value?.[Symbol.asyncIterator] ?? value?.[Symbol.iterator]) === "function";

export const isDestroyed = (stream: Any): boolean =>
  Boolean(stream?.destroyed || (stream?._writableState ?? stream?._readableState)?.destroyed);

export const errorOf = (stream: Any): Any => stream?._writableState?.errored ?? stream?._readableState?.errored;

export const isErrored = (stream: Any): boolean => Boolean(errorOf(stream));

export const isDisturbed = (stream: Any): boolean => Boolean(stream?.readableDidRead || stream?.readableAborted);

/** Whether a stream can still be read. Returns `null` if it has no `readable` flag. */
export function isReadable(stream: Any): boolean | null {
  if (typeof stream?.readable !== "boolean") return null;
  return stream.readable && !isDestroyed(stream) && isNodeReadable(stream) && !stream._readableState?.endEmitted;
}

/** Whether a stream can still be written to. Returns `null` if it has no `writable` flag. */
export function isWritable(stream: Any): boolean | null {
  if (typeof stream?.writable !== "boolean") return null;
  return stream.writable && !isDestroyed(stream) && isNodeWritable(stream) && !stream._writableState?.ended;
}
