// Converts Node's TLS options, as passed to `tls.connect` and `startTls`, to native settings.
import { invalidType, nodeError, validateFunction } from "dgate:node/errors";
import { type Certificate, checkServerIdentity, peerCertificate } from "dgate:tcp/certificate";
import { unsupported } from "dgate:tcp/errors";
import type { Handshake, TlsSettings } from "dgate:tcp/native";

export interface TlsOptions {
  ca?: unknown;
  cert?: unknown;
  key?: unknown;
  pfx?: unknown;
  crl?: unknown;
  minVersion?: string;
  secureContext?: unknown;
  servername?: string;
  rejectUnauthorized?: boolean;
  checkServerIdentity?(host: string, certificate: Certificate): unknown;
  ALPNProtocols?: unknown;
}

/** The settings and certificate check for a TLS upgrade. */
export interface Upgrade {
  settings: TlsSettings;
  /** Returns the certificate verification error, if any. */
  certificateError(handshake: Handshake): unknown;
}

type Credentials = Pick<TlsSettings, "ca" | "cert" | "key" | "requiresTls13">;

function toText(value: unknown, name: string): string {
  if (typeof value === "string") return value;
  if (ArrayBuffer.isView(value)) return new TextDecoder().decode(value as Uint8Array);
  if (name === "key" && typeof value === "object" && value !== null && "pem" in value) return toText(value.pem, name);
  throw invalidType(`options.${name}`, "of type string or an instance of Buffer, TypedArray, or DataView", value);
}

function toPem(value: unknown, name: string): string | undefined {
  if (!value) return undefined;
  const blocks = [value].flat().map((item) => toText(item, name));
  return blocks.join("\n");
}

function credentialsOf(options: TlsOptions): Credentials {
  if (options.pfx) throw unsupported("the TLS option `pfx` is not supported: give `cert` and `key` in PEM");
  if (options.crl) throw unsupported("the TLS option `crl` is not supported: DGate checks no revocation lists");
  return {
    ca: toPem(options.ca, "ca"),
    cert: toPem(options.cert, "cert"),
    key: toPem(options.key, "key"),
    requiresTls13: options.minVersion === "TLSv1.3",
  };
}

export class SecureContext {
  readonly #credentials: Credentials;

  constructor(options?: TlsOptions) {
    this.#credentials = credentialsOf(options ?? {});
  }
  static credentialsOf(context: unknown): Credentials {
    if (context instanceof SecureContext) return context.#credentials;
    throw nodeError(TypeError, "ERR_TLS_INVALID_CONTEXT", "context must be a SecureContext");
  }
}

function toProtocols(value: unknown): string[] {
  if (!value) return [];
  if (!Array.isArray(value)) throw invalidType("options.ALPNProtocols", "an instance of Array", value);
  return value.map((name) => toText(name, "ALPNProtocols"));
}

/** Prepares a TLS upgrade. The certificate must match `options.servername`, or `host` by default. */
export function toUpgrade(options: TlsOptions, host: string): Upgrade {
  const { secureContext } = options;
  const name = options.servername || host;
  const checkName = options.checkServerIdentity ?? checkServerIdentity;
  validateFunction(checkName, "options.checkServerIdentity");
  // A custom `checkServerIdentity` replaces only host name verification, never chain verification.
  const hasCustomCheck = checkName !== checkServerIdentity;
  return {
    settings: {
      ...(secureContext ? SecureContext.credentialsOf(secureContext) : credentialsOf(options)),
      name: `${name}`,
      verifiesHostname: !hasCustomCheck,
      allowsInvalidCertificate: options.rejectUnauthorized === false,
      protocols: toProtocols(options.ALPNProtocols),
    },
    certificateError({ fault, chain }) {
      if (fault) return fault;
      return hasCustomCheck ? checkName(name, peerCertificate(chain, true)) : undefined;
    },
  };
}
