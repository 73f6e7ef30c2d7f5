// The public API of `stream.Readable`. Buffering and event scheduling are in `reading.ts`.
import { load } from "dgate:idl";
import { invalidType } from "dgate:node/errors";
import {
  construct,
  destroy,
  destroyOnAbort,
  errorOrDestroy,
  installOptionMethods,
  Stream,
  StreamMethods,
  streamClass,
} from "dgate:node/stream/base";
import { whenFinished } from "dgate:node/stream/finished";
import { chunksOf, iterableSource } from "dgate:node/stream/iteration";
import { pipe, unpipe } from "dgate:node/stream/pipe";
import { push, ReadableState, read, readAhead, resume, scheduleReadable, unshift } from "dgate:node/stream/reading";
import { type Any, abortError, type Callback, nextTick, notImplemented, type Options } from "dgate:node/stream/state";
import { StringDecoder } from "dgate:node/string_decoder";

/** The methods of `operators.ts`, which is loaded when one of them is called. */
const OPERATORS = "compose drop every filter find flatMap forEach map reduce some take toArray".split(" ");

/** Lazily loads the web stream adapters. */
export const adapters = () => load<Any>("dgate:node/stream/adapters");

function onReadableListener(stream: ReadableMethods): void {
  const state = stream._readableState;
  if (state.endEmitted || state.readableListening) return;
  state.readableListening = true;
  state.needReadable = true;
  state.flowing = false;
  state.emittedReadable = false;
  if (state.length > 0) scheduleReadable(stream);
  else if (!state.reading) nextTick(() => stream.read(0));
}

/** Lets data flow again after a listener for `readable` was removed. */
function afterReadableListener(stream: ReadableMethods): void {
  const state = stream._readableState;
  state.readableListening = stream.listenerCount("readable") > 0;
  if (state.resumeScheduled && state.paused === false) state.flowing = true;
  else if (stream.listenerCount("data") > 0) stream.resume();
  else if (!state.readableListening) state.flowing = null;
}

export class ReadableMethods extends StreamMethods {
  declare _readableState: ReadableState;

  _read(_size: number): void {
    throw notImplemented("_read");
  }
  _destroy(error: unknown, done: Callback): void {
    done(error);
  }
  push(chunk: Any, encoding?: string): boolean {
    return push(this, chunk, encoding);
  }
  unshift(chunk: Any, encoding?: string): boolean {
    return unshift(this, chunk, encoding);
  }
  read(size?: number): Any {
    return read(this, size);
  }
  destroy(error?: unknown, callback?: Callback): this {
    destroy(this, error, callback);
    return this;
  }
  override pipe(target: Any, options?: Options): Any {
    pipe(this, target, options);
    return target;
  }
  unpipe(target?: Any): this {
    unpipe(this, target);
    return this;
  }
  resume(): this {
    resume(this);
    return this;
  }
  pause(): this {
    const state = this._readableState;
    if (state.flowing !== false) {
      state.flowing = false;
      this.emit("pause");
    }
    state.paused = true;
    return this;
  }
  isPaused(): boolean {
    return this._readableState.paused === true || this._readableState.flowing === false;
  }
  setEncoding(encoding?: string): this {
    const state = this._readableState;
    state.decoder = new (StringDecoder as Any)(encoding);
    state.encoding = state.decoder.encoding;
    const strings = state.buffer.map((chunk) => state.decoder.write(chunk));
    const text = strings.join("");
    if (state.objectMode) state.buffer = strings;
    else {
      state.buffer = text ? [text] : [];
      state.length = text.length;
    }
    return this;
  }
  override on(name: string | symbol, listener: Any): this {
    Stream.prototype.on.call(this, name, listener);
    if (name === "readable") onReadableListener(this);
    if (name !== "data") return this;
    this._readableState.readableListening = this.listenerCount("readable") > 0;
    if (this._readableState.flowing !== false) this.resume();
    return this;
  }
  override removeListener(name: string | symbol, listener: Any): this {
    Stream.prototype.removeListener.call(this, name, listener);
    if (name === "readable") nextTick(afterReadableListener, this);
    return this;
  }
  override removeAllListeners(...names: (string | symbol)[]): this {
    Stream.prototype.removeAllListeners.apply(this, names);
    if (names[0] === "readable" || names[0] === undefined) nextTick(afterReadableListener, this);
    return this;
  }
  /** Reads from a stream that only emits `data` and `end`. */
  wrap(legacy: Any): this {
    let isPaused = false;
    legacy.on("data", (chunk: unknown) => {
      if (this.push(chunk) || !legacy.pause) return;
      isPaused = true;
      legacy.pause();
    });
    legacy.on("end", () => this.push(null));
    legacy.on("error", (error: unknown) => errorOrDestroy(this, error));
    legacy.on("close", () => this.destroy());
    legacy.on("destroy", () => this.destroy());
    this._read = () => {
      if (!isPaused) return;
      isPaused = false;
      legacy.resume?.();
    };
    for (const name of Object.keys(legacy)) {
      if (!(name in this) && typeof legacy[name] === "function") Reflect.set(this, name, legacy[name].bind(legacy));
    }
    return this;
  }
  iterator(options: Options = {}): AsyncGenerator<Any, void> {
    if (typeof options !== "object" || options === null) throw invalidType("options", "of type object", options);
    return chunksOf(this, options);
  }
  [Symbol.asyncIterator](): AsyncGenerator<Any, void> {
    return chunksOf(typeof this.read === "function" ? this : Readable.wrap(this));
  }
  async [Symbol.asyncDispose](): Promise<void> {
    const reason = this.readableEnded ? null : abortError();
    await whenFinished(this.destroy(reason)).catch((error) => {
      if (error !== reason) throw error;
    });
  }
  [Symbol.for("nodejs.rejection")](error: unknown): void {
    this.destroy(error);
  }

  get readable(): boolean {
    const state = this._readableState;
    return Boolean(state) && state.readable !== false && !(state.destroyed || state.errorEmitted || state.endEmitted);
  }
  set readable(value: boolean) {
    if (this._readableState) this._readableState.readable = Boolean(value);
  }
  get destroyed(): boolean {
    return this._readableState?.destroyed ?? false;
  }
  set destroyed(value: boolean) {
    if (this._readableState) this._readableState.destroyed = value;
  }
  get readableFlowing(): boolean | null {
    return this._readableState?.flowing;
  }
  set readableFlowing(value: boolean | null) {
    if (this._readableState) this._readableState.flowing = value;
  }
  get readableAborted(): boolean {
    const state = this._readableState;
    return state?.readable !== false && Boolean(state?.destroyed || state?.errored) && !state.endEmitted;
  }
  get readableDidRead(): boolean {
    return this._readableState?.dataEmitted;
  }
  get readableEnded(): boolean {
    return this._readableState?.endEmitted ?? false;
  }
  get readableBuffer(): Any[] {
    return this._readableState?.buffer;
  }
  get readableLength(): number {
    return this._readableState?.length;
  }
  get readableHighWaterMark(): number {
    return this._readableState?.highWaterMark;
  }
  get readableObjectMode(): boolean {
    return this._readableState?.objectMode ?? false;
  }
  get readableEncoding(): string | null {
    return this._readableState?.encoding ?? null;
  }
  get closed(): boolean {
    return this._readableState?.closed ?? false;
  }
  get errored(): unknown {
    return this._readableState?.errored ?? null;
  }
}

/** Initializes the readable state of a `Readable` or `Duplex`. */
export function addReadableSide(stream: Any, options: Options, side?: "readable"): void {
  stream._readableState = new ReadableState(options, side);
  if (options.encoding) ReadableMethods.prototype.setEncoding.call(stream, options.encoding);
  installOptionMethods(stream, options, ["read", "destroy", "construct"]);
}

/** Starts reading if data was requested during `_construct`. */
export function beginReading(stream: Any): void {
  if (stream._readableState.needReadable) readAhead(stream);
}

export const Readable = streamClass(
  function Readable(this: Any, options?: Options): Any {
    if (!(this instanceof Readable)) return Reflect.construct(Readable, [options]);
    addReadableSide(this, options ?? {});
    Stream.call(this, options);
    construct(this, () => beginReading(this));
    if (options?.signal) destroyOnAbort(options.signal, this);
  },
  Stream,
  ReadableMethods,
);

Object.assign(Readable.prototype, { addListener: Readable.prototype.on, off: Readable.prototype.removeListener });
for (const name of OPERATORS) {
  function operator(this: unknown, ...args: unknown[]) {
    return load<Any>("dgate:node/stream/operators")[name](this, ...args);
  }
  Object.defineProperty(Readable.prototype, name, { value: operator, writable: true, configurable: true });
}

Readable.ReadableState = ReadableState;
Readable.from = (iterable: unknown, options?: Options) =>
  new Readable({ objectMode: true, highWaterMark: 1, ...options, ...iterableSource(iterable) });
Readable.fromWeb = (stream: unknown, options?: Options) => adapters().readableFromWeb(stream, options);
Readable.toWeb = (stream: unknown, options?: Options) => adapters().readableToWeb(stream, options);
Readable.wrap = (legacy: Any, options?: Options) => {
  const objectMode = legacy.readableObjectMode ?? legacy.objectMode ?? true;
  const destroyLegacy = (error: unknown, done: Callback) => {
    legacy.destroy?.(error);
    done(error);
  };
  return new Readable({ objectMode, ...options, destroy: destroyLegacy }).wrap(legacy);
};
