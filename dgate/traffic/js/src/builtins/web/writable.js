// `WritableStream` with its writer and controller (WHATWG Streams). The classes are thin wrappers around functions that
// operate on an internal state. The functions are named after the specification's abstract operations, without the
// `WritableStream` prefix.

import { isObject, tag } from "dgate:idl";
import { abortSignal, newSignal } from "dgate:events";
import { Deferred, Queue, callAsPromise, callThen, markHandled, getCallback, parseStrategy } from "dgate:queue";

const INTERNAL = {}, CLOSE = {};

let makeController, makeWriter, streamOf;

// Creates a stream's internal state. `sink` is {write, close, abort}. `write(chunk, done, failed)` calls one of its
// callbacks in a later microtask, and the other two return promises.
function create(self, sink, size, mark) {
  const stream = {
    self, sink, size, mark, state: "writable", error: undefined, writer: null, requests: [], inFlight: null, closeRequest: null,
    inFlightClose: null, pendingAbort: null, backpressure: false, queue: new Queue(), started: false, signal: null, abortedWith: undefined, controller: null,
    written: () => finishWrite(stream), writeFailed: (error) => failWrite(stream, error),
  };
  stream.controller = makeController(stream);
  stream.backpressure = desired(stream) <= 0;
  return stream;
}

export function begin(stream, started) {
  started.then(
    () => {
      stream.started = true;
      advance(stream);
    },
    (error) => {
      stream.started = true;
      dealWithRejection(stream, error);
    },
  );
}

const desired = (stream) => stream.mark - stream.queue.total;
export const isClosing = (stream) => stream.closeRequest !== null || stream.inFlightClose !== null;

export function abort(stream, reason) {
  if (stream.state === "closed" || stream.state === "errored") return Promise.resolve();
  if (stream.signal !== null) abortSignal(stream.signal, reason);
  else stream.abortedWith = { reason };
  if (stream.state === "closed" || stream.state === "errored") return Promise.resolve();
  if (stream.pendingAbort !== null) return stream.pendingAbort.promise;
  const wasErroring = stream.state === "erroring";
  stream.pendingAbort = { ...Promise.withResolvers(), reason: wasErroring ? undefined : reason, wasErroring };
  const { promise } = stream.pendingAbort;
  if (!wasErroring) startErroring(stream, reason);
  return promise;
}

export function close(stream) {
  if (stream.state === "closed" || stream.state === "errored") return Promise.reject(new TypeError(`the stream is ${stream.state}`));
  stream.closeRequest = Promise.withResolvers();
  if (stream.writer !== null && stream.backpressure && stream.state === "writable") stream.writer.ready.resolve();
  stream.queue.push(CLOSE, 0);
  advance(stream);
  return stream.closeRequest?.promise ?? stream.inFlightClose.promise;
}

function startErroring(stream, reason) {
  stream.state = "erroring";
  stream.error = reason;
  if (stream.writer !== null) stream.writer.ready = stream.writer.ready.rejected(reason);
  if (stream.inFlight === null && stream.inFlightClose === null && stream.started) finishErroring(stream);
}

function finishErroring(stream) {
  stream.state = "errored";
  stream.queue.clear();
  for (const request of stream.requests) request.reject(stream.error);
  stream.requests = [];
  const pending = stream.pendingAbort;
  if (pending === null) return rejectCloseAndClosed(stream);
  stream.pendingAbort = null;
  if (pending.wasErroring) {
    pending.reject(stream.error);
    return rejectCloseAndClosed(stream);
  }
  const { sink } = stream;
  stream.sink = null;
  sink.abort(pending.reason).then(
    () => {
      pending.resolve();
      rejectCloseAndClosed(stream);
    },
    (error) => {
      pending.reject(error);
      rejectCloseAndClosed(stream);
    },
  );
}

function rejectCloseAndClosed(stream) {
  if (stream.closeRequest !== null) {
    stream.closeRequest.reject(stream.error);
    stream.closeRequest = null;
  }
  if (stream.writer !== null) {
    markHandled(stream.writer.closed.promise);
    stream.writer.closed.reject(stream.error);
  }
}

function dealWithRejection(stream, error) {
  if (stream.state === "writable") startErroring(stream, error);
  else if (stream.state === "erroring") finishErroring(stream);
}

export function errorIfNeeded(stream, error) {
  if (stream.state === "writable") startErroring(stream, error);
}

function updateBackpressure(stream, backpressure) {
  if (stream.writer?.onWritten === null && backpressure !== stream.backpressure) {
    if (backpressure) stream.writer.ready = new Deferred();
    else stream.writer.ready.resolve();
  }
  stream.backpressure = backpressure;
}

function advance(stream) {
  if (!stream.started || stream.inFlight !== null || stream.state === "closed" || stream.state === "errored") return;
  if (stream.state === "erroring") {
    if (stream.inFlightClose === null) finishErroring(stream);
    return;
  }
  if (stream.queue.items.length === 0 || stream.inFlightClose !== null) return;
  const chunk = stream.queue.items[0];
  if (chunk === CLOSE) processClose(stream);
  else processWrite(stream, chunk);
}

function processClose(stream) {
  stream.inFlightClose = stream.closeRequest;
  stream.closeRequest = null;
  stream.queue.shift();
  const { sink } = stream;
  stream.sink = null;
  sink.close().then(
    () => {
      stream.inFlightClose.resolve();
      stream.inFlightClose = null;
      if (stream.state === "erroring") {
        stream.error = undefined;
        stream.pendingAbort?.resolve();
        stream.pendingAbort = null;
      }
      stream.state = "closed";
      stream.writer?.closed.resolve();
    },
    (error) => {
      stream.inFlightClose.reject(error);
      stream.inFlightClose = null;
      stream.pendingAbort?.reject(error);
      stream.pendingAbort = null;
      dealWithRejection(stream, error);
    },
  );
}

function processWrite(stream, chunk) {
  stream.inFlight = stream.requests.shift();
  stream.sink.write(chunk, stream.written, stream.writeFailed);
}

function finishWrite(stream) {
  stream.inFlight.resolve();
  stream.inFlight = null;
  stream.queue.shift();
  if (!isClosing(stream) && stream.state === "writable") updateBackpressure(stream, desired(stream) <= 0);
  advance(stream);
  stream.writer?.onWritten?.();
}

function failWrite(stream, error) {
  stream.inFlight.reject(error);
  stream.inFlight = null;
  dealWithRejection(stream, error);
}

// `request` is {resolve, reject}. Exactly one of them is called, once.
export function write(writer, chunk, request) {
  const { stream } = writer;
  let size = 1;
  if (stream.size !== undefined && stream.state === "writable") {
    try {
      const { size: sizeOf } = stream;
      size = sizeOf(chunk);
    } catch (error) {
      errorIfNeeded(stream, error);
    }
  }
  if (writer.stream !== stream) return request.reject(new TypeError("the writer was released"));
  if (stream.state === "errored") return request.reject(stream.error);
  if (isClosing(stream) || stream.state === "closed") return request.reject(new TypeError("the stream is closing or closed"));
  if (stream.state === "erroring") return request.reject(stream.error);
  stream.requests.push(request);
  try {
    stream.queue.push(chunk, size);
  } catch (error) {
    return errorIfNeeded(stream, error);
  }
  if (!isClosing(stream) && stream.state === "writable") updateBackpressure(stream, desired(stream) <= 0);
  advance(stream);
}

// Locks the stream and returns a writer's internal state. Pipes use it without a writer object, and set
// `onWritten`, which is called after each write instead of maintaining `ready`.
export function acquire(stream) {
  if (stream.writer !== null) throw new TypeError("the stream is locked to a writer");
  const writer = { stream, ready: new Deferred(), closed: new Deferred(), onWritten: null };
  markHandled(writer.ready.promise);
  markHandled(writer.closed.promise);
  stream.writer = writer;
  if (stream.state === "writable" && (isClosing(stream) || !stream.backpressure)) writer.ready.resolve();
  else if (stream.state === "erroring") writer.ready.reject(stream.error);
  else if (stream.state === "closed") {
    writer.ready.resolve();
    writer.closed.resolve();
  } else if (stream.state === "errored") {
    writer.ready.reject(stream.error);
    writer.closed.reject(stream.error);
  }
  return writer;
}

export function release(writer) {
  const { stream } = writer, error = new TypeError("the writer was released");
  writer.ready = writer.ready.rejected(error);
  writer.closed = writer.closed.rejected(error);
  stream.writer = null;
  writer.stream = null;
}

export function closeOrPropagate(writer) {
  const { stream } = writer;
  if (isClosing(stream) || stream.state === "closed") return Promise.resolve();
  if (stream.state === "errored") return Promise.reject(stream.error);
  return close(stream);
}

export function desiredSize(stream) {
  if (stream.state === "errored" || stream.state === "erroring") return null;
  return stream.state === "closed" ? 0 : desired(stream);
}

export class WritableStreamDefaultController {
  #stream;
  constructor(token, stream) {
    if (token !== INTERNAL) throw new TypeError("Illegal constructor");
    this.#stream = stream;
  }
  static {
    makeController = (stream) => new WritableStreamDefaultController(INTERNAL, stream);
  }
  get signal() {
    const stream = this.#stream;
    if (stream.signal === null) {
      stream.signal = newSignal();
      if (stream.abortedWith !== undefined) abortSignal(stream.signal, stream.abortedWith.reason);
    }
    return stream.signal;
  }
  error(reason = undefined) {
    errorIfNeeded(this.#stream, reason);
  }
}

export class WritableStream {
  #stream;
  /** @param {unknown} [sink] @param {unknown} [strategy] */
  constructor(sink = undefined, strategy = undefined) {
    if (sink === INTERNAL) {
      this.#stream = create(this, strategy.sink, strategy.size, strategy.mark);
      return;
    }
    if (sink === undefined) sink = {};
    else if (!isObject(sink)) throw new TypeError("the sink is not an object");
    const { mark, size } = parseStrategy(strategy, 1);
    const [onStart, onWrite, onClose, onAborted] = ["start", "write", "close", "abort"].map((name) => getCallback(sink, name, "the sink"));
    if (sink.type !== undefined) throw new RangeError("type of a sink is reserved");
    const call = (callback, ...args) => (callback === undefined ? Promise.resolve() : callAsPromise(callback, sink, args));
    const writeChunk = (chunk) => onWrite && Reflect.apply(onWrite, sink, [chunk, stream.controller]);
    const stream = (this.#stream = create(this, {
      write: (chunk, done, failed) => callThen(writeChunk, chunk, done, failed), close: () => call(onClose), abort: (reason) => call(onAborted, reason),
    }, size, mark));
    begin(stream, Promise.resolve(onStart && Reflect.apply(onStart, sink, [stream.controller])));
  }
  static {
    streamOf = (value) => {
      if (!isObject(value) || !(#stream in value)) throw new TypeError("the argument is not a WritableStream");
      return value.#stream;
    };
  }
  get locked() {
    return this.#stream.writer !== null;
  }
  abort(reason = undefined) {
    if (!isObject(this) || !(#stream in this)) return Promise.reject(new TypeError("abort needs a WritableStream"));
    if (this.locked) return Promise.reject(new TypeError("the stream is locked to a writer"));
    return abort(this.#stream, reason);
  }
  close() {
    if (!isObject(this) || !(#stream in this)) return Promise.reject(new TypeError("close needs a WritableStream"));
    if (this.locked || isClosing(this.#stream)) return Promise.reject(new TypeError(this.locked ? "the stream is locked to a writer" : "the stream is closing"));
    return close(this.#stream);
  }
  getWriter() {
    return makeWriter(this.#stream);
  }
}

export class WritableStreamDefaultWriter {
  #writer;
  constructor(instance) {
    this.#writer = acquire(streamOf(instance));
  }
  static {
    makeWriter = (stream) => new WritableStreamDefaultWriter(stream.self);
  }
  get closed() {
    return this.#writer.closed.promise;
  }
  get ready() {
    return this.#writer.ready.promise;
  }
  get desiredSize() {
    if (this.#writer.stream === null) throw new TypeError("the writer was released");
    return desiredSize(this.#writer.stream);
  }
  #with(run) {
    return this.#writer.stream === null ? Promise.reject(new TypeError("the writer was released")) : run(this.#writer.stream);
  }
  abort(reason = undefined) {
    return this.#with((stream) => abort(stream, reason));
  }
  close() {
    return this.#with((stream) => (isClosing(stream) ? Promise.reject(new TypeError("the stream is closing")) : close(stream)));
  }
  write(chunk = undefined) {
    return this.#with(() => {
      const request = Promise.withResolvers();
      write(this.#writer, chunk, request);
      return request.promise;
    });
  }
  releaseLock() {
    if (this.#writer.stream !== null) release(this.#writer);
  }
}

export const writableOf = (instance) => streamOf(instance);
export const newWritable = (sink, size, mark) => streamOf(new WritableStream(INTERNAL, { sink, size, mark }));

for (const type of [WritableStream, WritableStreamDefaultWriter, WritableStreamDefaultController]) tag(type);
