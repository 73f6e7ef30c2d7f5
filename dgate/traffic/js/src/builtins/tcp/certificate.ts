// Peer certificate objects and host name verification (`checkServerIdentity`) for `node:tls`.
import { Buffer } from "dgate:node/buffer";
import { isIP, parseIPv6 } from "dgate:tcp/address";
import { native } from "dgate:tcp/native";

export interface Certificate {
  subject?: Record<string, string | string[]>;
  issuer?: Record<string, string | string[]>;
  subjectaltname?: string;
  issuerCertificate?: Certificate;
  pubkey?: Uint8Array;
  raw?: Uint8Array;
}

function describe(der: ArrayBuffer): Certificate {
  const fields = JSON.parse(native.describeCertificate(der));
  if (fields.pubkey) fields.pubkey = Buffer.from(fields.pubkey, "base64");
  return { ...fields, raw: Buffer.from(der.slice(0)) };
}

/** Returns the leaf certificate. If `withIssuers` is set, `issuerCertificate` links each certificate to the next. */
export function peerCertificate(chain: ArrayBuffer[], withIssuers: boolean): Certificate {
  const certificates = chain.slice(0, withIssuers ? undefined : 1).map(describe);
  if (withIssuers) {
    for (const [index, certificate] of certificates.entries()) {
      const isSelfSigned = JSON.stringify(certificate.subject) === JSON.stringify(certificate.issuer);
      const issuer = isSelfSigned ? certificate : certificates[index + 1];
      if (issuer) certificate.issuerCertificate = issuer;
    }
  }
  return certificates[0] ?? {};
}

const labelsOf = (name: string) => name.toLowerCase().replace(/\.$/, "").split(".");

/** Matches a host name. A wildcard must be the entire first label, followed by at least two more labels. */
function matchesName(host: string, pattern: string): boolean {
  const labels = labelsOf(host);
  const expected = labelsOf(pattern);
  if (labels.length !== expected.length || labels.includes("")) return false;
  return expected.every(
    (label, index) => label === labels[index] || (label === "*" && index === 0 && expected.length > 2),
  );
}

const isSameAddress = (a: string, b: string) => `${parseIPv6(a) ?? a}` === `${parseIPv6(b) ?? b}`;

/** Explains why a certificate does not match a host. Returns `undefined` if it matches. */
function mismatch(host: string, certificate: Certificate): string | undefined {
  const names = certificate.subjectaltname?.split(", ") ?? [];
  const ofKind = (kind: string) => names.filter((name) => name.startsWith(kind)).map((name) => name.slice(kind.length));
  if (isIP(host)) {
    const addresses = ofKind("IP Address:");
    if (addresses.some((address) => isSameAddress(host, address))) return undefined;
    return `IP: ${host} is not in the cert's list: ${addresses.join(", ")}`;
  }
  const patterns = ofKind("DNS:");
  if (patterns.length > 0) {
    if (patterns.some((pattern) => matchesName(host, pattern))) return undefined;
    return `Host: ${host}. is not in the cert's altnames: ${certificate.subjectaltname}`;
  }
  const commonName = certificate.subject?.CN;
  if (!commonName) return "Cert does not contain a DNS name";
  if ([commonName].flat().some((pattern) => matchesName(host, pattern))) return undefined;
  return `Host: ${host}. is not cert's CN: ${commonName}`;
}

export function checkServerIdentity(host: string, cert: Certificate): Error | undefined {
  const reason = mismatch(`${host}`, cert);
  if (reason === undefined) return undefined;
  const error = new Error(`Hostname/IP does not match certificate's altnames: ${reason}`);
  return Object.assign(error, { code: "ERR_TLS_CERT_ALTNAME_INVALID", reason, host, cert });
}
