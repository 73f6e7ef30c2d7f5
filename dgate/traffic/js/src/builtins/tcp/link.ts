// Wraps the promise-based native socket in a callback API. Both `node:net` and `cloudflare:sockets` build their sockets
// on `TcpConnection`. A TLS upgrade keeps the connection and replaces its listener with the new TLS socket.
import { socketClosed, unreadPlainBytes, withDetails } from "dgate:tcp/errors";
import { type Addresses, type Handle, type Handshake, native } from "dgate:tcp/native";
import type { Upgrade } from "dgate:tcp/tls_options";

/** Receives a connection's events. Implemented by the socket that owns the connection. */
export interface ConnectionListener {
  connected(): void;
  /** TLS is established. `toleratedError` is a certificate error that `rejectUnauthorized: false` allowed. */
  tlsEstablished(handshake: Handshake, toleratedError: unknown): void;
  /** Delivers received bytes. Returns whether to continue reading. */
  received(bytes: ArrayBuffer): boolean;
  /** The peer has closed its write half. */
  ended(): void;
  closed(error?: unknown): void;
}

/** Receives an error if the socket closed before it drained. */
type DrainCallback = (error?: unknown) => void;

export class TcpConnection {
  addresses?: Addresses;
  isClosed = false;
  readonly #handle: Handle;
  #isConnected = false;
  /** Whether an upgrade has begun, and its certificate is not accepted yet. */
  #isUpgrading = false;
  #isReadRequested = false;
  #isReading = false;
  #hasEnded = false;
  #drainCallbacks: DrainCallback[] = [];
  /** Completes the upgrade if the handshake finished while a plaintext read was still pending. */
  #afterPlainRead?: () => void;

  constructor(
    readonly host: string,
    readonly port: number,
    family: number,
    public listener: ConnectionListener,
  ) {
    this.#handle = native.socket();
    this.#handleResult(this.#handle.runWriteLoop(), () => this.close());
    this.#handleResult(this.#handle.connect(host, port, family), this.#onConnected);
  }

  get bytesWritten(): number {
    return this.#handle.bytesWritten();
  }

  /** The total number of bytes sent and received. */
  get bytesTransferred(): number {
    return this.#handle.bytesTransferred();
  }

  /** Requests the next chunk. */
  read(): void {
    this.#isReadRequested = true;
    if (this.#isReading || !this.#isConnected || this.#isUpgrading || this.#hasEnded || this.isClosed) return;
    this.#isReading = true;
    this.#handleResult(this.#handle.read(), this.#onRead);
  }

  /** Writes a chunk and returns whether the write queue is empty. Strings are sent as UTF-8. */
  write(chunk: string | ArrayBufferView | ArrayBuffer): boolean {
    return this.#handle.write(chunk);
  }

  /** Shuts down the write half after all queued writes. Returns whether the shutdown has completed. */
  end(): boolean {
    return this.#handle.end();
  }

  /** Calls back once all queued writes have been sent, or the connection has closed. */
  whenDrained(callback: DrainCallback): void {
    if (this.isClosed) return void callback(socketClosed());
    if (this.#drainCallbacks.push(callback) === 1) this.#handleResult(this.#handle.drained(), this.#onDrained);
  }

  /** Starts TLS once the bytes written so far have been sent. */
  startTls(upgrade: Upgrade): void {
    this.#isUpgrading = true;
    this.#isReadRequested = false;
    this.#handleResult(this.#handle.startTls(JSON.stringify(upgrade.settings)), (handshake) => {
      if (!handshake) return;
      if (this.#isReading) this.#afterPlainRead = () => this.#onHandshake(upgrade, handshake);
      else this.#onHandshake(upgrade, handshake);
    });
  }

  close(error?: unknown): void {
    if (this.isClosed) return;
    this.isClosed = true;
    this.#handle.close();
    this.listener.closed(error);
    for (const callback of this.#drainCallbacks.splice(0)) callback(error ?? socketClosed());
  }

  /** Passes the result of a native operation to `callback`, or closes the connection if the operation fails. */
  #handleResult<T>(promise: Promise<T>, callback: (value: T) => void): void {
    promise.then(callback, this.#onError);
  }

  #onError = (error: Error): void => {
    this.close(withDetails(error, this.host, this.port));
  };

  #onDrained = (wasDrained: boolean): void => {
    if (this.isClosed) return;
    if (!wasDrained) {
      // The socket has closed. Call `runWriteLoop` again to fetch the error, which `close` passes to the callbacks. The
      // constructor's call cannot report the error if it was cancelled when its request ended.
      this.#handle.runWriteLoop().catch(this.#onError);
      return;
    }
    // Other code may have written more data before this callback ran.
    if (!this.#handle.isDrained()) this.#handleResult(this.#handle.drained(), this.#onDrained);
    else for (const callback of this.#drainCallbacks.splice(0)) callback();
  };

  #onConnected = (addresses?: Addresses): void => {
    if (!addresses || this.isClosed) return;
    this.addresses = addresses;
    this.#isConnected = true;
    if (this.#isReadRequested) this.read();
    this.listener.connected();
  };

  #onRead = (bytes?: ArrayBuffer | null): void => {
    this.#isReading = false;
    if (this.isClosed) return;
    if (this.#isUpgrading) {
      // Reject plaintext received during the upgrade, because it would be mistaken for TLS-protected data.
      if (bytes) this.close(unreadPlainBytes());
      else this.#afterPlainRead?.();
    } else if (bytes) this.#deliver(bytes);
    else if (bytes === null) {
      this.#hasEnded = true;
      this.listener.ended();
    }
  };

  #deliver(bytes: ArrayBuffer): void {
    const { listener } = this;
    this.#isReadRequested = false;
    let wantsMore = true;
    try {
      wantsMore = listener.received(bytes);
    } finally {
      if (wantsMore && this.listener === listener) this.read();
    }
  }

  #onHandshake(upgrade: Upgrade, handshake: Handshake): void {
    if (this.isClosed) return;
    let certificateError: unknown;
    try {
      certificateError = upgrade.certificateError(handshake);
    } catch (error) {
      return void this.close(error);
    }
    if (certificateError && !upgrade.settings.allowsInvalidCertificate) return void this.close(certificateError);
    this.#isUpgrading = false;
    this.#handle.acceptCertificate();
    if (this.#isReadRequested) this.read();
    this.listener.tlsEstablished(handshake, certificateError);
  }
}
