// Converts between Node streams and web streams (`fromWeb` and `toWeb`). Backpressure, errors and cancellation
// propagate in both directions.
import { invalidType } from "dgate:node/errors";
import { destroyAny } from "dgate:node/stream/base";
import { Duplex } from "dgate:node/stream/duplex";
import { finished, whenFinished } from "dgate:node/stream/finished";
import { Readable } from "dgate:node/stream/readable";
import {
  type Any,
  abortError,
  type Callback,
  isNodeReadable,
  isNodeWritable,
  isWebReadable,
  isWebWritable,
  nextTick,
  noop,
  type Options,
} from "dgate:node/stream/state";
import { Writable } from "dgate:node/stream/writable";

/**
 * Passes a promise's outcome to a callback in the next tick, so that an exception in the callback does not become a
 * rejection.
 */
function settle(promise: Promise<unknown>, done: Callback): void {
  promise.then(
    () => nextTick(done),
    (error) => nextTick(done, error ?? abortError()),
  );
}

/** Returns options for a Node stream that reads from a web stream. `release` cancels the web stream. */
function webSource(web: Any) {
  if (!isWebReadable(web)) throw invalidType("readableStream", "an instance of ReadableStream", web);
  const reader = web.getReader();
  return {
    closed: reader.closed as Promise<void>,
    release: (error: unknown): Promise<void> => reader.cancel(error).catch(noop),
    read(this: Any) {
      reader.read().then(
        (step: IteratorResult<unknown>) => this.push(step.done ? null : step.value),
        (error: unknown) => this.destroy(error ?? abortError()),
      );
    },
  };
}

/**
 * Returns options for a Node stream that writes to a web stream. `release` aborts the web stream unless it is closed.
 */
function webSink(web: Any) {
  if (!isWebWritable(web)) throw invalidType("writableStream", "an instance of WritableStream", web);
  const writer = web.getWriter();
  return {
    closed: writer.closed as Promise<void>,
    release: (error: unknown): Promise<void> => writer.abort(error).catch(noop),
    write: (chunk: unknown, _encoding: string, done: Callback) => settle(writer.write(chunk), done),
    final: (done: Callback) => settle(writer.close(), done),
  };
}

/** Creates a Node stream from the results of `webSource` and `webSink`. */
function wrapWebStreams(Type: Any, sides: Options[], options?: Options): Any {
  const destroy = (error: unknown, done: Callback) => {
    // Do not await the release, because `abort` waits for a write in progress, which may never complete.
    for (const side of sides) side.release(error);
    done(error);
  };
  const stream = new Type(Object.assign({ ...options }, ...sides, { destroy }));
  for (const side of sides) side.closed.catch((error: unknown) => stream.destroy(error ?? abortError()));
  return stream;
}

export const readableFromWeb = (web: Any, options?: Options) => wrapWebStreams(Readable, [webSource(web)], options);
export const writableFromWeb = (web: Any, options?: Options) => wrapWebStreams(Writable, [webSink(web)], options);
export const duplexFromWeb = (pair: Any, options?: Options) =>
  wrapWebStreams(Duplex, [webSource(pair?.readable), webSink(pair?.writable)], { allowHalfOpen: false, ...options });

const mapPrematureClose = (error: Any) => (error.code === "ERR_STREAM_PREMATURE_CLOSE" ? abortError() : error);

export function readableToWeb(stream: Any, options?: Options): ReadableStream {
  if (!isNodeReadable(stream)) throw invalidType("streamReadable", "an instance of Readable", stream);
  const holdsBytes = !stream.readableObjectMode;
  let isCancelled = false;
  const start = (controller: ReadableStreamDefaultController<unknown>) => {
    stream.pause();
    stream.on("data", (chunk: unknown) => {
      if (isCancelled) return;
      // Copy the bytes, because the producer may reuse its buffer.
      controller.enqueue(holdsBytes && chunk instanceof Uint8Array ? new Uint8Array(chunk) : chunk);
      if ((controller.desiredSize ?? 0) <= 0) stream.pause();
    });
    finished(stream, { writable: false }, (error: unknown) => {
      if (isCancelled) return;
      isCancelled = true;
      if (error) controller.error(mapPrematureClose(error));
      else controller.close();
    });
  };
  const pull = () => void stream.resume();
  const cancel = (reason: unknown) => {
    isCancelled = true;
    destroyAny(stream, reason ?? abortError());
  };
  const size = (chunk: Any) => (holdsBytes ? chunk.length : 1);
  const strategy = options?.strategy ?? { highWaterMark: stream.readableHighWaterMark, size };
  return new ReadableStream({ start, pull, cancel }, strategy);
}

export function writableToWeb(stream: Any): WritableStream {
  if (!isNodeWritable(stream)) throw invalidType("streamWritable", "an instance of Writable", stream);
  const ended = whenFinished(stream, { readable: false });
  let resumeWriting = noop;
  stream.on("drain", () => resumeWriting());
  return new WritableStream({
    start(controller: Any) {
      const stop = (error: unknown) => {
        controller.error(error);
        resumeWriting();
      };
      ended.then(
        () => stream.writableEnded && resumeWriting(),
        (error) => stop(mapPrematureClose(error)),
      );
    },
    write(chunk: unknown) {
      if (stream.write(chunk)) return;
      return new Promise<void>((resolve) => (resumeWriting = resolve));
    },
    close() {
      stream.end();
      return ended;
    },
    abort: (reason: unknown) => destroyAny(stream, reason ?? abortError()),
  });
}

export const duplexToWeb = (stream: Any) => ({ readable: readableToWeb(stream), writable: writableToWeb(stream) });
