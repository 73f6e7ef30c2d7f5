// `Link` wraps a native TCP connection in a callback API. Both `node:net` and `cloudflare:sockets` build their sockets
// on it, and a TLS upgrade transfers the link from the plain socket to the TLS socket.
import { socketClosed, unreadPlainBytes, withDetails } from "dgate:tcp/errors";
import { type Addresses, type Handle, type Handshake, native } from "dgate:tcp/native";
import type { Upgrade } from "dgate:tcp/tls_options";

/** Receives a link's events. Implemented by the socket that owns the link. */
export interface LinkListener {
  connected(): void;
  /** `fault` is a certificate error that was tolerated because of `rejectUnauthorized: false`. */
  secured(handshake: Handshake, fault: unknown): void;
  /** Returns whether to continue reading. */
  received(bytes: ArrayBuffer): boolean;
  /** The peer has closed its write half. */
  ended(): void;
  closed(error?: unknown): void;
}

/** Receives an error if the socket closed before it drained. */
type DrainCallback = (error?: unknown) => void;

export class Link {
  addresses?: Addresses;
  isClosed = false;
  readonly #handle: Handle;
  #isConnected = false;
  /** Whether an upgrade has begun, and its certificate is not accepted yet. */
  #isSecuring = false;
  #wantsBytes = false;
  #isReading = false;
  #hasEnded = false;
  #waitingForDrain: DrainCallback[] = [];
  /** Completes the upgrade if the handshake finished while a plaintext read was still pending. */
  #afterPlainRead?: () => void;

  constructor(
    readonly host: string,
    readonly port: number,
    family: number,
    public user: LinkListener,
  ) {
    this.#handle = native.socket();
    this.#then(this.#handle.keep(), () => this.close());
    this.#then(this.#handle.connect(host, port, family), this.#onConnected);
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
    this.#wantsBytes = true;
    if (this.#isReading || !this.#isConnected || this.#isSecuring || this.#hasEnded || this.isClosed) return;
    this.#isReading = true;
    this.#then(this.#handle.read(), this.#onRead);
  }

  /** Writes a chunk and returns whether the write queue is empty. Strings are sent as UTF-8. */
  write(chunk: string | ArrayBufferView | ArrayBuffer): boolean {
    return this.#handle.write(chunk);
  }

  /** Shuts down the write half after all queued writes. Returns whether the shutdown has completed. */
  end(): boolean {
    return this.#handle.end();
  }

  whenDrained(callback: DrainCallback): void {
    if (this.isClosed) return void callback(socketClosed());
    if (this.#waitingForDrain.push(callback) === 1) this.#then(this.#handle.drained(), this.#onDrained);
  }

  /** Starts TLS once the bytes written so far have been sent. */
  secure(upgrade: Upgrade): void {
    this.#isSecuring = true;
    this.#wantsBytes = false;
    this.#then(this.#handle.secure(JSON.stringify(upgrade.settings)), (handshake) => {
      if (!handshake) return;
      if (this.#isReading) this.#afterPlainRead = () => this.#onHandshake(upgrade, handshake);
      else this.#onHandshake(upgrade, handshake);
    });
  }

  close(error?: unknown): void {
    if (this.isClosed) return;
    this.isClosed = true;
    this.#handle.close();
    this.user.closed(error);
    for (const waiting of this.#waitingForDrain.splice(0)) waiting(error ?? socketClosed());
  }

  #then<T>(promise: Promise<T>, callback: (value: T) => void): void {
    promise.then(callback, this.#onError);
  }

  #onError = (error: Error): void => {
    this.close(withDetails(error, this.host, this.port));
  };

  #onDrained = (wasDrained: boolean): void => {
    if (this.isClosed) return;
    if (!wasDrained) {
      // Call `keep` again to fetch the error, which `close` passes to the callbacks. The first `keep` cannot report it
      // if it was cancelled with its request.
      this.#handle.keep().catch(this.#onError);
      return;
    }
    // Other code may have written more data before this callback ran.
    if (!this.#handle.isDrained()) this.#then(this.#handle.drained(), this.#onDrained);
    else for (const waiting of this.#waitingForDrain.splice(0)) waiting();
  };

  #onConnected = (addresses?: Addresses): void => {
    if (!addresses || this.isClosed) return;
    this.addresses = addresses;
    this.#isConnected = true;
    if (this.#wantsBytes) this.read();
    this.user.connected();
  };

  #onRead = (bytes?: ArrayBuffer | null): void => {
    this.#isReading = false;
    if (this.isClosed) return;
    if (this.#isSecuring) {
      // Reject plaintext received during the upgrade, because it would be mistaken for TLS-protected data.
      if (bytes) this.close(unreadPlainBytes());
      else this.#afterPlainRead?.();
    } else if (bytes) this.#deliver(bytes);
    else if (bytes === null) {
      this.#hasEnded = true;
      this.user.ended();
    }
  };

  #deliver(bytes: ArrayBuffer): void {
    const { user } = this;
    this.#wantsBytes = false;
    let wantsMore = true;
    try {
      wantsMore = user.received(bytes);
    } finally {
      if (wantsMore && this.user === user) this.read();
    }
  }

  #onHandshake(upgrade: Upgrade, handshake: Handshake): void {
    if (this.isClosed) return;
    let fault: unknown;
    try {
      fault = upgrade.certificateError(handshake);
    } catch (error) {
      return void this.close(error);
    }
    if (fault && !upgrade.settings.acceptsAll) return void this.close(fault);
    this.#isSecuring = false;
    this.#handle.acceptPeer();
    if (this.#wantsBytes) this.read();
    this.user.secured(handshake, fault);
  }
}
