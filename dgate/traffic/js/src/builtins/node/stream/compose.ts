// `Duplex.from` and `compose`, which build a single duplex stream from streams, iterables, functions or promises.
import { Buffer } from "dgate:node/buffer";
import { invalidType, invalidValue, nodeError } from "dgate:node/errors";
import { readableFromWeb, writableFromWeb } from "dgate:node/stream/adapters";
import { destroyAny } from "dgate:node/stream/base";
import { Duplex, PassThrough } from "dgate:node/stream/duplex";
import { finished, whenFinished } from "dgate:node/stream/finished";
import { invalidResult, runPipeline } from "dgate:node/stream/pipeline";
import { Readable } from "dgate:node/stream/readable";
import {
  type Any,
  abortError,
  type Callback,
  isIterable,
  isNodeReadable,
  isNodeStream,
  isNodeWritable,
  isWebReadable,
  isWebWritable,
  nextTick,
  noop,
} from "dgate:node/stream/state";

/**
 * Creates a duplex stream that writes to `input` and reads from `output`. It does not finish until `completion` has
 * completed.
 */
function joinAsDuplex(input: Any, output: Any, completion?: Promise<unknown>): Any {
  const parts = [input, output].filter(Boolean);
  const inputFinished = input && Promise.all([whenFinished(input, { readable: false }), completion]);
  const duplex = new Duplex({
    readable: Boolean(output),
    writable: Boolean(input),
    readableObjectMode: output?.readableObjectMode,
    writableObjectMode: input?.writableObjectMode,
    read: () => output.resume(),
    write(chunk: unknown, encoding: string, done: Callback) {
      if (input.write(chunk, encoding)) done();
      else input.once("drain", done);
    },
    final(done: Callback) {
      input.end();
      inputFinished.then(() => nextTick(done), noop);
    },
    destroy(error: unknown, done: Callback) {
      const isComplete = duplex.readableEnded && duplex.writableFinished;
      const reason = error ?? (isComplete ? null : abortError());
      for (const part of parts) destroyAny(part, reason);
      done(reason);
    },
  });
  inputFinished?.catch((error: unknown) => duplex.destroy(error));
  if (!output) return duplex;
  output.pause();
  output.on("data", (chunk: unknown) => duplex.push(chunk) || output.pause());
  finished(output, { writable: false }, (error: unknown) => (error ? duplex.destroy(error) : duplex.push(null)));
  return duplex;
}

/** Creates a stream from a generator function, or from an async function that only consumes input. */
function fromFunction(body: Any): Any {
  const input = new PassThrough({ objectMode: true, highWaterMark: 1 });
  const controller = new AbortController();
  input.on("error", () => controller.abort());
  // Input that the function does not read is discarded, so that the writer can finish.
  const chunks = input.iterator({ destroyOnReturn: false });
  const result = body(chunks, { signal: controller.signal });
  if (isIterable(result)) {
    const output = Readable.from(result).once("end", () => input.resume());
    return joinAsDuplex(input, output);
  }
  if (typeof result?.then !== "function")
    throw invalidResult("Iterable, AsyncIterable or AsyncFunction", "body", result);
  const completion = result.then((value: unknown) => {
    if (value !== undefined && value !== null) throw invalidResult("nully", "body", value);
    input.resume();
  });
  return joinAsDuplex(input, undefined, completion);
}

async function* promiseToIterable(promise: Promise<unknown>): AsyncGenerator<unknown> {
  const value = await promise;
  if (value !== undefined && value !== null) yield value;
}

export function duplexFrom(source: Any): Any {
  if (isNodeStream(source)) {
    const reads = isNodeReadable(source);
    const writes = isNodeWritable(source);
    return reads && writes ? source : joinAsDuplex(writes ? source : undefined, reads ? source : undefined);
  }
  if (isWebReadable(source)) return duplexFrom(readableFromWeb(source));
  if (isWebWritable(source)) return duplexFrom(writableFromWeb(source));
  if (typeof source === "function") return fromFunction(source);
  if (isIterable(source)) return duplexFrom(Readable.from(source));
  if (typeof source?.then === "function") {
    const duplex = duplexFrom(promiseToIterable(source));
    source.then(noop, (error: unknown) => duplex.destroy(error));
    return duplex;
  }
  if (typeof source?.arrayBuffer === "function") return duplexFrom(source.arrayBuffer().then(Buffer.from));
  const toNodeStream = (stream: Any) => (stream && !isNodeStream(stream) ? duplexFrom(stream) : stream);
  if (typeof source?.readable === "object" || typeof source?.writable === "object")
    return joinAsDuplex(toNodeStream(source.writable), toNodeStream(source.readable));
  throw invalidType("body", "a stream, an iterable, a function, a promise, a Blob or a pair of streams", source);
}

export function compose(...streams: Any[]): Any {
  if (streams.length === 0) throw nodeError(TypeError, "ERR_MISSING_ARGS", 'The "streams" argument must be specified');
  if (streams.length === 1) return duplexFrom(streams[0]);
  const stages = streams.map((stage) => (isNodeStream(stage) ? stage : duplexFrom(stage)));
  for (const [index, stage] of stages.entries()) {
    if (index < stages.length - 1 && !isNodeReadable(stage))
      throw invalidValue(`streams[${index}]`, streams[index], "must be readable");
    if (index > 0 && !isNodeWritable(stage))
      throw invalidValue(`streams[${index}]`, streams[index], "must be writable");
  }
  const piped = new Promise<void>((resolve, reject) => {
    runPipeline(stages, (error) => (error ? reject(error) : resolve()));
  });
  const input = isNodeWritable(stages[0]) ? stages[0] : undefined;
  const output = isNodeReadable(stages.at(-1)) ? stages.at(-1) : undefined;
  const duplex = joinAsDuplex(input, output, output ? undefined : piped);
  piped.then(
    () => input || output || duplex.destroy(),
    (error) => duplex.destroy(error),
  );
  return duplex;
}
