// The `cloudflare:sockets` module: exposes a `TcpConnection` as a pair of web streams.
import { load, tag } from "dgate:idl";
import { socketClosed, unreadPlainBytes } from "dgate:tcp/errors";
import { type ConnectionListener, TcpConnection } from "dgate:tcp/link";
import type { TlsOptions } from "dgate:tcp/tls_options";

interface SocketOptions {
  secureTransport?: string;
  allowHalfOpen?: boolean;
}

interface SocketInfo {
  remoteAddress: string;
  localAddress: string;
}

/** The number of unsent bytes at which the writer gets backpressure. */
const WRITE_HIGH_WATER_MARK = 64 * 1024;

const toUpgrade = (options: TlsOptions, host: string) =>
  load<typeof import("dgate:tcp/tls_options")>("dgate:tcp/tls_options").toUpgrade(options, host);

const formatAddress = (host: string, port: number) => (host.includes(":") ? `[${host}]:${port}` : `${host}:${port}`);

/** Creates a promise whose rejection is marked as handled, because the streams report the same error. */
function createHandledPromise<T>(): PromiseWithResolvers<T> {
  const resolvers = Promise.withResolvers<T>();
  resolvers.promise.catch(() => {});
  return resolvers;
}

class Socket {
  readonly readable: ReadableStream<Uint8Array>;
  readonly writable: WritableStream<BufferSource>;
  readonly secureTransport: string;
  upgraded = false;
  readonly #connection: TcpConnection;
  readonly #allowsHalfOpen: boolean;
  readonly #opened = createHandledPromise<SocketInfo>();
  readonly #closed = createHandledPromise<void>();
  #input!: ReadableByteStreamController;
  #output!: WritableStreamDefaultController;
  #hasInputEnded = false;
  #hasOutputEnded = false;
  #isClosing = false;
  /** Whether the connection has unsent bytes. */
  #hasUnsentBytes = false;
  /** The number of writes that have not completed. */
  #pendingWrites = 0;
  /** The error with which further writes fail. */
  #writeError?: Error;

  constructor(
    secureTransport: string,
    allowsHalfOpen: boolean,
    getConnection: (listener: ConnectionListener) => TcpConnection,
  ) {
    this.secureTransport = secureTransport;
    this.#allowsHalfOpen = allowsHalfOpen;
    this.#connection = getConnection({
      connected: () => secureTransport === "on" || this.#onOpened(),
      tlsEstablished: () => this.#onOpened(),
      received: (bytes) => this.#onBytes(bytes),
      ended: () => this.#onInputEnded(),
      closed: (error) => this.#onClosed(error),
    });
    const source: UnderlyingByteSource = {
      type: "bytes",
      start: (controller) => {
        this.#input = controller;
      },
      pull: () => this.#connection.read(),
      cancel: () => this.#onInputCancelled(),
    };
    // Read one chunk ahead, in order to detect EOF.
    this.readable = new ReadableStream(source, { highWaterMark: 1 });
    const sink: UnderlyingSink<BufferSource> = {
      start: (controller) => {
        this.#output = controller;
      },
      write: () => (this.#hasUnsentBytes ? this.#waitForDrain().then(() => this.#onSent()) : this.#onSent()),
      close: () => this.#endOutput(),
      abort: () => (this.upgraded ? undefined : this.#connection.close()),
    };
    // Send from `size`, which runs synchronously on `write`, so that `close` and `startTls` are ordered after all
    // earlier chunks.
    this.writable = new WritableStream(sink, {
      highWaterMark: WRITE_HIGH_WATER_MARK,
      size: (chunk) => this.#send(chunk),
    });
  }

  get opened(): Promise<SocketInfo> {
    return this.#opened.promise;
  }
  get closed(): Promise<void> {
    return this.#closed.promise;
  }

  /** Flushes pending writes and closes both directions. */
  close(): Promise<void> {
    // Errors are only reported through `closed`.
    const done = this.closed.catch(() => {});
    if (this.upgraded || this.#isClosing) return done;
    this.#isClosing = true;
    this.#rejectWrites("the socket is closed");
    const connection = this.#connection;
    // Do not wait for the connection to open if there is nothing to send.
    if ((!connection.addresses && !this.#hasUnsentBytes) || connection.end()) connection.close();
    else connection.whenDrained(() => connection.close());
    return done;
  }

  startTls(rawOptions?: TlsOptions & { expectedServerHostname?: string }): Socket {
    if (this.secureTransport !== "starttls")
      throw new TypeError("startTls needs a plain socket that was opened with `secureTransport: 'starttls'`");
    if (this.upgraded) throw new TypeError("startTls was already called on this socket");
    const connection = this.#connection;
    if (connection.isClosed || this.#isClosing) throw new TypeError("startTls was called on a closed socket");
    const options = rawOptions ?? {};
    const upgrade = toUpgrade(options, options.expectedServerHostname ?? connection.host);
    const hasUnreadBytes = (this.#input.desiredSize ?? 0) < 1;
    this.upgraded = true;
    const tlsSocket = new Socket("on", this.#allowsHalfOpen, (listener) => Object.assign(connection, { listener }));
    if (hasUnreadBytes) connection.close(unreadPlainBytes());
    else connection.startTls(upgrade);
    this.#endInput();
    this.#rejectWrites("this socket was upgraded: use the one that startTls has returned");
    // The `postgres` package awaits `closed` and expects the new writer to be ready by then.
    tlsSocket.opened.then(this.#opened.resolve, this.#opened.reject).then(() => this.#closed.resolve());
    return tlsSocket;
  }

  #send(chunk: BufferSource): number {
    if (this.#writeError) throw this.#writeError;
    if (!ArrayBuffer.isView(chunk) && !(chunk instanceof ArrayBuffer))
      throw new TypeError("a socket accepts only bytes: encode strings with a TextEncoder");
    this.#hasUnsentBytes = !this.#connection.write(chunk);
    this.#pendingWrites++;
    return chunk.byteLength;
  }

  #onSent(): void {
    this.#pendingWrites--;
    this.#failOutputIfIdle();
  }

  /** Makes further writes fail. Pending writes still complete. */
  #rejectWrites(reason: string): void {
    this.#writeError ??= new TypeError(reason);
    this.#failOutputIfIdle();
  }

  #failOutputIfIdle(): void {
    if (this.#writeError && this.#pendingWrites === 0) this.#output.error(this.#writeError);
  }

  #waitForDrain(): Promise<void> {
    return new Promise((resolve, reject) => {
      this.#connection.whenDrained((error) => {
        this.#hasUnsentBytes = false;
        if (error) reject(error);
        else resolve();
      });
    });
  }

  async #endOutput(): Promise<void> {
    if (this.upgraded) return;
    if (!this.#connection.isClosed && !this.#connection.end()) await this.#waitForDrain();
    this.#hasOutputEnded = true;
    if (this.#hasInputEnded) this.#connection.close();
  }

  #endInput(): void {
    if (this.#hasInputEnded) return;
    this.#hasInputEnded = true;
    this.#input.close();
    this.#input.byobRequest?.respond(0);
  }

  #onOpened(): void {
    const { addresses } = this.#connection;
    if (!addresses) return;
    this.#opened.resolve({
      remoteAddress: formatAddress(addresses.remoteAddress, addresses.remotePort),
      localAddress: formatAddress(addresses.localAddress, addresses.localPort),
    });
  }

  #onBytes(bytes: ArrayBuffer): boolean {
    if (!this.#hasInputEnded) this.#input.enqueue(new Uint8Array(bytes));
    return false;
  }

  #onInputEnded(): void {
    this.#endInput();
    if (this.#hasOutputEnded || !this.#allowsHalfOpen) this.close();
  }

  #onInputCancelled(): void {
    this.#hasInputEnded = true;
    this.#onInputEnded();
  }

  #onClosed(error: unknown): void {
    this.#opened.reject(error ?? socketClosed());
    if (error) {
      this.#closed.reject(error);
      this.#input.error(error);
      this.#output.error(error);
      return;
    }
    this.#endInput();
    this.#closed.resolve();
    this.#rejectWrites("the socket is closed");
  }
}
tag(Socket);

function toAddress(address: unknown): { host: string; port: number } {
  const [, hostname, digits] = typeof address === "string" ? (/^(.+):(\d+)$/.exec(address) ?? []) : [];
  const parts = Object(typeof address === "string" ? { hostname, port: digits } : address);
  const port = Number(parts.port);
  if (typeof parts.hostname !== "string" || !Number.isInteger(port) || port < 1 || port > 65535)
    throw new TypeError("connect needs `host:port` or `{ hostname, port }`, with a port from 1 to 65535");
  return { host: parts.hostname.replace(/^\[(.*)\]$/, "$1"), port };
}

export function connect(address: unknown, options?: SocketOptions): Socket {
  const { host, port } = toAddress(address);
  const secureTransport = options?.secureTransport ?? "off";
  if (!["off", "on", "starttls"].includes(secureTransport))
    throw new TypeError(`secureTransport must be "off", "on" or "starttls", and not "${secureTransport}"`);
  return new Socket(secureTransport, Boolean(options?.allowHalfOpen), (listener) => {
    const connection = new TcpConnection(host, port, 0, listener);
    if (secureTransport === "on") connection.startTls(toUpgrade({}, host));
    return connection;
  });
}
