// Converts between readable Node streams and iterators.
import { Buffer } from "dgate:node/buffer";
import { invalidType } from "dgate:node/errors";
import { destroyAny } from "dgate:node/stream/base";
import { finished } from "dgate:node/stream/finished";
import {
  type Any,
  abortError,
  type Callback,
  isIterable,
  isReadable,
  nextTick,
  noop,
  nullChunk,
  type Options,
} from "dgate:node/stream/state";

/** Iterates over a stream's chunks. Exiting the loop early destroys the stream, unless `destroyOnReturn` is false. */
export async function* chunksOf(stream: Any, options?: Options): AsyncGenerator<Any, void> {
  let wake = noop;
  let isDone = false;
  let failure: unknown;
  const onReadable = () => wake();
  stream.on("readable", onReadable);
  const unwatch = finished(stream, { writable: false }, (error: unknown) => {
    isDone = true;
    failure = error;
    wake();
  });
  try {
    for (;;) {
      const chunk = stream.destroyed ? null : stream.read();
      if (chunk !== null) yield chunk;
      else if (failure) throw failure;
      else if (isDone) return;
      else await new Promise<void>((resolve) => (wake = resolve));
    }
  } catch (error) {
    failure ||= error;
    isDone = true;
    throw failure;
  } finally {
    const mayDestroy = failure || options?.destroyOnReturn !== false;
    // A duplex stream's writable side may still be in use after its readable side has ended.
    const isAbandoned = !isDone || (failure && stream._readableState?.autoDestroy);
    if (mayDestroy && isAbandoned) destroyAny(stream, isReadable(stream) ? abortError() : null);
    else {
      stream.removeListener("readable", onReadable);
      unwatch();
    }
  }
}

/** Returns options for a stream that reads from an iterable. A string or `Buffer` is emitted as a single chunk. */
export function iterableSource(iterable: Any): Options {
  if (!isIterable(iterable)) throw invalidType("iterable", "an instance of Iterable", iterable);
  const items: Any = typeof iterable === "string" || iterable instanceof Buffer ? [iterable] : iterable;
  const isAsync = Symbol.asyncIterator in items;
  const iterator = isAsync ? items[Symbol.asyncIterator]() : items[Symbol.iterator]();
  let isReading = false;

  async function fill(stream: Any): Promise<void> {
    for (;;) {
      const step = isAsync ? await iterator.next() : iterator.next();
      if (step.done) return void stream.push(null);
      const chunk = typeof step.value?.then === "function" ? await step.value : step.value;
      if (chunk === null) throw nullChunk();
      if (!stream.push(chunk)) break;
    }
    isReading = false;
  }

  async function close(error: unknown): Promise<void> {
    if (error && typeof iterator.throw === "function") {
      const step = await iterator.throw(error);
      await step.value;
      if (step.done) return;
    }
    const last = await iterator.return?.();
    await last?.value;
  }

  return {
    read(this: Any) {
      if (isReading) return;
      isReading = true;
      fill(this).catch((error) => this.destroy(error));
    },
    destroy(error: unknown, done: Callback) {
      close(error).then(
        () => nextTick(done, error),
        (failure) => nextTick(done, failure || error),
      );
    },
  };
}
