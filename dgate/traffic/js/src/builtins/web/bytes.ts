// BYOB ("bring your own buffer") reads from byte streams (WHATWG Streams §4.5, §4.8 and §4.9.5).
//
// `streams.js` handles byte streams by itself until a BYOB read is pending. Pending reads are stored in the stream
// state's `pulls`.
import { dictionary, enforceRange, tag } from "dgate:idl";
import * as streams from "dgate:streams";

type Bytes = Uint8Array<ArrayBuffer>;
type View = ArrayBufferView<ArrayBuffer> & { BYTES_PER_ELEMENT?: number };
type ViewClass = new (buffer: ArrayBuffer, offset: number, length: number) => View;

/** The specification's "pull-into descriptor". */
interface PullInto {
  buffer: ArrayBuffer;
  /** The buffer's original length, because `byteLength` becomes 0 after a transfer. */
  capacity: number;
  offset: number;
  length: number;
  filled: number;
  minBytes: number;
  /** The size of one element of the caller's view, in bytes. */
  elementSize: number;
  type: ViewClass;
  /** Whether the reader was released. Bytes that the source writes then go to the queue. */
  isReaderReleased: boolean;
}

interface ReadRequest {
  chunk(view: View): void;
  close(view?: View): void;
  error(error: unknown): void;
}

interface Reader {
  stream: StreamState | null;
  requests: ReadRequest[];
  closed: { promise: Promise<undefined> };
  byob?: boolean;
}

/** The subset of the stream state in `streams.js` that this file uses. */
interface StreamState {
  bytes: boolean;
  state: "readable" | "closed" | "errored";
  error: unknown;
  closing: boolean;
  disturbed: boolean;
  reader: Reader | null;
  queue: { items: Bytes[]; sizes: number[]; total: number; push(chunk: Bytes, size: number): void; shift(): Bytes };
  pulls?: PullInto[];
  /** The value of `byobRequest`. */
  offer?: ReadableStreamBYOBRequest;
  /** Whether the source has ever read `byobRequest`. */
  responds?: boolean;
}

const INTERNAL = {};
const { get: arrayName } =
  Object.getOwnPropertyDescriptor(Object.getPrototypeOf(Uint8Array.prototype), Symbol.toStringTag) ?? {};

const transferBuffer = (buffer: ArrayBuffer) => buffer.transferToFixedLength();
const partialElementError = () => new TypeError("the stream ends within an element of the view");

function addPendingRead(stream: StreamState, pull: PullInto): void {
  stream.pulls ??= [];
  stream.pulls.push(pull);
}

function createPullInto(view: View, min: number): PullInto {
  const name = arrayName?.call(view) as "Uint8Array" | undefined;
  const type = name === undefined ? DataView : globalThis[name];
  const { byteOffset: offset, byteLength: length, BYTES_PER_ELEMENT: elementSize = 1 } = view;
  const buffer = transferBuffer(view.buffer);
  return {
    buffer,
    capacity: buffer.byteLength,
    offset,
    length,
    filled: 0,
    minBytes: min * elementSize,
    elementSize,
    type,
    isReaderReleased: false,
  };
}

const takeFilledView = (pull: PullInto) =>
  new pull.type(transferBuffer(pull.buffer), pull.offset, Math.floor(pull.filled / pull.elementSize));

/** Moves bytes from the queue into a pending read. Returns whether its minimum is reached. */
function fillFromQueue({ queue }: StreamState, pull: PullInto): boolean {
  const maxFilled = pull.filled + Math.min(queue.total, pull.length - pull.filled);
  const alignedLength = maxFilled - (maxFilled % pull.elementSize);
  const isReady = alignedLength >= pull.minBytes;
  const target = new Uint8Array(pull.buffer, pull.offset);
  const end = isReady ? alignedLength : maxFilled;
  while (pull.filled < end) {
    const [head] = queue.items;
    const count = Math.min(head.length, end - pull.filled);
    target.set(head.subarray(0, count), pull.filled);
    pull.filled += count;
    if (count === head.length) queue.shift();
    else {
      queue.items[0] = head.subarray(count);
      queue.sizes[0] -= count;
      queue.total -= count;
    }
  }
  return isReady;
}

/**
 * Removes the reads that the queue can complete. The caller settles them afterwards, because that may run user code.
 */
function takeReady(stream: StreamState, pulls: PullInto[]): PullInto[] {
  const ready = [];
  while (pulls.length > 0 && stream.queue.total > 0 && fillFromQueue(stream, pulls[0]))
    ready.push(...pulls.splice(0, 1));
  return ready;
}

function commit(stream: StreamState, pulls: PullInto[]): void {
  const requests = stream.reader?.requests.splice(0, pulls.length) ?? [];
  const step = stream.state === "closed" ? "close" : "chunk";
  for (const [at, request] of requests.entries()) request[step](takeFilledView(pulls[at]));
}

/** Moves the last bytes of a read to the queue. */
function requeueTail(stream: StreamState, pull: PullInto, count: number): void {
  const end = pull.offset + pull.filled;
  if (count > 0) stream.queue.push(new Uint8Array(pull.buffer.slice(end - count, end)), count);
  pull.filled -= count;
}

/** Invalidates the current `byobRequest`. */
function invalidateRequest(stream: StreamState): void {
  if (stream.offer !== undefined) invalidate(stream.offer);
  stream.offer = undefined;
}

/** Fulfills pending reads from the queue. */
function fulfillPendingReads(stream: StreamState, pulls: PullInto[]): void {
  const { reader, queue } = stream;
  if (reader?.byob) commit(stream, takeReady(stream, pulls));
  else {
    while (reader !== null && reader.requests.length > 0 && queue.total > 0) {
      pulls.shift();
      reader.requests.shift()?.chunk(queue.shift());
    }
  }
}

/** Implements `enqueue` while a BYOB read is pending. */
export function push(stream: StreamState, pulls: PullInto[], chunk: Bytes): void {
  const [first] = pulls;
  if (first.buffer.detached) throw new TypeError("the buffer of byobRequest is detached");
  invalidateRequest(stream);
  first.buffer = transferBuffer(first.buffer);
  if (first.isReaderReleased) {
    requeueTail(stream, first, first.filled);
    pulls.shift();
  }
  stream.queue.push(chunk, chunk.length);
  fulfillPendingReads(stream, pulls);
  streams.pullIfNeeded(stream);
}

function respond(stream: StreamState, pulls: PullInto[], count: number): void {
  const [first] = pulls;
  invalidateRequest(stream);
  if (stream.state === "closed") {
    if (first.isReaderReleased) pulls.shift();
    if (stream.reader?.byob) commit(stream, pulls.splice(0));
    return;
  }
  first.filled += count;
  if (first.isReaderReleased) {
    requeueTail(stream, first, first.filled);
    pulls.shift();
    if (pulls.length > 0) commit(stream, takeReady(stream, pulls));
    else fulfillPendingReads(stream, pulls);
  } else if (first.filled >= first.minBytes) {
    requeueTail(stream, first, first.filled % first.elementSize);
    pulls.shift();
    commit(stream, [first, ...takeReady(stream, pulls)]);
  }
  streams.pullIfNeeded(stream);
}

/** Prepares to close the stream while a BYOB read is pending. */
export function beforeClose(stream: StreamState, pulls: PullInto[]): void {
  if (pulls[0].filled % pulls[0].elementSize !== 0) {
    const error = partialElementError();
    streams.fail(stream, error);
    throw error;
  }
  // The specification leaves the read pending until `respond(0)`, which a source that only uses `enqueue` never calls.
  queueMicrotask(() => {
    if (!stream.responds && pulls.length > 0) respond(stream, pulls, 0);
  });
}

/** Discards pending reads after an error or cancellation. */
export function clear(stream: StreamState, pulls: PullInto[]): void {
  invalidateRequest(stream);
  pulls.length = 0;
}

/** Handles a released reader. Keeps the first read, because the source may still write into its buffer. */
export function release(_: StreamState, pulls: PullInto[]): void {
  pulls.length = 1;
  pulls[0].isReaderReleased = true;
}

/** Allocates a buffer for a default reader's read (`autoAllocateChunkSize`). */
export function allocate(stream: StreamState, size: number): void {
  addPendingRead(stream, createPullInto(new Uint8Array(size), 1));
}

/** Returns the `byobRequest` for the first pending read. */
export function offer(stream: StreamState, pulls: PullInto[]): ReadableStreamBYOBRequest {
  stream.offer ??= new ReadableStreamBYOBRequest(INTERNAL, stream, pulls);
  return stream.offer;
}

export function readInto(stream: StreamState, reader: Reader, view: View, min: number, request: ReadRequest): void {
  stream.disturbed = true;
  if (stream.state === "errored") {
    request.error(stream.error);
    return;
  }
  const pull = createPullInto(view, min);
  const isFirst = !stream.pulls?.length;
  if (stream.state === "closed" && isFirst) request.close(takeFilledView(pull));
  else if (isFirst && stream.queue.total > 0 && fillFromQueue(stream, pull)) {
    streams.drained(stream);
    request.chunk(takeFilledView(pull));
  } else if (!isFirst || !stream.closing) {
    addPendingRead(stream, pull);
    reader.requests.push(request);
    streams.pullIfNeeded(stream);
  } else if (pull.filled % pull.elementSize === 0) {
    // The stream ends with fewer than `min` elements.
    streams.drained(stream);
    request.close(takeFilledView(pull));
  } else {
    streams.fail(stream, partialElementError());
    request.error(stream.error);
  }
}

let invalidate: (request: ReadableStreamBYOBRequest) => void;

export class ReadableStreamBYOBRequest {
  #stream: StreamState;
  #pulls: PullInto[];
  #view: Bytes | null;

  static {
    invalidate = (request) => {
      request.#view = null;
    };
  }

  constructor(token: object, stream: StreamState, pulls: PullInto[]) {
    if (token !== INTERNAL) throw new TypeError("Illegal constructor");
    const [{ buffer, offset, filled, length }] = pulls;
    this.#stream = stream;
    this.#pulls = pulls;
    this.#view = new Uint8Array(buffer, offset + filled, length - filled);
  }
  get view(): Bytes | null {
    return this.#view;
  }
  #validateResponse(buffer: ArrayBuffer | undefined, count: number): PullInto {
    if (this.#view === null) throw new TypeError("this byobRequest is no longer valid");
    if (buffer?.detached) throw new TypeError("the buffer of the view is detached");
    if ((this.#stream.state === "closed") !== (count === 0)) {
      throw new TypeError("the number of bytes must be 0 after close(), and more than 0 before");
    }
    const [first] = this.#pulls;
    if (first.filled + count > first.length) throw new RangeError("the number of bytes is larger than the view");
    return first;
  }
  respond(bytesWritten: number): void {
    const count = enforceRange(bytesWritten, "bytesWritten");
    const first = this.#validateResponse(this.#view?.buffer, count);
    first.buffer = transferBuffer(first.buffer);
    respond(this.#stream, this.#pulls, count);
  }
  respondWithNewView(view: View): void {
    if (!ArrayBuffer.isView(view)) throw new TypeError("respondWithNewView needs a view of an ArrayBuffer");
    const count = view.buffer.detached ? 0 : view.byteLength;
    const first = this.#validateResponse(view.buffer, count);
    if (view.byteOffset !== first.offset + first.filled || view.buffer.byteLength !== first.capacity) {
      throw new RangeError("the new view must have the offset and the buffer length of byobRequest.view");
    }
    first.buffer = transferBuffer(view.buffer);
    respond(this.#stream, this.#pulls, count);
  }
}

export class ReadableStreamBYOBReader {
  #reader: Reader;

  constructor(instance: unknown) {
    const stream: StreamState = streams.stateOf(instance);
    if (!stream.bytes) throw new TypeError("a BYOB reader needs a stream of type bytes");
    this.#reader = streams.acquire(stream);
    this.#reader.byob = true;
  }
  get closed(): Promise<undefined> {
    return this.#reader.closed.promise;
  }
  cancel(reason: unknown = undefined): Promise<void> {
    const { stream } = this.#reader;
    return stream === null ? Promise.reject(new TypeError("the reader was released")) : streams.cancel(stream, reason);
  }
  read(view: View, options: { min?: number } | undefined = undefined): Promise<{ value?: View; done: boolean }> {
    return new Promise((resolve, reject) => {
      if (!ArrayBuffer.isView(view) || view.byteLength === 0) {
        throw new TypeError("read of a BYOB reader needs a view that is not empty");
      }
      const { min = 1 } = dictionary(options, "the read options");
      const reader = this.#reader;
      const minElements = enforceRange(min, "min");
      if (minElements === 0) throw new TypeError("min is zero");
      if (minElements * (view.BYTES_PER_ELEMENT ?? 1) > view.byteLength)
        throw new RangeError("min is larger than the view");
      if (reader.stream === null) throw new TypeError("the reader was released");
      readInto(reader.stream, reader, view, minElements, {
        chunk: (value) => resolve({ value, done: false }),
        close: (value) => resolve({ value, done: true }),
        error: reject,
      });
    });
  }
  releaseLock(): void {
    if (this.#reader.stream !== null) streams.release(this.#reader);
  }
}
tag(ReadableStreamBYOBRequest);
tag(ReadableStreamBYOBReader);
