// `TransformStream` and its controller (WHATWG Streams). The functions operate on an internal state that connects a
// writable side (`writable.js`) to a readable side (`streams.js`).

import { isObject, tag } from "dgate:idl";
import { Deferred, callAsPromise, callThen, getCallback, parseStrategy } from "dgate:queue";
import * as readable from "dgate:streams";
import * as writable from "dgate:writable";

const INTERNAL = {};
let makeController;

function releaseBackpressure(stream) {
  stream.backpressure = false;
  const { resume } = stream;
  stream.resume = null;
  resume?.();
}

function errorWritable(stream, error) {
  stream.transformer = null;
  writable.errorIfNeeded(stream.writable, error);
  releaseBackpressure(stream);
}

function fail(stream, error) {
  readable.fail(stream.readable, error);
  errorWritable(stream, error);
}

function enqueue(stream, chunk) {
  if (!readable.canEnqueue(stream.readable)) throw new TypeError("the readable side is closed or closing");
  try {
    readable.enqueue(stream.readable, chunk);
  } catch (error) {
    errorWritable(stream, error);
    throw stream.readable.error;
  }
  if (!readable.shouldPull(stream.readable)) stream.backpressure = true;
}

// Creates the sink's `write`, which transforms a chunk as soon as the readable side has no backpressure.
function createWrite(stream) {
  let waitingChunk;
  const transform = (chunk) => stream.transformer.transform(chunk);
  const failed = (error) => {
    fail(stream, error);
    stream.writable.writeFailed(error);
  };
  const resumed = () => {
    const chunk = waitingChunk, { state, error, written, writeFailed } = stream.writable;
    waitingChunk = undefined;
    if (state === "erroring") writeFailed(error);
    else callThen(transform, chunk, written, failed);
  };
  return (chunk, done) => {
    if (!stream.backpressure) return callThen(transform, chunk, done, failed);
    // The reader may belong to another request. Unlike a microtask that the reader queues, a promise's reaction runs in
    // the writer's async context.
    const { promise, resolve } = Promise.withResolvers();
    waitingChunk = chunk;
    stream.resume = resolve;
    promise.then(resumed);
  };
}

// Ends the transform. Only the first close, abort or cancel runs; later calls share its promise.
function end(stream, run, settled) {
  if (stream.ended !== null) return stream.ended.promise;
  stream.ended = new Deferred();
  const { promise } = stream.ended, { transformer } = stream;
  stream.transformer = null;
  (transformer === null ? Promise.resolve() : run(transformer)).then(
    () => settled(undefined),
    (error) => settled({ error }),
  );
  return promise;
}

function abort(stream, reason) {
  return end(stream, (transformer) => transformer.cancel(reason), (failed) => {
    if (failed !== undefined) {
      readable.fail(stream.readable, failed.error);
      stream.ended.reject(failed.error);
    } else if (stream.readable.state === "errored") stream.ended.reject(stream.readable.error);
    else {
      readable.fail(stream.readable, reason);
      stream.ended.resolve();
    }
  });
}

function close(stream) {
  return end(stream, (transformer) => transformer.flush(), (failed) => {
    if (failed !== undefined) {
      readable.fail(stream.readable, failed.error);
      stream.ended.reject(failed.error);
    } else if (stream.readable.state === "errored") stream.ended.reject(stream.readable.error);
    else {
      if (readable.canEnqueue(stream.readable)) readable.finish(stream.readable);
      stream.ended.resolve();
    }
  });
}

function cancel(stream, reason) {
  return end(stream, (transformer) => transformer.cancel(reason), (failed) => {
    if (failed !== undefined) {
      errorWritable(stream, failed.error);
      stream.ended.reject(failed.error);
    } else if (stream.writable.state === "errored") stream.ended.reject(stream.writable.error);
    else {
      errorWritable(stream, reason);
      stream.ended.resolve();
    }
  });
}

export class TransformStreamDefaultController {
  #stream;
  constructor(token, stream) {
    if (token !== INTERNAL) throw new TypeError("Illegal constructor");
    this.#stream = stream;
  }
  static {
    makeController = (stream) => new TransformStreamDefaultController(INTERNAL, stream);
  }
  get desiredSize() {
    return readable.desiredSize(this.#stream.readable);
  }
  enqueue(chunk = undefined) {
    enqueue(this.#stream, chunk);
  }
  error(reason = undefined) {
    fail(this.#stream, reason);
  }
  terminate() {
    const stream = this.#stream;
    if (readable.canEnqueue(stream.readable)) readable.finish(stream.readable);
    errorWritable(stream, new TypeError("the transform was terminated"));
  }
}

export class TransformStream {
  #stream;
  /** @param {unknown} [transformer] @param {unknown} [writableStrategy] @param {unknown} [readableStrategy] */
  constructor(transformer = undefined, writableStrategy = undefined, readableStrategy = undefined) {
    if (transformer === undefined || transformer === null) transformer = {};
    else if (!isObject(transformer)) throw new TypeError("the transformer is not an object");
    const [onStart, onTransform, onFlush, onCancel] = ["start", "transform", "flush", "cancel"].map((name) => getCallback(transformer, name, "the transformer"));
    for (const type of ["readableType", "writableType"]) {
      if (transformer[type] !== undefined) throw new RangeError(`${type} is reserved`);
    }
    const read = parseStrategy(readableStrategy, 0), write = parseStrategy(writableStrategy, 1), started = Promise.withResolvers();
    const call = (callback, ...args) => (callback === undefined ? Promise.resolve() : callAsPromise(callback, transformer, args));
    const stream = (this.#stream = { readable: null, writable: null, backpressure: true, resume: null, ended: null, transformer: null });
    const controller = makeController(stream);
    stream.writable = writable.newWritable({
      write: createWrite(stream), close: () => close(stream), abort: (reason) => abort(stream, reason),
    }, write.size, write.mark);
    stream.readable = readable.newReadable({
      wake: () => releaseBackpressure(stream),
      cancel: (reason) => cancel(stream, reason),
    }, read.size, read.mark);
    stream.transformer = {
      transform: (chunk) => (onTransform === undefined ? enqueue(stream, chunk) : Reflect.apply(onTransform, transformer, [chunk, controller])),
      flush: () => call(onFlush, controller), cancel: (reason) => call(onCancel, reason),
    };
    writable.begin(stream.writable, started.promise);
    readable.begin(stream.readable, started.promise);
    started.resolve(onStart && Reflect.apply(onStart, transformer, [controller]));
  }
  get readable() {
    return this.#stream.readable.self;
  }
  get writable() {
    return this.#stream.writable.self;
  }
}

tag(TransformStream);
tag(TransformStreamDefaultController);
