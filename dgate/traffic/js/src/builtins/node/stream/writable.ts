// The public API of `stream.Writable`. The write queue and event scheduling are in `writing.ts`.
import { load } from "dgate:idl";
import { nodeError } from "dgate:node/errors";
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
import { type Any, type Callback, nextTick, notImplemented, type Options } from "dgate:node/stream/state";
import {
  end,
  failPendingWrites,
  finishIfDone,
  sendBuffered,
  validateEncoding,
  WritableState,
  write,
} from "dgate:node/stream/writing";

export class WritableMethods extends StreamMethods {
  declare _writableState: WritableState;
  declare _writev: ((writes: unknown[], done: Callback) => void) | null;

  _write(chunk: Any, encoding: string, done: Callback): void {
    if (!this._writev) throw notImplemented("_write");
    this._writev([{ chunk, encoding }], done);
  }
  _destroy(error: unknown, done: Callback): void {
    done(error);
  }
  write(chunk: Any, encoding?: Any, callback?: Any): boolean {
    if (typeof encoding === "function") return write(this, chunk, undefined, encoding) === true;
    return write(this, chunk, encoding, typeof callback === "function" ? callback : undefined) === true;
  }
  end(chunk?: Any, encoding?: Any, callback?: Callback): this {
    if (typeof chunk === "function") end(this, null, undefined, chunk);
    else if (typeof encoding === "function") end(this, chunk, undefined, encoding);
    else end(this, chunk, encoding, callback);
    return this;
  }
  cork(): void {
    this._writableState.corked++;
  }
  uncork(): void {
    if (this._writableState.corked === 0) return;
    this._writableState.corked--;
    sendBuffered(this);
  }
  setDefaultEncoding(encoding: string): this {
    const name = typeof encoding === "string" ? encoding.toLowerCase() : encoding;
    validateEncoding(name);
    this._writableState.defaultEncoding = name;
    return this;
  }
  destroy(error?: unknown, callback?: Callback): this {
    const state = this._writableState;
    const hasWaiting = state.buffered.length > 0 || state.onFinished.length > 0;
    if (hasWaiting && !state.destroyed) nextTick(failPendingWrites, state);
    destroy(this, error, callback);
    return this;
  }
  override pipe(): void {
    errorOrDestroy(this, nodeError(Error, "ERR_STREAM_CANNOT_PIPE", "Cannot pipe, not readable"));
  }
  [Symbol.for("nodejs.rejection")](error: unknown): void {
    this.destroy(error);
  }

  get writable(): boolean {
    const state = this._writableState;
    return Boolean(state) && state.writable !== false && !(state.destroyed || state.errored || state.ending);
  }
  set writable(value: boolean) {
    if (this._writableState) this._writableState.writable = Boolean(value);
  }
  get destroyed(): boolean {
    return this._writableState?.destroyed ?? false;
  }
  set destroyed(value: boolean) {
    if (this._writableState) this._writableState.destroyed = value;
  }
  get writableAborted(): boolean {
    const state = this._writableState;
    return state?.writable !== false && Boolean(state?.destroyed || state?.errored) && !state.finished;
  }
  get writableNeedDrain(): boolean {
    const state = this._writableState;
    return Boolean(state?.needDrain) && !state.destroyed && !state.ending;
  }
  get writableEnded(): boolean {
    return this._writableState?.ending ?? false;
  }
  get writableFinished(): boolean {
    return this._writableState?.finished ?? false;
  }
  get writableBuffer(): unknown[] {
    return this._writableState?.getBuffer();
  }
  get writableLength(): number {
    return this._writableState?.length;
  }
  get writableCorked(): number {
    return this._writableState?.corked ?? 0;
  }
  get writableHighWaterMark(): number {
    return this._writableState?.highWaterMark;
  }
  get writableObjectMode(): boolean {
    return this._writableState?.objectMode ?? false;
  }
  get closed(): boolean {
    return this._writableState?.closed ?? false;
  }
  get errored(): unknown {
    return this._writableState?.errored ?? null;
  }
}

/** Initializes the writable state of a `Writable` or `Duplex`. */
export function addWritableSide(stream: Any, options: Options, side?: "writable"): void {
  stream._writableState = new WritableState(options, side);
  stream._writableState.decodeStrings = options.decodeStrings !== false;
  installOptionMethods(stream, options, ["write", "writev", "final", "destroy", "construct"]);
}

/** Flushes the writes that were queued during `_construct`. */
export function beginWriting(stream: Any): void {
  sendBuffered(stream);
  finishIfDone(stream, false);
}

export const Writable = streamClass(
  function Writable(this: Any, options?: Options): Any {
    if (!(this instanceof Writable)) return Reflect.construct(Writable, [options]);
    addWritableSide(this, options ?? {});
    Stream.call(this, options);
    construct(this, () => beginWriting(this));
    if (options?.signal) destroyOnAbort(options.signal, this);
  },
  Stream,
  WritableMethods,
);

Writable.prototype._writev = null;
// Make `instanceof Writable` true for duplex streams, which only inherit from `Readable`.
Object.defineProperty(Writable, Symbol.hasInstance, {
  value(this: unknown, value: Any): boolean {
    if (Function.prototype[Symbol.hasInstance].call(this, value)) return true;
    return this === Writable && value?._writableState instanceof WritableState;
  },
});

const adapters = () => load<Any>("dgate:node/stream/adapters");

Writable.WritableState = WritableState;
Writable.fromWeb = (stream: unknown, options?: Options) => adapters().writableFromWeb(stream, options);
Writable.toWeb = (stream: unknown) => adapters().writableToWeb(stream);
