// `ReadableStream` with its default reader and controllers (WHATWG Streams). Rarely used features are loaded on demand:
// piping and `tee` from `pipe.js`, and BYOB reads from `bytes.ts`.
//
// The classes are thin wrappers. Most functions operate on the internal state that `create` returns.
import { define, dictionary, enforceRange, isObject, load, requireArguments, tag } from "dgate:idl";
import { Deferred, Queue, callAsPromise, callThen, markHandled, getCallback, parseStrategy } from "dgate:queue";

const INTERNAL = {}, NATIVE = {};
const noop = () => {};

const pipes = () => load("dgate:pipe"), buffers = () => load("dgate:web/bytes");

let makeController, makeReader;
export let stateOf, nativeBodyOf, isDisturbed, isUnusable, readOrOffer;

// Calls the named function in `bytes.ts` if BYOB reads are pending.
const withPulls = (stream, name) => (stream.pulls?.length > 0 ? buffers()[name](stream, stream.pulls) : null);

// The state of a stream. `source` is {pull, cancel}: `cancel` returns a promise, and `pull` may. A source that can be
// notified at any time has `wake` instead of `pull`, which saves a microtask. `bytes` marks a byte stream.
// `origin` is the native body that the stream reads, directly or through `tee` and `pipeThrough`.
function create(self, source, size, mark, bytes = false) {
  return {
    self, source, size, mark, bytes, state: "readable", error: undefined, reader: null, disturbed: false, queue: new Queue(),
    started: false, closing: false, pulling: false, pullAgain: false, controller: null, origin: null, pulled: null, pullFailed: null,
  };
}

export function begin(stream, started) {
  started.then(
    () => {
      stream.started = true;
      pullIfNeeded(stream);
    },
    (error) => fail(stream, error),
  );
}

export const canEnqueue = (stream) => stream.state === "readable" && !stream.closing;
export const desiredSize = (stream) => (stream.state === "errored" ? null : stream.state === "closed" ? 0 : stream.mark - stream.queue.total);

export const shouldPull = (stream) =>
  stream.state === "readable" && !stream.closing && stream.started && (stream.reader?.requests.length > 0 || stream.mark > stream.queue.total);

export function pullIfNeeded(stream) {
  if (!shouldPull(stream)) return;
  const { source } = stream;
  if (source.wake !== undefined) source.wake();
  else if (stream.pulling) stream.pullAgain = true;
  else {
    stream.pulling = true;
    if (stream.pulled === null) createPullCallbacks(stream);
    callThen(source.pull, stream.controller, stream.pulled, stream.pullFailed);
  }
}

function createPullCallbacks(stream) {
  stream.pulled = () => {
    stream.pulling = false;
    if (!stream.pullAgain) return;
    stream.pullAgain = false;
    pullIfNeeded(stream);
  };
  stream.pullFailed = (error) => fail(stream, error);
}

export function enqueue(stream, chunk) {
  if (!canEnqueue(stream)) throw new TypeError("the stream is closed or closing");
  if (stream.bytes) {
    if (!ArrayBuffer.isView(chunk)) throw new TypeError("a chunk of a byte stream is not a view of an ArrayBuffer");
    if (chunk.byteLength === 0) throw new TypeError("a chunk of a byte stream is empty");
    const { byteOffset, byteLength } = chunk;
    chunk = new Uint8Array(chunk.buffer.transferToFixedLength(), byteOffset, byteLength);
  }
  push(stream, chunk);
}

export function push(stream, chunk) {
  if (stream.pulls?.length > 0) return buffers().push(stream, stream.pulls, chunk);
  const request = stream.reader?.requests.shift();
  if (request !== undefined) request.chunk(chunk);
  else {
    try {
      const { size } = stream;
      stream.queue.push(chunk, stream.bytes ? chunk.byteLength : size === undefined ? 1 : size(chunk));
    } catch (error) {
      fail(stream, error);
      throw error;
    }
  }
  pullIfNeeded(stream);
}

export function finish(stream) {
  if (!canEnqueue(stream)) throw new TypeError("the stream is closed or closing");
  stream.closing = true;
  if (stream.queue.items.length > 0) return;
  withPulls(stream, "beforeClose");
  close(stream);
}

// Called after reading from the queue, to complete a pending close or pull more data.
export function drained(stream) {
  if (stream.closing && stream.queue.items.length === 0) close(stream);
  else pullIfNeeded(stream);
}

function close(stream) {
  stream.state = "closed";
  stream.source = null;
  const { reader } = stream;
  if (reader === null) return;
  reader.closed.resolve();
  // BYOB reads stay pending until the source returns their buffers.
  if (reader.byob && stream.pulls?.length > 0) return;
  const { requests } = reader;
  reader.requests = [];
  for (const request of requests) request.close();
}

export function fail(stream, error) {
  if (stream.state !== "readable") return;
  stream.state = "errored";
  stream.error = error;
  stream.queue.clear();
  withPulls(stream, "clear");
  stream.source = null;
  const { reader } = stream;
  if (reader === null) return;
  reader.closed.reject(error);
  const { requests } = reader;
  reader.requests = [];
  for (const request of requests) request.error(error);
}

export function cancel(stream, reason) {
  stream.disturbed = true;
  if (stream.state === "closed") return Promise.resolve();
  if (stream.state === "errored") return Promise.reject(stream.error);
  const { source } = stream;
  stream.queue.clear();
  withPulls(stream, "clear");
  close(stream);
  return source.cancel(reason).then(noop);
}

// Locks the stream and returns a reader's internal state. Pipes, tees and the gateway use it without a reader object.
export function acquire(stream) {
  if (stream.reader !== null) throw new TypeError("the stream is locked to a reader");
  stream.origin?.share?.();
  const reader = { stream, requests: [], closed: new Deferred() };
  markHandled(reader.closed.promise);
  stream.reader = reader;
  if (stream.state === "closed") reader.closed.resolve();
  else if (stream.state === "errored") reader.closed.reject(stream.error);
  return reader;
}

export function release(reader) {
  const error = new TypeError("the reader was released"), { requests } = reader;
  reader.closed = reader.closed.rejected(error);
  reader.requests = [];
  withPulls(reader.stream, "release");
  reader.stream.reader = null;
  reader.stream = null;
  for (const request of requests) request.error(error);
}

// `request` is {chunk, close, error}. Exactly one of them is called, once.
export function read(reader, request) {
  const { stream } = reader, { queue } = stream;
  stream.disturbed = true;
  if (stream.state === "closed") request.close();
  else if (stream.state === "errored") request.error(stream.error);
  else if (queue.items.length > 0) {
    const chunk = queue.shift();
    drained(stream);
    request.chunk(chunk);
  } else {
    if (stream.allocate !== undefined) buffers().allocate(stream, stream.allocate);
    reader.requests.push(request);
    pullIfNeeded(stream);
  }
}

export class ReadableStreamDefaultController {
  #stream;
  constructor(token, stream) {
    if (token !== INTERNAL) throw new TypeError("Illegal constructor");
    this.#stream = stream;
  }
  static {
    makeController = (stream) => (stream.bytes ? new ReadableByteStreamController(INTERNAL, stream) : new ReadableStreamDefaultController(INTERNAL, stream));
  }
  get desiredSize() {
    return desiredSize(this.#stream);
  }
  enqueue(chunk = undefined) {
    enqueue(this.#stream, chunk);
  }
  close() {
    finish(this.#stream);
  }
  error(reason = undefined) {
    fail(this.#stream, reason);
  }
}

export class ReadableByteStreamController {
  #stream;
  constructor(token, stream) {
    if (token !== INTERNAL) throw new TypeError("Illegal constructor");
    this.#stream = stream;
  }
  get byobRequest() {
    this.#stream.responds = true;
    return withPulls(this.#stream, "offer");
  }
  get desiredSize() {
    return desiredSize(this.#stream);
  }
  enqueue(chunk) {
    requireArguments(arguments, 1, "enqueue");
    enqueue(this.#stream, chunk);
  }
  close() {
    finish(this.#stream);
  }
  error(reason = undefined) {
    fail(this.#stream, reason);
  }
}

export class ReadableStream {
  // For a native body, the state is created on first use, because most bodies are only forwarded.
  #stream;
  #body;
  /** @param {unknown} [source] @param {unknown} [strategy] */
  constructor(source = undefined, strategy = undefined) {
    if (source === NATIVE) {
      this.#body = strategy;
      return;
    }
    if (source === INTERNAL) {
      this.#stream = create(this, strategy.source, strategy.size, strategy.mark, strategy.bytes);
      return;
    }
    if (source === undefined) source = {};
    else if (!isObject(source)) throw new TypeError("the source is not an object");
    const queuing = parseStrategy(strategy), { autoAllocateChunkSize: chunkSize } = source;
    const [onCancel, onPull, onStart] = ["cancel", "pull", "start"].map((name) => getCallback(source, name, "the source"));
    const { type } = source, bytes = type !== undefined;
    if (bytes && `${type}` !== "bytes") throw new TypeError(`invalid source type: ${String(type)}`);
    const { mark = bytes ? 0 : 1, size } = queuing;
    if (bytes && size !== undefined) throw new RangeError("a byte stream cannot have a size function");
    const stream = (this.#stream = create(this, {
      wake: onPull === undefined ? noop : undefined,
      pull: (controller) => Reflect.apply(onPull, source, [controller]),
      cancel: (reason) => (onCancel === undefined ? Promise.resolve() : callAsPromise(onCancel, source, [reason])),
    }, size, mark, bytes));
    if (bytes && chunkSize !== undefined) stream.allocate = enforceRange(chunkSize, "autoAllocateChunkSize");
    if (stream.allocate === 0) throw new TypeError("autoAllocateChunkSize is zero");
    stream.controller = makeController(stream);
    begin(stream, Promise.resolve(onStart?.call(source, stream.controller)));
  }

  static {
    stateOf = (value) => {
      if (!isObject(value) || !(#stream in value)) throw new TypeError("the argument is not a ReadableStream");
      return (value.#stream ??= nativeState(value, value.#body));
    };
    nativeBodyOf = (instance) => instance.#body;
    isDisturbed = (instance) => instance.#stream !== undefined && instance.#stream.disturbed;
    isUnusable = (instance) => {
      // `stateOf` throws for an object that merely inherits from `ReadableStream`, such as a proxy.
      const stream = #stream in instance ? instance.#stream : stateOf(instance);
      return stream !== undefined && (stream.disturbed || stream.reader !== null);
    };
  }

  static from(iterable) {
    requireArguments(arguments, 1, "ReadableStream.from");
    const asyncMethod = iterable?.[Symbol.asyncIterator], iterator = (asyncMethod ?? iterable?.[Symbol.iterator])?.call(iterable);
    if (!isObject(iterator)) throw new TypeError("the argument of ReadableStream.from is not iterable");
    const { next } = iterator, isAsync = asyncMethod !== undefined && asyncMethod !== null;
    const stream = newReadable({
      async pull() {
        const result = await next.call(iterator);
        if (!isObject(result)) throw new TypeError("the iterator result is not an object");
        if (result.done) finish(stream);
        else enqueue(stream, isAsync ? result.value : await result.value);
      },
      async cancel(reason) {
        const end = iterator.return;
        if (end === undefined || end === null) return;
        if (!isObject(await end.call(iterator, reason))) throw new TypeError("return of the iterator returned a value that is not an object");
      },
    }, undefined, 0);
    begin(stream, Promise.resolve());
    return stream.self;
  }

  get locked() {
    return stateOf(this).reader !== null;
  }
  cancel(reason = undefined) {
    if (!isObject(this) || !(#stream in this)) return Promise.reject(new TypeError("cancel needs a ReadableStream"));
    if (this.locked) return Promise.reject(new TypeError("the stream is locked to a reader"));
    return cancel(stateOf(this), reason);
  }
  getReader(options = undefined) {
    const stream = stateOf(this), { mode } = dictionary(options, "the reader options");
    if (mode === undefined) return makeReader(stream);
    if (`${mode}` !== "byob") throw new TypeError(`invalid reader mode: ${String(mode)}`);
    return new (buffers().ReadableStreamBYOBReader)(this);
  }
  tee() {
    return pipes().tee(stateOf(this));
  }
  pipeTo(destination, options = undefined) {
    try {
      return pipes().pipeTo(stateOf(this), destination, options);
    } catch (error) {
      return Promise.reject(error);
    }
  }
  pipeThrough(transform, options = undefined) {
    const stream = stateOf(this);
    requireArguments(arguments, 1, "pipeThrough");
    return pipes().pipeThrough(stream, transform, options);
  }
  values(options = undefined) {
    const stream = stateOf(this), { preventCancel } = dictionary(options, "the iterator options");
    return new StreamIterator(acquire(stream), Boolean(preventCancel));
  }
}
Object.defineProperty(ReadableStream.prototype, Symbol.asyncIterator, { value: ReadableStream.prototype.values, writable: true, configurable: true });

class StreamIterator {
  #reader;
  #preventCancel;
  #last = null;
  #done = false;
  // Whether a call has ever waited for an earlier one. Later calls must then wait too, to keep their order.
  #hasWaited = false;
  constructor(reader, preventCancel) {
    this.#reader = reader;
    this.#preventCancel = preventCancel;
  }
  #then(step) {
    this.#hasWaited = true;
    this.#last = this.#last === null ? step() : this.#last.then(step, step);
    return this.#last;
  }
  #next() {
    if (this.#done) return Promise.resolve({ value: undefined, done: true });
    return new Promise((resolve, reject) => {
      const end = () => {
        this.#done = true;
        release(this.#reader);
      };
      read(this.#reader, {
        chunk: (value) => resolve({ value, done: false }),
        close() {
          end();
          resolve({ value: undefined, done: true });
        },
        error(error) {
          end();
          reject(error);
        },
      });
    });
  }
  next() {
    if (this.#hasWaited || this.#reader.requests.length > 0) return this.#then(() => this.#next());
    this.#last = this.#next();
    return this.#last;
  }
  return(value = undefined) {
    return this.#then(async () => {
      if (!this.#done) {
        this.#done = true;
        const reader = this.#reader, canceled = this.#preventCancel ? undefined : cancel(reader.stream, value);
        release(reader);
        await canceled;
      }
      return { value, done: true };
    });
  }
}
delete StreamIterator.prototype.constructor;
Object.setPrototypeOf(StreamIterator.prototype, Object.getPrototypeOf(Object.getPrototypeOf((async function* () {}).prototype)));
tag(StreamIterator, "ReadableStream AsyncIterator");

// A request for `read` that settles a promise.
class PromisedRead {
  constructor(resolve, reject) {
    this.resolve = resolve;
    this.error = reject;
  }
  chunk(value) {
    this.resolve({ value, done: false });
  }
  close() {
    this.resolve({ value: undefined, done: true });
  }
}

// Like `PromisedRead`, but keeps reading while `sink.offer` takes the chunks of a source without `pull`. That saves a
// promise and two microtasks for each.
class OfferedRead extends PromisedRead {
  constructor(resolve, reject, reader, sink) {
    super(resolve, reject);
    this.reader = reader;
    this.sink = sink;
  }
  chunk(value) {
    const { source, queue, bytes } = this.reader.stream;
    if (source?.wake === noop && !bytes && queue.items.length === 0 && this.sink.offer(value)) this.reader.requests.push(this);
    else super.chunk(value);
  }
}

const released = () => Promise.reject(new TypeError("the reader was released"));

export class ReadableStreamDefaultReader {
  #readerState;
  constructor(instance) {
    this.#readerState = acquire(stateOf(instance));
  }
  static {
    makeReader = (stream) => new ReadableStreamDefaultReader(stream.self);
    readOrOffer = (instance, sink) => {
      const reader = instance.#readerState, { promise, resolve, reject } = Promise.withResolvers();
      read(reader, new OfferedRead(resolve, reject, reader, sink));
      return promise;
    };
  }
  get closed() {
    return this.#readerState.closed.promise;
  }
  cancel(reason = undefined) {
    return this.#readerState.stream === null ? released() : cancel(this.#readerState.stream, reason);
  }
  read() {
    const reader = this.#readerState;
    if (reader.stream === null) return released();
    const { promise, resolve, reject } = Promise.withResolvers();
    read(reader, new PromisedRead(resolve, reject));
    return promise;
  }
  releaseLock() {
    if (this.#readerState.stream !== null) release(this.#readerState);
  }
}

export const newReadable = (source, size, mark, bytes = false) => stateOf(new ReadableStream(INTERNAL, { source, size, mark, bytes }));

define(ReadableStream, ReadableStreamDefaultReader, ReadableStreamDefaultController, ReadableByteStreamController);

export const isStream = (value) => value instanceof ReadableStream;
export const isLocked = (instance) => stateOf(instance).reader !== null;

// A byte stream that pulls only when it is read. `body.pull()` returns a promise of a Uint8Array, or
// of null at the end. `body.cancel()` is optional, and so is `body.share()`, which keeps the body open for the running
// request.
/** @returns {any} The class gets its async iterator at run time. */
export const streamFrom = (body) => new ReadableStream(NATIVE, body);

function nativeState(instance, body) {
  const stream = create(instance, {
    async pull() {
      let chunk = await body.pull();
      while (chunk !== null && chunk.length === 0) chunk = await body.pull();
      if (!canEnqueue(stream)) return;
      if (chunk === null) finish(stream);
      else push(stream, chunk);
    },
    cancel: () => callAsPromise(body.cancel ?? noop, body, []),
  }, undefined, 0, true);
  stream.origin = body;
  begin(stream, Promise.resolve());
  return stream;
}

// Reads all bytes of a stream. Beyond `limit` bytes, cancels the stream and rejects with the result of `tooLarge()`.
export function readAll(instance, limit = Infinity, tooLarge = () => new RangeError(`the body is larger than ${limit} bytes`)) {
  return new Promise((resolve, reject) => {
    const stream = stateOf(instance), reader = acquire(stream), chunks = [];
    let size = 0;
    const abort = (error) => {
      markHandled(cancel(stream, error));
      release(reader);
      reject(error);
    };
    const request = {
      chunk(chunk) {
        if (!(chunk instanceof Uint8Array)) return abort(new TypeError("a chunk of the body is not a Uint8Array"));
        size += chunk.length;
        if (size > limit) return abort(tooLarge());
        chunks.push(chunk);
        step();
      },
      close() {
        release(reader);
        if (stream.bytes && chunks.length === 1 && size === chunks[0].buffer.byteLength) return resolve(chunks[0]);
        const all = new Uint8Array(size);
        let at = 0;
        for (const chunk of chunks) {
          all.set(chunk, at);
          at += chunk.length;
        }
        resolve(all);
      },
      error(error) {
        release(reader);
        reject(error);
      },
    };
    let running = false, more = false;
    // Loop instead of recursing, so that the stack does not grow with the number of queued chunks.
    const step = () => {
      more = true;
      if (running) return;
      running = true;
      while (more) {
        more = false;
        read(reader, request);
      }
      running = false;
    };
    step();
  });
}
