// The client side of `node:tls`: opens TLS connections and upgrades existing sockets.
import { validateString } from "dgate:node/errors";
import type { Any, Options } from "dgate:node/stream/state";
import { type Certificate, checkServerIdentity, peerCertificate } from "dgate:tcp/certificate";
import { socketClosed, unreadPlainBytes, unsupported } from "dgate:tcp/errors";
import type { ConnectionListener } from "dgate:tcp/link";
import type { Handshake } from "dgate:tcp/native";
import { createServer, Server } from "dgate:tcp/net";
import { Socket, toOptions } from "dgate:tcp/socket";
import { SecureContext, type TlsOptions, toUpgrade, type Upgrade } from "dgate:tcp/tls_options";

export { checkServerIdentity, createServer, SecureContext, Server };

export const DEFAULT_MIN_VERSION = "TLSv1.2";
export const DEFAULT_MAX_VERSION = "TLSv1.3";

export const createSecureContext = (options?: TlsOptions) => new SecureContext(options);

/** A constructor token, so that only `connect` can create a `TLSSocket`. */
const FROM_CONNECT = Symbol("from connect");

export class TLSSocket extends Socket {
  readonly encrypted = true;
  authorized = false;
  authorizationError: unknown = null;
  secureConnecting = true;
  alpnProtocol: string | false | null = null;
  servername: string;
  #upgrade: Upgrade;
  #handshake?: Handshake;
  /** A write or shutdown that is waiting for the plain socket to hand over its connection. */
  #afterHandover?: () => void;

  constructor(token: unknown, options: Options, upgrade: Upgrade) {
    if (token !== FROM_CONNECT) throw unsupported("`new TLSSocket` is not supported: call `tls.connect({ socket })`");
    super(options);
    this.#upgrade = upgrade;
    this.servername = upgrade.settings.name;
  }

  override _open(host: string, port: number, family: number): void {
    super._open(host, port, family);
    this._link?.startTls(this.#upgrade);
    if (this._readableState.reading) this._read();
  }

  /** Takes over a plain socket's connection after its pending writes have completed. */
  _takeOver(plain: Socket): void {
    this._partner = plain;
    plain._partner = this;
    this.connecting = plain.connecting;
    while (plain.writableCorked > 0) plain.uncork();
    if (plain._writableState.writing) plain.write("", (error: unknown) => error || this.#takeConnection(plain));
    else this.#takeConnection(plain);
  }

  #takeConnection(plain: Socket): void {
    const connection = plain._link;
    if (!connection || connection.isClosed) return void this.destroy(socketClosed());
    if (plain.readableLength > 0) return void this.destroy(unreadPlainBytes());
    plain._link = undefined;
    this._link = connection;
    this.connecting = plain.connecting;
    connection.listener = this._user();
    connection.startTls(this.#upgrade);
    if (this._readableState.reading) this._read();
    else if (!this.isPaused()) this.read(0);
    this.#afterHandover?.();
  }

  override _write(chunk: Any, encoding: string, done: Any): void {
    if (!this._link && this._partner) this.#afterHandover = () => super._write(chunk, encoding, done);
    else super._write(chunk, encoding, done);
  }

  override _final(done: Any): void {
    if (!this._link && this._partner) this.#afterHandover = () => super._final(done);
    else super._final(done);
  }

  override _user(): ConnectionListener {
    return {
      ...super._user(),
      tlsEstablished: (handshake, certificateError) => this.#onTlsEstablished(handshake, certificateError),
    };
  }

  override _onConnected(): void {
    this._partner?._onConnected();
    super._onConnected();
  }

  #onTlsEstablished(handshake: Handshake, certificateError: Any): void {
    this.#handshake = handshake;
    this.secureConnecting = false;
    this.authorized = !certificateError;
    this.authorizationError = certificateError ? certificateError.code || certificateError.message : null;
    this.alpnProtocol = handshake.protocol ?? false;
    this.emit("secure");
    this.emit("secureConnect");
  }

  getPeerCertificate(withIssuers = false): Certificate {
    return peerCertificate(this.#handshake?.chain ?? [], withIssuers);
  }
  getProtocol(): string | null {
    return this.#handshake?.version ?? null;
  }
  // Sessions are never resumed, so that every connection verifies a certificate.
  isSessionReused(): boolean {
    return false;
  }
  getSession(): undefined {
    return undefined;
  }
}

export function connect(...args: unknown[]): TLSSocket {
  const [address, listener] = toOptions(args);
  // In `connect(port, host, options)`, further options follow the address.
  const options: Options = Object.assign({}, address, ...args.slice(1).filter((arg) => typeof arg === "object"));
  const plain = options.socket;
  if (plain && (!(plain instanceof Socket) || plain instanceof TLSSocket))
    throw unsupported("the option `socket` must be a plain socket of `node:net`");
  const host = options.host || plain?._link?.host || "localhost";
  validateString(host, "options.host");
  const socket = new TLSSocket(FROM_CONNECT, options, toUpgrade(options, host));
  if (listener) socket.once("secureConnect", listener);
  if (options.timeout) socket.setTimeout(options.timeout);
  if (plain) socket._takeOver(plain);
  else socket.connect(options);
  return socket;
}

export default {
  ...{ checkServerIdentity, connect, createSecureContext, createServer },
  ...{ DEFAULT_MAX_VERSION, DEFAULT_MIN_VERSION, SecureContext, Server, TLSSocket },
};
