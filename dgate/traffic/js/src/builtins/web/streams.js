// `ReadableStream`. What few modules use is loaded later: pipes and `tee` from `pipe.js`, and reads into a buffer of the
// reader from `bytes.ts`.
import { define, dictionary, enforceRange, isObject, load, need, tag } from "dgate:idl";
import { Deferred, Queue, attempt, handled, method, strategyOf } from "dgate:queue";

const ILLEGAL = {}, NATIVE = {};
const noop = () => {};

const pipes = () => load("dgate:pipe"), buffers = () => load("dgate:web/bytes");

let makeController, makeReader;
export let stateOf, nativeBodyOf, isDisturbed, isUnusable;

// Calls a function of `bytes.ts` if reads into buffers wait.
const withPulls = (s, name) => (s.pulls?.length > 0 ? buffers()[name](s, s.pulls) : null);

// The state of a stream. `source` is {pull, cancel}, which both return promises; `bytes` marks a byte stream.
function create(self, source, size, mark, bytes = false) {
  return {
    self, source, size, mark, bytes, state: "readable", error: undefined, reader: null, disturbed: false, queue: new Queue(),
    started: false, closing: false, pulling: false, pullAgain: false, controller: null,
  };
}

export function begin(s, started) {
  started.then(
    () => {
      s.started = true;
      pullIfNeeded(s);
    },
    (error) => fail(s, error),
  );
}

export const open = (s) => s.state === "readable" && !s.closing;
export const desiredSize = (s) => (s.state === "errored" ? null : s.state === "closed" ? 0 : s.mark - s.queue.total);

export const wanted = (s) => open(s) && s.started && (s.reader?.requests.length > 0 || desiredSize(s) > 0);

export function pullIfNeeded(s) {
  if (!wanted(s)) return;
  if (s.pulling) {
    s.pullAgain = true;
    return;
  }
  s.pulling = true;
  s.source.pull().then(
    () => {
      s.pulling = false;
      if (s.pullAgain) {
        s.pullAgain = false;
        pullIfNeeded(s);
      }
    },
    (error) => fail(s, error),
  );
}

export function enqueue(s, chunk) {
  if (!open(s)) throw new TypeError("the stream is closed or closing");
  if (s.bytes) {
    if (!ArrayBuffer.isView(chunk)) throw new TypeError("a chunk of a byte stream is not a view of an ArrayBuffer");
    if (chunk.byteLength === 0) throw new TypeError("a chunk of a byte stream is empty");
    const { byteOffset, byteLength } = chunk;
    chunk = new Uint8Array(chunk.buffer.transferToFixedLength(), byteOffset, byteLength);
  }
  push(s, chunk);
}

export function push(s, chunk) {
  if (s.pulls?.length > 0) return buffers().push(s, s.pulls, chunk);
  const request = s.reader?.requests.shift();
  if (request !== undefined) request.chunk(chunk);
  else {
    try {
      const { size } = s;
      s.queue.push(chunk, s.bytes ? chunk.byteLength : size === undefined ? 1 : size(chunk));
    } catch (error) {
      fail(s, error);
      throw error;
    }
  }
  pullIfNeeded(s);
}

export function finish(s) {
  if (!open(s)) throw new TypeError("the stream is closed or closing");
  s.closing = true;
  if (s.queue.items.length > 0) return;
  withPulls(s, "beforeClose");
  close(s);
}

// Follows a read from the queue.
export function drained(s) {
  if (s.closing && s.queue.items.length === 0) close(s);
  else pullIfNeeded(s);
}

function close(s) {
  s.state = "closed";
  s.source = null;
  const { reader } = s;
  if (reader === null) return;
  reader.closed.resolve();
  // The reads of a BYOB reader wait until the source gives their buffers back.
  if (reader.byob && s.pulls?.length > 0) return;
  const { requests } = reader;
  reader.requests = [];
  for (const request of requests) request.close();
}

export function fail(s, error) {
  if (s.state !== "readable") return;
  s.state = "errored";
  s.error = error;
  s.queue.clear();
  withPulls(s, "clear");
  s.source = null;
  const { reader } = s;
  if (reader === null) return;
  reader.closed.reject(error);
  const { requests } = reader;
  reader.requests = [];
  for (const request of requests) request.error(error);
}

export function cancel(s, reason) {
  s.disturbed = true;
  if (s.state === "closed") return Promise.resolve();
  if (s.state === "errored") return Promise.reject(s.error);
  const { source } = s;
  s.queue.clear();
  withPulls(s, "clear");
  close(s);
  return source.cancel(reason).then(noop);
}

// The state of a reader. Pipes, tees and the gateway use it without the reader object.
export function acquire(s) {
  if (s.reader !== null) throw new TypeError("the stream is locked to a reader");
  const reader = { s, requests: [], closed: new Deferred() };
  handled(reader.closed.promise);
  s.reader = reader;
  if (s.state === "closed") reader.closed.resolve();
  else if (s.state === "errored") reader.closed.reject(s.error);
  return reader;
}

export function release(reader) {
  const error = new TypeError("the reader was released"), { requests } = reader;
  reader.closed = reader.closed.rejected(error);
  reader.requests = [];
  withPulls(reader.s, "release");
  reader.s.reader = null;
  reader.s = null;
  for (const request of requests) request.error(error);
}

// `request` is {chunk, close, error}. Exactly one of them is called, once.
export function read(reader, request) {
  const { s } = reader, { queue } = s;
  s.disturbed = true;
  if (s.state === "closed") request.close();
  else if (s.state === "errored") request.error(s.error);
  else if (queue.items.length > 0) {
    const chunk = queue.shift();
    drained(s);
    request.chunk(chunk);
  } else {
    if (s.allocate !== undefined) buffers().allocate(s, s.allocate);
    reader.requests.push(request);
    pullIfNeeded(s);
  }
}

export class ReadableStreamDefaultController {
  #s;
  constructor(token, s) {
    if (token !== ILLEGAL) throw new TypeError("Illegal constructor");
    this.#s = s;
  }
  static {
    makeController = (s) => (s.bytes ? new ReadableByteStreamController(ILLEGAL, s) : new ReadableStreamDefaultController(ILLEGAL, s));
  }
  get desiredSize() {
    return desiredSize(this.#s);
  }
  enqueue(chunk = undefined) {
    enqueue(this.#s, chunk);
  }
  close() {
    finish(this.#s);
  }
  error(reason = undefined) {
    fail(this.#s, reason);
  }
}

export class ReadableByteStreamController {
  #s;
  constructor(token, s) {
    if (token !== ILLEGAL) throw new TypeError("Illegal constructor");
    this.#s = s;
  }
  get byobRequest() {
    this.#s.responds = true;
    return withPulls(this.#s, "offer");
  }
  get desiredSize() {
    return desiredSize(this.#s);
  }
  enqueue(chunk) {
    need(arguments, 1, "enqueue");
    enqueue(this.#s, chunk);
  }
  close() {
    finish(this.#s);
  }
  error(reason = undefined) {
    fail(this.#s, reason);
  }
}

export class ReadableStream {
  // The stream of a native body creates its state on first use, because most are only passed on.
  #s;
  #body;
  /** @param {unknown} [source] @param {unknown} [strategy] */
  constructor(source = undefined, strategy = undefined) {
    if (source === NATIVE) {
      this.#body = strategy;
      return;
    }
    if (source === ILLEGAL) {
      this.#s = create(this, strategy.source, strategy.size, strategy.mark, strategy.bytes);
      return;
    }
    if (source === undefined) source = {};
    else if (!isObject(source)) throw new TypeError("the source is not an object");
    const given = strategyOf(strategy), { autoAllocateChunkSize: chunkSize } = source;
    const [onCancel, onPull, onStart] = ["cancel", "pull", "start"].map((name) => method(source, name, "the source"));
    const { type } = source, bytes = type !== undefined;
    if (bytes && `${type}` !== "bytes") throw new TypeError(`invalid source type: ${String(type)}`);
    const { mark = bytes ? 0 : 1, size } = given;
    if (bytes && size !== undefined) throw new RangeError("a byte stream cannot have a size function");
    const s = (this.#s = create(this, {
      pull: () => (onPull === undefined ? Promise.resolve() : attempt(onPull, source, [s.controller])),
      cancel: (reason) => (onCancel === undefined ? Promise.resolve() : attempt(onCancel, source, [reason])),
    }, size, mark, bytes));
    if (bytes && chunkSize !== undefined) s.allocate = enforceRange(chunkSize, "autoAllocateChunkSize");
    if (s.allocate === 0) throw new TypeError("autoAllocateChunkSize is zero");
    s.controller = makeController(s);
    begin(s, Promise.resolve(onStart?.call(source, s.controller)));
  }

  static {
    stateOf = (value) => {
      if (!isObject(value) || !(#s in value)) throw new TypeError("the argument is not a ReadableStream");
      return (value.#s ??= nativeState(value, value.#body));
    };
    nativeBodyOf = (stream) => stream.#body;
    isDisturbed = (stream) => stream.#s !== undefined && stream.#s.disturbed;
    isUnusable = (stream) => {
      // `stateOf` reports an object that only inherits from ReadableStream, such as a proxy.
      const s = #s in stream ? stream.#s : stateOf(stream);
      return s !== undefined && (s.disturbed || s.reader !== null);
    };
  }

  static from(iterable) {
    need(arguments, 1, "ReadableStream.from");
    const asyncMethod = iterable?.[Symbol.asyncIterator], iterator = (asyncMethod ?? iterable?.[Symbol.iterator])?.call(iterable);
    if (!isObject(iterator)) throw new TypeError("the argument of ReadableStream.from is not iterable");
    const { next } = iterator, isAsync = asyncMethod !== undefined && asyncMethod !== null;
    const s = newReadable({
      async pull() {
        const result = await next.call(iterator);
        if (!isObject(result)) throw new TypeError("the iterator gave no object");
        if (result.done) finish(s);
        else enqueue(s, isAsync ? result.value : await result.value);
      },
      async cancel(reason) {
        const end = iterator.return;
        if (end === undefined || end === null) return;
        if (!isObject(await end.call(iterator, reason))) throw new TypeError("return of the iterator returned a value that is not an object");
      },
    }, undefined, 0);
    begin(s, Promise.resolve());
    return s.self;
  }

  get locked() {
    return stateOf(this).reader !== null;
  }
  cancel(reason = undefined) {
    if (!isObject(this) || !(#s in this)) return Promise.reject(new TypeError("cancel needs a ReadableStream"));
    if (this.locked) return Promise.reject(new TypeError("the stream is locked to a reader"));
    return cancel(stateOf(this), reason);
  }
  getReader(options = undefined) {
    const s = stateOf(this), { mode } = dictionary(options, "the reader options");
    if (mode === undefined) return makeReader(s);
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
    const s = stateOf(this);
    need(arguments, 1, "pipeThrough");
    return pipes().pipeThrough(s, transform, options);
  }
  values(options = undefined) {
    const s = stateOf(this), { preventCancel } = dictionary(options, "the iterator options");
    return new StreamIterator(acquire(s), Boolean(preventCancel));
  }
}
Object.defineProperty(ReadableStream.prototype, Symbol.asyncIterator, { value: ReadableStream.prototype.values, writable: true, configurable: true });

class StreamIterator {
  #reader;
  #preventCancel;
  #last = null;
  #done = false;
  constructor(reader, preventCancel) {
    this.#reader = reader;
    this.#preventCancel = preventCancel;
  }
  #then(step) {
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
    return this.#then(() => this.#next());
  }
  return(value = undefined) {
    return this.#then(async () => {
      if (!this.#done) {
        this.#done = true;
        const reader = this.#reader, canceled = this.#preventCancel ? undefined : cancel(reader.s, value);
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

const released = () => Promise.reject(new TypeError("the reader was released"));

export class ReadableStreamDefaultReader {
  #r;
  constructor(stream) {
    this.#r = acquire(stateOf(stream));
  }
  static {
    makeReader = (s) => new ReadableStreamDefaultReader(s.self);
  }
  get closed() {
    return this.#r.closed.promise;
  }
  cancel(reason = undefined) {
    return this.#r.s === null ? released() : cancel(this.#r.s, reason);
  }
  read() {
    const reader = this.#r;
    if (reader.s === null) return released();
    return new Promise((resolve, reject) => {
      read(reader, {
        chunk: (value) => resolve({ value, done: false }),
        close: () => resolve({ value: undefined, done: true }),
        error: reject,
      });
    });
  }
  releaseLock() {
    if (this.#r.s !== null) release(this.#r);
  }
}

export const newReadable = (source, size, mark, bytes = false) => stateOf(new ReadableStream(ILLEGAL, { source, size, mark, bytes }));

define(ReadableStream, ReadableStreamDefaultReader, ReadableStreamDefaultController, ReadableByteStreamController);

export const isStream = (value) => value instanceof ReadableStream;
export const isLocked = (stream) => stateOf(stream).reader !== null;

// A byte stream that pulls only when it is read. `body.pull()` returns a promise of a Uint8Array, or
// of null at the end, and `body.cancel()` is optional.
/** @returns {any} The class gets its async iterator at run time. */
export const streamFrom = (body) => new ReadableStream(NATIVE, body);

function nativeState(stream, body) {
  const s = create(stream, {
    async pull() {
      let chunk = await body.pull();
      while (chunk !== null && chunk.length === 0) chunk = await body.pull();
      if (!open(s)) return;
      if (chunk === null) finish(s);
      else push(s, chunk);
    },
    cancel: () => attempt(body.cancel ?? noop, body, []),
  }, undefined, 0, true);
  begin(s, Promise.resolve());
  return s;
}

// Reads all bytes of a stream. Beyond `limit` bytes, cancels the stream and rejects with the result of `tooLarge()`.
export function readAll(stream, limit = Infinity, tooLarge = () => new RangeError(`the body is larger than ${limit} bytes`)) {
  return new Promise((resolve, reject) => {
    const s = stateOf(stream), reader = acquire(s), chunks = [];
    let size = 0;
    const giveUp = (error) => {
      handled(cancel(s, error));
      release(reader);
      reject(error);
    };
    const request = {
      chunk(chunk) {
        if (!(chunk instanceof Uint8Array)) return giveUp(new TypeError("a chunk of the body is not a Uint8Array"));
        size += chunk.length;
        if (size > limit) return giveUp(tooLarge());
        chunks.push(chunk);
        step();
      },
      close() {
        release(reader);
        if (s.bytes && chunks.length === 1 && size === chunks[0].buffer.byteLength) return resolve(chunks[0]);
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
    // A loop, because a recursion would grow with the number of queued chunks.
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
