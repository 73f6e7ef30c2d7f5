// The methods of `Readable` that treat it as a sequence, such as `map` and `toArray`.
import { invalidType, nodeError, outOfRange, validateFunction, validateInteger } from "dgate:node/errors";
import { destroyOnAbort, validateAbortSignal } from "dgate:node/stream/base";
import { compose as composeStreams } from "dgate:node/stream/compose";
import { Readable } from "dgate:node/stream/readable";
import { type Any, abortError, isIterable, noop, type Options } from "dgate:node/stream/state";

/** A marker for chunks that `filter` drops. */
const DROPPED = Symbol("dropped");

function getSignal(options?: Options): AbortSignal | undefined {
  if (options === undefined || options === null) return undefined;
  if (typeof options !== "object") throw invalidType("options", "of type object", options);
  if (options.signal !== undefined) validateAbortSignal(options.signal, "options.signal");
  return options.signal;
}

/** Iterates over a stream's chunks. Aborting the signal destroys the stream. */
function iterateChunks(stream: Any, signal?: AbortSignal): AsyncIterableIterator<Any> {
  if (signal) destroyOnAbort(signal, stream.on("error", noop));
  return stream[Symbol.asyncIterator]();
}

/** Applies `action` to up to `concurrency` chunks at a time, and yields the results in order. */
function mapConcurrently(stream: Any, action: Any, options?: Options): AsyncGenerator<Any> {
  validateFunction(action, "fn");
  const callerSignal = getSignal(options);
  const concurrency = Math.floor(options?.concurrency ?? 1);
  validateInteger(concurrency, "concurrency", 1);
  async function* results() {
    const controller = new AbortController();
    const signal = callerSignal ? AbortSignal.any([callerSignal, controller.signal]) : controller.signal;
    const source = iterateChunks(stream, callerSignal);
    const start = async () => {
      const step = await source.next();
      if (signal.aborted) throw abortError(signal);
      return step.done ? step : { done: false, value: await action(step.value, { signal }) };
    };
    const running: Promise<{ done?: boolean; value: unknown }>[] = [];
    try {
      for (;;) {
        while (running.length < concurrency) {
          const next = start();
          next.catch(noop);
          running.push(next);
        }
        const step = await running.shift();
        if (callerSignal?.aborted) throw abortError(callerSignal);
        if (step?.done !== false) return;
        if (step.value !== DROPPED) yield step.value;
      }
    } finally {
      controller.abort();
      stream.destroy();
    }
  }
  return results();
}

function filterConcurrently(stream: Any, test: Any, options?: Options): AsyncGenerator<Any> {
  validateFunction(test, "fn");
  return mapConcurrently(
    stream,
    async (chunk: unknown, context: unknown) => ((await test(chunk, context)) ? chunk : DROPPED),
    options,
  );
}

function parseCount(value: unknown): number {
  const count = Number(value) || 0;
  if (count < 0) throw outOfRange("number", ">= 0", count);
  return count;
}

export const map = (stream: Any, action: Any, options?: Options) =>
  Readable.from(mapConcurrently(stream, action, options));
export const filter = (stream: Any, test: Any, options?: Options) =>
  Readable.from(filterConcurrently(stream, test, options));

export function flatMap(stream: Any, action: Any, options?: Options): Any {
  const results = mapConcurrently(stream, action, options);
  async function* flat() {
    for await (const result of results) yield* isIterable(result) ? result : [result];
  }
  return Readable.from(flat());
}

export function drop(stream: Any, count: unknown, options?: Options): Any {
  const signal = getSignal(options);
  let remaining = parseCount(count);
  async function* rest() {
    for await (const chunk of iterateChunks(stream, signal)) if (remaining-- <= 0) yield chunk;
  }
  return Readable.from(rest());
}

export function take(stream: Any, count: unknown, options?: Options): Any {
  const signal = getSignal(options);
  let remaining = parseCount(count);
  async function* first() {
    for await (const chunk of iterateChunks(stream, signal)) {
      if (remaining-- > 0) yield chunk;
      if (remaining <= 0) return;
    }
  }
  return Readable.from(first());
}

export function compose(stream: Any, next: Any, options?: Options): Any {
  const signal = getSignal(options);
  const composed = composeStreams(stream, next);
  if (signal) destroyOnAbort(signal, composed);
  return composed;
}

export async function toArray(stream: Any, options?: Options): Promise<unknown[]> {
  const all: unknown[] = [];
  for await (const chunk of iterateChunks(stream, getSignal(options))) all.push(chunk);
  return all;
}

export async function forEach(stream: Any, action: Any, options?: Options): Promise<void> {
  for await (const _ of mapConcurrently(stream, action, options));
}

export async function find(stream: Any, test: Any, options?: Options): Promise<unknown> {
  for await (const chunk of filterConcurrently(stream, test, options)) return chunk;
  return undefined;
}

export async function some(stream: Any, test: Any, options?: Options): Promise<boolean> {
  for await (const _ of filterConcurrently(stream, test, options)) return true;
  return false;
}

export async function every(stream: Any, test: Any, options?: Options): Promise<boolean> {
  validateFunction(test, "fn");
  const fails = async (chunk: unknown, context: unknown) => !(await test(chunk, context));
  return !(await some(stream, fails, options));
}

export async function reduce(stream: Any, reducer: Any, ...rest: Any[]): Promise<unknown> {
  validateFunction(reducer, "reducer");
  const signal = getSignal(rest[1]);
  const context = { signal: signal ?? new AbortController().signal };
  let hasValue = rest.length > 0;
  let value = rest[0];
  for await (const chunk of iterateChunks(stream, signal)) {
    value = hasValue ? await reducer(value, chunk, context) : chunk;
    hasValue = true;
  }
  if (hasValue) return value;
  throw nodeError(TypeError, "ERR_MISSING_ARGS", "Reduce of an empty stream requires an initial value");
}
