// Type declarations for the native socket and DNS functions in `handle.rs`.
import { natives } from "dgate:idl";

export interface Addresses {
  remoteAddress: string;
  remotePort: number;
  localAddress: string;
  localPort: number;
}

export interface TlsSettings {
  name: string;
  ca?: string;
  cert?: string;
  key?: string;
  requiresTls13: boolean;
  checksName: boolean;
  acceptsAll: boolean;
  protocols: string[];
}

export interface Handshake {
  /** The server's certificate chain, leaf first. */
  chain: ArrayBuffer[];
  /** Why the certificate would be rejected without `acceptsAll`. */
  fault?: Error;
  version: string;
  protocol?: string;
}

/**
 * A native socket. Its promises resolve to `undefined` if the socket closes first. Call `then` on them immediately, so
 * that the callback belongs to the engine and not to whichever request is running.
 */
export interface Handle {
  connect(host: string, port: number, family: number): Promise<Addresses | undefined>;
  /** Flushes queued writes in the background. Settles when the socket closes. */
  keep(): Promise<void>;
  /** Resolves to `null` at EOF. */
  read(): Promise<ArrayBuffer | null | undefined>;
  /** Like `end`, returns whether everything has been flushed. */
  write(chunk: string | ArrayBufferView | ArrayBuffer): boolean;
  end(): boolean;
  bytesWritten(): number;
  bytesTransferred(): number;
  /** Resolves to `false` if the socket closes first. */
  drained(): Promise<boolean>;
  isDrained(): boolean;
  /** Starts TLS with JSON-encoded `TlsSettings`. Later writes are withheld until `acceptPeer`. */
  secure(settings: string): Promise<Handshake | undefined>;
  acceptPeer(): void;
  close(): void;
}

export const native = natives<{
  socket(): Handle;
  lookup(host: string, family: number): Promise<string[]>;
  records(name: string, kind: "SRV" | "TXT"): Promise<unknown[]>;
  /** Returns JSON. */
  describeCertificate(der: ArrayBuffer): string;
}>("dgate:tcp/native");
