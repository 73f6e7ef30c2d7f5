// Type declarations for the native socket and DNS functions in `handle.rs`.
import { natives } from "dgate:idl";

/** The two endpoints of an established connection. */
export interface Addresses {
  remoteAddress: string;
  remotePort: number;
  localAddress: string;
  localPort: number;
}

/** The settings for a client TLS handshake. */
export interface TlsSettings {
  /** The server name, used for SNI and host name verification. */
  name: string;
  /** The trusted CA certificates, in PEM format. */
  ca?: string;
  /** The client certificate, in PEM format. */
  cert?: string;
  /** The client certificate's private key, in PEM format. */
  key?: string;
  requiresTls13: boolean;
  /** Whether the server's certificate must match `name`. */
  verifiesHostname: boolean;
  /** Whether to continue the handshake even if certificate verification fails. */
  allowsInvalidCertificate: boolean;
  /** The ALPN protocols to offer. */
  protocols: string[];
}

/** The result of a TLS handshake. */
export interface Handshake {
  /** The server's certificate chain, leaf first. */
  chain: ArrayBuffer[];
  /** The certificate verification error that was ignored because of `allowsInvalidCertificate`. */
  fault?: Error;
  /** The negotiated TLS version, such as "TLSv1.3". */
  version: string;
  /** The negotiated ALPN protocol. */
  protocol?: string;
}

/**
 * A native socket. Its promises resolve to `undefined` if the socket closes first.
 *
 * Call `then` on these promises immediately. A socket can outlive the request that opened it, and a callback that is
 * attached later would run on behalf of the current request instead of the socket's owner.
 */
export interface Handle {
  /** Resolves the host and connects. `family` is the IP version: 4, 6, or 0 for either. */
  connect(host: string, port: number, family: number): Promise<Addresses | undefined>;
  /** Sends queued writes in the background. Resolves when the socket closes, and rejects if a write fails. */
  runWriteLoop(): Promise<void>;
  /** Reads the next chunk. Resolves to `null` at EOF. */
  read(): Promise<ArrayBuffer | null | undefined>;
  /** Sends or queues a chunk. Returns whether the write queue is empty. */
  write(chunk: string | ArrayBufferView | ArrayBuffer): boolean;
  /** Shuts down the write half after the queued writes. Returns whether the shutdown has completed. */
  end(): boolean;
  /** Returns the number of bytes passed to `write`, including queued bytes. */
  bytesWritten(): number;
  /** Returns the total number of bytes sent and received. */
  bytesTransferred(): number;
  /** Resolves to `true` when the write queue is empty, or to `false` if the socket closes first. */
  drained(): Promise<boolean>;
  /** Returns whether all writes, and any requested shutdown, have completed. */
  isDrained(): boolean;
  /** Starts TLS with JSON-encoded `TlsSettings`. Later writes are withheld until `acceptCertificate`. */
  startTls(settings: string): Promise<Handshake | undefined>;
  /** Completes the TLS upgrade once the caller has checked the certificate, and sends the withheld writes. */
  acceptCertificate(): void;
  /** Closes the socket immediately and discards queued writes. */
  close(): void;
}

export const native = natives<{
  /** Creates an unconnected socket. */
  socket(): Handle;
  /** Resolves a host name to IP addresses. */
  lookup(host: string, family: number): Promise<string[]>;
  /** Looks up DNS records. */
  records(name: string, kind: "SRV" | "TXT"): Promise<unknown[]>;
  /** Parses a DER certificate and returns the fields of Node's `getPeerCertificate` as JSON. */
  describeCertificate(der: ArrayBuffer): string;
}>("dgate:tcp/native");
