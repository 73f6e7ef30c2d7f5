// Node streams that are both readable and writable: `Duplex`, `Transform` and `PassThrough`.
import { load } from "dgate:idl";
import {
  construct,
  copyMethods,
  destroyOnAbort,
  installOptionMethods,
  Stream,
  streamClass,
} from "dgate:node/stream/base";
import { adapters, addReadableSide, beginReading, Readable, ReadableMethods } from "dgate:node/stream/readable";
import { type Any, type Callback, notImplemented, type Options } from "dgate:node/stream/state";
import { addWritableSide, beginWriting, WritableMethods } from "dgate:node/stream/writable";
import type { WritableState } from "dgate:node/stream/writing";

/** Stores a write callback that is deferred until the `Transform`'s output has been read. */
const DEFERRED_WRITE = Symbol("held write");

const isInstance = (stream: unknown, Type: Any): boolean => stream instanceof Type;

class DuplexMethods extends ReadableMethods {
  declare _writableState: WritableState;

  override pipe(target: Any, options?: Options): Any {
    return Readable.prototype.pipe.call(this, target, options);
  }
  override get destroyed(): boolean {
    return Boolean(this._readableState?.destroyed && this._writableState?.destroyed);
  }
  override set destroyed(value: boolean) {
    if (!this._readableState || !this._writableState) return;
    this._readableState.destroyed = value;
    this._writableState.destroyed = value;
  }
}

export const Duplex = streamClass<Any>(
  function Duplex(this: Any, rawOptions?: Options): Any {
    if (!isInstance(this, Duplex)) return Reflect.construct(Duplex, [rawOptions]);
    const options = rawOptions ?? {};
    addReadableSide(this, options, "readable");
    addWritableSide(this, options, "writable");
    Stream.call(this, options);
    this.allowHalfOpen = options.allowHalfOpen !== false;
    if (options.readable === false)
      Object.assign(this._readableState, { readable: false, ended: true, endEmitted: true });
    if (options.writable === false)
      Object.assign(this._writableState, { writable: false, ending: true, ended: true, finished: true });
    construct(this, () => {
      beginReading(this);
      beginWriting(this);
    });
    if (options.signal) destroyOnAbort(options.signal, this);
  },
  Readable,
  DuplexMethods,
);

copyMethods(Duplex.prototype, WritableMethods);
Duplex.prototype._writev = null;
Duplex.from = (source: unknown) => load<Any>("dgate:node/stream/compose").duplexFrom(source);
Duplex.fromWeb = (pair: unknown, options?: Options) => adapters().duplexFromWeb(pair, options);
Duplex.toWeb = (stream: unknown) => adapters().duplexToWeb(stream);

/** Calls `_flush`, and ends the output. */
function flush(this: Any, done?: Callback): void {
  const end: Callback = (error, chunk) => {
    if (error) return done ? done(error) : this.destroy(error);
    if (chunk !== undefined && chunk !== null) this.push(chunk);
    this.push(null);
    done?.();
  };
  if (typeof this._flush === "function" && !this.destroyed) this._flush(end);
  else end();
}

/** Ends the output of a `Transform` that has its own `_final`. */
function flushAfterFinal(this: Any): void {
  if (this._final !== flush) flush.call(this);
}

class TransformMethods extends DuplexMethods {
  declare [DEFERRED_WRITE]?: Callback;

  _transform(_chunk: Any, _encoding: string, _done: Callback): void {
    throw notImplemented("_transform");
  }
  _write(chunk: Any, encoding: string, done: Callback): void {
    const output = this._readableState;
    const lengthBefore = output.length;
    this._transform(chunk, encoding, (error, result) => {
      if (error) return done(error);
      if (result !== undefined && result !== null) this.push(result);
      const isFull = output.length !== lengthBefore && output.length >= output.highWaterMark;
      if (isFull && !this._writableState.ended && !output.ended) this[DEFERRED_WRITE] = done;
      else done();
    });
  }
  override _read(): void {
    const done = this[DEFERRED_WRITE];
    this[DEFERRED_WRITE] = undefined;
    done?.();
  }
}

export const Transform = streamClass<Any>(
  function Transform(this: Any, options?: Options): Any {
    if (!isInstance(this, Transform)) return Reflect.construct(Transform, [options]);
    Duplex.call(this, options);
    this._readableState.sync = false;
    installOptionMethods(this, options ?? {}, ["transform", "flush"]);
    this.on("prefinish", flushAfterFinal);
  },
  Duplex,
  TransformMethods,
);

Transform.prototype._final = flush;

class PassThroughMethods extends TransformMethods {
  override _transform(chunk: Any, _encoding: string, done: Callback): void {
    done(null, chunk);
  }
}

export const PassThrough = streamClass<Any>(
  function PassThrough(this: Any, options?: Options): Any {
    if (!(this instanceof PassThrough)) return Reflect.construct(PassThrough, [options]);
    Transform.call(this, options);
  },
  Transform,
  PassThroughMethods,
);

/** Creates two connected streams. Data written to one can be read from the other. */
export function duplexPair(options?: Options): Any[] {
  const sides: Any[] = [0, 1].map((index) => {
    const write = (chunk: Any, _encoding: string, done: Callback) => {
      const other = sides[1 - index];
      other[DEFERRED_WRITE] = done;
      if (other.push(chunk)) TransformMethods.prototype._read.call(other);
    };
    const final = (done: Callback) => {
      sides[1 - index].once("end", done).push(null);
    };
    return new Duplex({ ...options, read: TransformMethods.prototype._read, write, final });
  });
  return sides;
}
