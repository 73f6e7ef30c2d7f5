// `stream.pipeline`, which connects Node streams, web streams, iterables and generator functions, and destroys every
// stage if one fails.
import { invalidType, nodeError, validateFunction } from "dgate:node/errors";
import { destroyAny, validateAbortSignal } from "dgate:node/stream/base";
import { PassThrough } from "dgate:node/stream/duplex";
import { finished } from "dgate:node/stream/finished";
import { adapters, Readable } from "dgate:node/stream/readable";
import {
  type Any,
  abortError,
  type Callback,
  isDestroyed,
  isIterable,
  isNodeReadable,
  isNodeStream,
  isReadable,
  isWebPair,
  isWebReadable,
  isWebWritable,
  nextTick,
  type Options,
  prematureClose,
} from "dgate:node/stream/state";

export function invalidResult(expected: string, name: string, value: Any): Error {
  const got = value?.constructor?.name ? `instance of ${value.constructor.name}` : `type ${typeof value}`;
  const message = `Expected ${expected} to be returned from the "${name}" function but got ${got}.`;
  return nodeError(TypeError, "ERR_INVALID_RETURN_VALUE", message);
}

/** Converts a web stream to a Node stream. Other values are returned unchanged. */
function convertWebStream(stage: Any): Any {
  if (isWebPair(stage)) return adapters().duplexFromWeb(stage, { objectMode: true, allowHalfOpen: true });
  if (isWebWritable(stage)) return adapters().writableFromWeb(stage, { objectMode: true });
  return isWebReadable(stage) ? adapters().readableFromWeb(stage, { objectMode: true }) : stage;
}

/** A running pipeline, which completes when all of its stages have completed. */
class Pipeline {
  #controller = new AbortController();
  /** The streams that have not finished. */
  #running = new Set<Any>();
  /** The number of awaited stages. Starts at 1, so that the pipeline cannot complete while it is being connected. */
  #pending = 1;
  #error: Any;
  #value: unknown;
  #cleanUps: (() => void)[] = [];
  #callback: Callback;

  constructor(callback: Callback, signal?: AbortSignal) {
    this.#callback = callback;
    if (!signal) return;
    const abort = () => this.#fail(abortError(signal));
    if (signal.aborted) nextTick(abort);
    signal.addEventListener("abort", abort);
    this.#cleanUps.push(() => signal.removeEventListener("abort", abort));
  }

  #fail(error: Any): void {
    // Prefer the root cause: a failing stream closes its neighbours, which may report a premature close first.
    if (!this.#error || this.#error.code === "ERR_STREAM_PREMATURE_CLOSE") this.#error = error;
    for (const stream of this.#running) {
      this.#running.delete(stream);
      destroyAny(stream, this.#error);
    }
    this.#controller.abort();
  }

  #stageEnded(error?: unknown): void {
    if (error) this.#fail(error);
    if (--this.#pending > 0) return;
    for (const cleanUp of this.#cleanUps) cleanUp();
    nextTick(this.#callback, this.#error, this.#value);
  }

  /** Makes the pipeline wait for one side of a stream, or for both. */
  #watch(stream: Any, sides: { readable: boolean; writable: boolean }, isAwaited: boolean): void {
    this.#running.add(stream);
    if (isAwaited) this.#pending++;
    const onError = (error: Any) => {
      if (error?.name !== "AbortError" || isAwaited) this.#fail(error);
    };
    stream.on("error", onError);
    const unwatch = finished(stream, sides, (error: unknown) => {
      if (!error) this.#running.delete(stream);
      if (isAwaited) this.#stageEnded(error);
    });
    // If the last stream is readable, the caller continues to read from it and takes over its error handling.
    if (sides.readable || !isReadable(stream)) return;
    this.#cleanUps.push(() => {
      if (this.#error) return;
      unwatch();
      stream.removeListener("error", onError);
    });
  }

  #pipe(source: Any, target: Any, endsTarget: boolean): void {
    source.pipe(target, { end: endsTarget });
    if (!endsTarget) return;
    // `pipe` merely disconnects from a closed target, which would leave the source unfinished forever.
    target.on("close", () => {
      const state = source._readableState;
      if (state && !state.ended && !isDestroyed(source)) this.#fail(prematureClose());
    });
  }

  /** Calls a function with the output of the stage before it. */
  #call(stage: Any, input: Any, index: number): Any {
    const options = { signal: this.#controller.signal };
    if (index === 0) return stage(options);
    return stage(isIterable(input) ? input : Readable.wrap(input), options);
  }

  /** Wraps the result of a final function stage in a stream. */
  #finishWith(result: Any): Any {
    const output = new PassThrough({ objectMode: true });
    this.#watch(output, { readable: false, writable: true }, true);
    if (typeof result?.then === "function") {
      const resolve = (value: unknown) => {
        this.#value = value;
        output.end(value);
      };
      result.then(resolve, (error: unknown) => output.destroy(error));
    } else if (typeof result?.[Symbol.asyncIterator] === "function") this.#pipe(this.#streamOf(result), output, true);
    else throw invalidResult("AsyncIterable or Promise", "destination", result);
    return output;
  }

  #streamOf(output: Any): Any {
    if (isNodeReadable(output)) return output;
    if (!isIterable(output))
      throw invalidType("val", "an instance of Readable, Iterable, AsyncIterable, or ReadableStream", output);
    const stream = Readable.from(output);
    // A generator cannot be stopped during an `await`, so the pipeline does not wait for it.
    this.#watch(stream, { readable: true, writable: false }, false);
    return stream;
  }

  /** Connects the stages, and returns the last one. */
  connect(stages: Any[], endsLast: boolean): Any {
    let output: Any;
    for (const [index, rawStage] of stages.entries()) {
      const isLast = index === stages.length - 1;
      const stage = convertWebStream(rawStage);
      if (typeof stage === "function") {
        output = convertWebStream(this.#call(stage, output, index));
        if (isLast) output = this.#finishWith(output);
        else if (!isIterable(output))
          throw invalidResult("Iterable or AsyncIterable", index === 0 ? "source" : `transform[${index - 1}]`, output);
        continue;
      }
      if (index > 0 && !isNodeStream(stage)) throw invalidType("streams", "a stream or a function", stage);
      const endsStage = !isLast || endsLast;
      const source = index > 0 ? this.#streamOf(output) : undefined;
      if (!endsStage) this.#leaveOpen(source, stage);
      else if (isNodeStream(stage)) {
        // Do not wait for the input of a function stage, because the function may not read all of it.
        const isAwaited = typeof stages[index + 1] !== "function";
        this.#watch(stage, { readable: !isLast, writable: index > 0 }, isAwaited);
      }
      if (source) this.#pipe(source, stage, endsStage);
      output = stage;
    }
    this.#stageEnded();
    return output;
  }

  /** Handles `end: false`: the pipeline completes when the last stream's source ends. */
  #leaveOpen(source: Any, target: Any): void {
    this.#pending++;
    finished(source, { writable: false }, (error: unknown) => this.#stageEnded(error));
    this.#cleanUps.push(finished(target, { readable: false }, (error: unknown) => error && this.#fail(error)));
  }
}

export function runPipeline(args: Any[], callback: Callback, options: Options = {}): Any {
  const stages = args.length === 1 && Array.isArray(args[0]) ? args[0] : args;
  if (stages.length < 2) throw nodeError(TypeError, "ERR_MISSING_ARGS", 'The "streams" argument must be specified');
  if (options.signal !== undefined) validateAbortSignal(options.signal, "options.signal");
  const last = new Pipeline(callback, options.signal).connect(stages, options.end !== false);
  return typeof stages.at(-1) === "function" ? last : stages.at(-1);
}

export function pipeline(...stages: Any[]): Any {
  const callback = stages.pop();
  validateFunction(callback, "streams[stream.length - 1]");
  return runPipeline(stages, callback);
}

/** The promise version of `pipeline`, for `node:stream/promises`. */
export function whenPiped(...stages: Any[]): Promise<unknown> {
  const last = stages.at(-1);
  const isStream = isNodeStream(last) || isIterable(last) || isWebWritable(last) || isWebPair(last);
  const options = typeof last === "object" && last !== null && !isStream ? stages.pop() : {};
  return new Promise((resolve, reject) => {
    runPipeline(stages, (error, value) => (error ? reject(error) : resolve(value)), options);
  });
}
