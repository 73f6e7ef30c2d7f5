// `TransformStream` and its controller (WHATWG Streams). The functions operate on an internal state that connects a
// writable side (`writable.js`) to a readable side (`streams.js`).

import { isObject, tag } from "dgate:idl";
import { Deferred, callAsPromise, getCallback, parseStrategy } from "dgate:queue";
import * as readable from "dgate:streams";
import * as writable from "dgate:writable";

const INTERNAL = {};
let makeController;

function setBackpressure(stream, backpressure) {
  stream.change?.resolve();
  stream.change = new Deferred();
  stream.backpressure = backpressure;
}

function errorWritable(stream, error) {
  stream.transformer = null;
  writable.errorIfNeeded(stream.writable, error);
  if (stream.backpressure) setBackpressure(stream, false);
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
  if (!readable.shouldPull(stream.readable) && !stream.backpressure) setBackpressure(stream, true);
}

async function transform(stream, chunk) {
  if (stream.backpressure) {
    await stream.change.promise;
    if (stream.writable.state === "erroring") throw stream.writable.error;
  }
  try {
    await stream.transformer.transform(chunk);
  } catch (error) {
    fail(stream, error);
    throw error;
  }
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
    const stream = (this.#stream = { readable: null, writable: null, change: null, backpressure: undefined, ended: null, transformer: null });
    const controller = makeController(stream);
    stream.writable = writable.newWritable({
      write: (chunk) => transform(stream, chunk), close: () => close(stream), abort: (reason) => abort(stream, reason),
    }, write.size, write.mark);
    stream.readable = readable.newReadable({
      pull() {
        setBackpressure(stream, false);
        return stream.change.promise;
      },
      cancel: (reason) => cancel(stream, reason),
    }, read.size, read.mark);
    setBackpressure(stream, true);
    stream.transformer = {
      transform: (chunk) => (onTransform === undefined ? callAsPromise(enqueue, undefined, [stream, chunk]) : callAsPromise(onTransform, transformer, [chunk, controller])),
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
