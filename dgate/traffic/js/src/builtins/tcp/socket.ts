// `net.Socket`: a Node duplex stream on top of a `TcpConnection`.
import { copyOf } from "dgate:idl";
import { Buffer } from "dgate:node/buffer";
import { nodeError, outOfRange, validateFunction, validateNumber, validateString } from "dgate:node/errors";
import { destroyOnAbort } from "dgate:node/stream/base";
import { Duplex } from "dgate:node/stream/duplex";
import { ReadableState } from "dgate:node/stream/reading";
import { type Any, type Callback, nextTick, type Options } from "dgate:node/stream/state";
import { WritableState } from "dgate:node/stream/writing";
import { isIP, toFamily, toPort } from "dgate:tcp/address";
import { socketClosed, unsupported } from "dgate:tcp/errors";
import { type ConnectionListener, TcpConnection } from "dgate:tcp/link";

/** The number of bytes that a paused socket buffers. One further read may exceed it. */
const READ_AHEAD = 16 * 1024;

/** Larger writes go through the stream's queue, so that they count in `writableLength` until they are sent. */
const MAX_DIRECT_WRITE = 4096;

/** Normalizes the arguments of `connect`: an options object, a port and host, or a path, followed by a listener. */
export function toOptions(args: unknown[]): [Options, Callback | undefined] {
  const [first, second] = args;
  const last = args.at(-1);
  const listener = typeof last === "function" ? (last as Callback) : undefined;
  if (typeof first === "object" && first !== null) return [first, listener];
  if (typeof first === "string" && Number.isNaN(Number(first))) return [{ path: first }, listener];
  return [typeof second === "string" ? { port: first, host: second } : { port: first }, listener];
}

const streamOptions = (options: Options): Options => ({
  allowHalfOpen: Boolean(options.allowHalfOpen),
  highWaterMark: options.highWaterMark,
  readableHighWaterMark: options.readableHighWaterMark ?? READ_AHEAD,
  writableHighWaterMark: options.writableHighWaterMark,
  decodeStrings: false,
  // The socket emits `close` itself, in order to pass `hadError`.
  emitClose: false,
});

/** Whether a write can take the fast path, which bypasses the stream's queue and ticks. Most database commands can. */
function canBypassQueue(state: WritableState, chunk: unknown): boolean {
  if (state.writing || state.corked > 0 || state.ending || state.destroyed || state.length > 0) return false;
  const isPlain = typeof chunk === "string" ? state.defaultEncoding === "utf8" : chunk instanceof Uint8Array;
  return isPlain && (chunk as Uint8Array).length < Math.min(MAX_DIRECT_WRITE, state.highWaterMark);
}

export class Socket extends Duplex {
  connecting = false;
  bytesRead = 0;
  timeout?: number;
  /** The underlying connection. Undefined before `connect`, and after a TLS socket has taken it over. */
  _link?: TcpConnection;
  /** The other socket of a TLS upgrade. The plain socket and the TLS socket close together. */
  _partner?: Socket;
  #options: Options;
  /** A write or shutdown that is waiting for the custom `lookup` function. */
  #afterLookup?: () => void;
  #timer?: ReturnType<typeof setTimeout>;
  #lastActivity = 0;

  constructor(rawOptions?: Options) {
    const options = rawOptions ?? {};
    super(streamOptions(options));
    if (options.fd !== undefined) throw unsupported("a socket cannot be made from a file descriptor: call `connect`");
    this.#options = options;
    if (options.signal) nextTick(destroyOnAbort, options.signal, this);
  }

  connect(...args: unknown[]): this {
    const [options, listener] = toOptions(args);
    if (options.path) throw unsupported(`cannot connect to ${options.path}: DGate has no Unix sockets, only TCP`);
    if (options.localAddress || options.localPort)
      throw unsupported("`localAddress` and `localPort` are not supported");
    if (options.port === undefined)
      throw nodeError(TypeError, "ERR_MISSING_ARGS", 'The "options" or "port" or "path" argument must be specified');
    const port = toPort(options.port);
    const host = options.host || "localhost";
    validateString(host, "options.host");
    if (listener) this.once("connect", listener);
    if (this.destroyed) this.#resetForReconnect();
    else if (this.connecting || this._link) {
      const code = this.connecting ? "EALREADY" : "EISCONN";
      nextTick(() => this.destroy(nodeError(Error, code, `connect ${code} ${host}:${port}`)));
      return this;
    }
    const family = toFamily(options.family);
    if (options.lookup && !isIP(host)) this.#lookUp(options.lookup, host, port, family);
    else this._open(host, port, family);
    this.connecting = true;
    return this;
  }

  _open(host: string, port: number, family: number): void {
    this._link = new TcpConnection(host, port, family, this._user());
    // Start reading so that, as in Node, the socket detects EOF even without a consumer.
    if (this._readableState.reading) this._link.read();
    else if (!this.isPaused()) this.read(0);
  }

  /** Creates the listener that turns connection events into stream events. */
  _user(): ConnectionListener {
    return {
      connected: () => this._onConnected(),
      tlsEstablished: () => {},
      received: (bytes) => this.#onBytes(bytes),
      ended: () => {
        this.push(null);
        this.read(0);
      },
      closed: (error) => this.destroy(error),
    };
  }

  _onConnected(): void {
    this.connecting = false;
    this.#recordActivity();
    this.emit("connect");
    this.emit("ready");
  }

  #lookUp(lookup: Any, host: string, port: number, family: number): void {
    validateFunction(lookup, "options.lookup");
    lookup(host, { family, all: false }, (error: unknown, found: string | { address: string }[]) => {
      if (this.destroyed) return;
      if (error) return void this.destroy(error);
      this._open(Array.isArray(found) ? `${found[0]?.address}` : found, port, 0);
      this.#afterLookup?.();
      this.#afterLookup = undefined;
    });
  }

  /** Makes a closed socket ready for another connection. */
  #resetForReconnect(): void {
    const { encoding } = this._readableState;
    const options = streamOptions(this.#options);
    this._readableState = new ReadableState(options, "readable");
    this._writableState = Object.assign(new WritableState(options, "writable"), { decodeStrings: false });
    this._link = undefined;
    if (encoding) this.setEncoding(encoding);
    if (this.listenerCount("data") > 0) this.resume();
  }

  #onBytes(bytes: ArrayBuffer): boolean {
    this.bytesRead += bytes.byteLength;
    if (this.timeout) this.#recordActivity();
    const chunk = Buffer.from(bytes);
    if (this.#options.onread) return this.#fillBuffers(chunk);
    const state = this._readableState;
    if (!state.flowing || state.length > 0 || state.decoder) {
      this.push(chunk);
      return false;
    }
    // Fast path for flowing mode: emit directly, without buffering or extra ticks.
    state.dataEmitted = true;
    this.emit("data", chunk);
    return true;
  }

  /** Passes bytes to the `onread` callback. */
  #fillBuffers(chunk: Uint8Array): boolean {
    const { buffer, callback } = this.#options.onread;
    for (let at = 0; at < chunk.length;) {
      const target = typeof buffer === "function" ? buffer() : buffer;
      const part = chunk.subarray(at, at + target.length);
      target.set(part);
      at += part.length;
      if (callback(part.length, target) === false) this.pause();
    }
    this._readableState.reading = !this.isPaused();
    return this._readableState.reading;
  }

  _read(): void {
    this._link?.read();
  }

  write(chunk: Any, encoding?: Any, callback?: Any): boolean {
    const state = this._writableState;
    const connection = this._link;
    if (
      connection &&
      encoding === undefined &&
      callback === undefined &&
      !this.connecting &&
      canBypassQueue(state, chunk)
    ) {
      if (this.timeout) this.#recordActivity();
      // If the bytes were queued, an empty write applies backpressure to later writes.
      return connection.write(chunk) || super.write("");
    }
    if (state.ending && this._readableState.endEmitted && !this.allowHalfOpen) {
      const error = nodeError(Error, "EPIPE", "This socket has been ended by the other party");
      const listener = typeof encoding === "function" ? encoding : callback;
      if (typeof listener === "function") nextTick(listener, error);
      this.destroy(error);
      return false;
    }
    // Copy queued chunks so that they count towards the memory limit, even if one buffer is written repeatedly.
    if (state.writing && ArrayBuffer.isView(chunk)) return super.write(copyOf(chunk), encoding, callback);
    return super.write(chunk, encoding, callback);
  }

  _write(chunk: Any, encoding: string, done: Callback): void {
    const connection = this._link;
    if (!connection) return void this.#deferUntilConnected(() => this._write(chunk, encoding, done), done);
    const isText = typeof chunk === "string";
    const bytes = isText && encoding !== "utf8" ? Buffer.from(chunk, encoding as BufferEncoding) : chunk;
    if (this.timeout) this.#recordActivity();
    if (connection.write(bytes)) return void done();
    connection.whenDrained((error) => {
      if (!error) this.#recordActivity();
      done(error);
    });
  }

  _final(done: Callback): void {
    const connection = this._link;
    if (!connection && this.connecting) this.#afterLookup = () => this._final(done);
    // The last write can complete before the connection is reported, but `finish` must follow `connect`.
    else if (this.connecting && !this._partner) this.once("connect", () => this._final(done));
    else if (!connection || connection.end()) done();
    else connection.whenDrained(done);
  }

  #deferUntilConnected(retry: () => void, done: Callback): void {
    if (this.connecting && !this._partner) this.#afterLookup = retry;
    else done(socketClosed());
  }

  _destroy(error: unknown, done: Callback): void {
    this.connecting = false;
    clearTimeout(this.#timer);
    this._link?.close();
    done(error);
    nextTick(() => this.emit("close", Boolean(error)));
    this._partner?.destroy();
  }

  destroySoon(): void {
    if (this.writable) this.end();
    if (this.writableFinished) this.destroy();
    else this.once("finish", () => this.destroy());
  }

  resetAndDestroy(): this {
    return this.destroy();
  }

  /** Emits `timeout` after this many milliseconds without reads and writes. */
  setTimeout(timeout: number, listener?: Callback): this {
    validateNumber(timeout, "msecs");
    if (!(timeout >= 0 && timeout < Number.POSITIVE_INFINITY))
      throw outOfRange("msecs", "a non-negative finite number", timeout);
    if (this.destroyed) return this;
    this.timeout = timeout;
    clearTimeout(this.#timer);
    this.#timer = undefined;
    this.#recordActivity();
    if (listener && timeout > 0) this.once("timeout", listener);
    else if (listener) this.removeListener("timeout", listener);
    return this;
  }

  #recordActivity(): void {
    if (!this.timeout) return;
    this.#lastActivity = performance.now();
    this.#timer ??= this.#checkIdleAfter(this.timeout);
  }

  /**
   * Schedules an idle check. The timer inspects `#lastActivity` when it fires, because restarting it would add a native
   * operation to every read.
   */
  #checkIdleAfter(delay: number): ReturnType<typeof setTimeout> {
    const previousActivity = this.#lastActivity;
    const transferred = this._link?.bytesTransferred;
    return setTimeout(() => {
      // A large write emits no events while it progresses, so compare the byte counter.
      const isWriting = this.writableLength > 0 && this._link?.bytesTransferred !== transferred;
      if (isWriting && !this.connecting) this.#lastActivity = performance.now();
      const remaining = this.#lastActivity + (this.timeout ?? 0) - performance.now();
      const isIdle = this.#lastActivity === previousActivity || remaining <= 0;
      this.#timer = isIdle ? undefined : this.#checkIdleAfter(remaining);
      if (isIdle) this.emit("timeout");
    }, delay);
  }

  // These are no-ops: `TCP_NODELAY` and keep-alive are always enabled, and sockets never keep the engine alive.
  setNoDelay(): this {
    return this;
  }
  setKeepAlive(): this {
    return this;
  }
  ref(): this {
    return this;
  }
  unref(): this {
    return this;
  }

  get #addresses() {
    return (this._link ?? this._partner?._link)?.addresses;
  }
  address(): object {
    return this.#addresses ? { address: this.localAddress, family: this.localFamily, port: this.localPort } : {};
  }
  get remoteAddress(): string | undefined {
    return this.#addresses?.remoteAddress;
  }
  get remotePort(): number | undefined {
    return this.#addresses?.remotePort;
  }
  get remoteFamily(): string | undefined {
    return this.#addresses && `IPv${isIP(this.remoteAddress)}`;
  }
  get localAddress(): string | undefined {
    return this.#addresses?.localAddress;
  }
  get localPort(): number | undefined {
    return this.#addresses?.localPort;
  }
  get localFamily(): string | undefined {
    return this.remoteFamily;
  }
  get bytesWritten(): number {
    return (this._link ?? this._partner?._link)?.bytesWritten ?? 0;
  }
  get pending(): boolean {
    return this.connecting || this.destroyed || !this.#addresses;
  }
  get bufferSize(): number {
    return this.writableLength;
  }
  get readyState(): string {
    if (this.connecting) return "opening";
    if (this.readable) return this.writable ? "open" : "readOnly";
    return this.writable ? "writeOnly" : "closed";
  }
}
