// PEM (RFC 7468), and the DER key and signature formats that Web Crypto does not support. Keys are converted to and
// from PKCS#8 and SPKI; the native functions validate the key material.
import { Buffer } from "dgate:node/buffer";
import { nodeError } from "dgate:node/errors";

const INTEGER = 0x02;
const BIT_STRING = 0x03;
const OCTET_STRING = 0x04;
const OID = 0x06;
const SEQUENCE = 0x30;
/** The context-specific tag `[0]`, which marks a certificate's version or a SEC 1 key's curve. */
const CONTEXT_0 = 0xa0;

/** Object identifiers in hex. */
export const RSA = "2a864886f70d010101";
export const EC = "2a8648ce3d0201";

export type KeyType = "public" | "private";

/** A key in SPKI or PKCS#8. */
export interface EncodedKey {
  type: KeyType;
  der: Uint8Array;
}

interface Element {
  tag: number;
  content: Uint8Array;
  encoded: Uint8Array;
}

export const invalidKey = (reason: string) => nodeError(Error, "ERR_OSSL_UNSUPPORTED", `Invalid key: ${reason}`);
const invalidDer = () => invalidKey("the DER encoding is invalid");
const hex = (bytes: Uint8Array) => Buffer.from(bytes).toString("hex");

function parseElements(bytes: Uint8Array): Element[] {
  const found: Element[] = [];
  for (let at = 0; at < bytes.length;) {
    let start = at + 2;
    let length = bytes[at + 1];
    if (length === 0x81) length = bytes[start++];
    else if (length === 0x82) length = bytes[start++] * 256 + bytes[start++];
    else if (length >= 0x80) throw invalidDer();
    const end = start + length;
    if (!(end <= bytes.length)) throw invalidDer();
    found.push({ tag: bytes[at], content: bytes.subarray(start, end), encoded: bytes.subarray(at, end) });
    at = end;
  }
  return found;
}

function content(element: Element | undefined, tag: number): Uint8Array {
  if (element?.tag !== tag) throw invalidDer();
  return element.content;
}

const parseSequence = (element?: Element) => parseElements(content(element, SEQUENCE));
const parseOuterSequence = (bytes: Uint8Array) => parseSequence(parseElements(bytes)[0]);

function encodeElement(tag: number, ...parts: Uint8Array[]): Uint8Array {
  const length = parts.reduce((sum, part) => sum + part.length, 0);
  if (length > 0xffff) throw invalidDer();
  const size = length < 0x80 ? [length] : length < 0x100 ? [0x81, length] : [0x82, length >> 8, length & 0xff];
  return Buffer.concat([Uint8Array.of(tag, ...size), ...parts]);
}

function trimLeadingZeros(number: Uint8Array): Uint8Array {
  const start = number.findIndex((byte) => byte !== 0);
  return number.subarray(start < 0 ? number.length : start);
}

function encodeInteger(number: Uint8Array): Uint8Array {
  const digits = trimLeadingZeros(number);
  return encodeElement(INTEGER, new Uint8Array(digits[0] < 0x80 ? 0 : 1), digits);
}

const encodeOid = (name: string) => encodeElement(OID, Buffer.from(name, "hex"));
const rsaIdentifier = () => encodeElement(SEQUENCE, encodeOid(RSA), encodeElement(0x05));
const encodePkcs8 = (identifier: Uint8Array, key: Uint8Array) =>
  encodeElement(SEQUENCE, encodeInteger(new Uint8Array(1)), identifier, encodeElement(OCTET_STRING, key));

/** Returns a SEC 1 key's fields without the curve, which PKCS#8 stores in the outer structure. */
const withoutCurve = (key: Uint8Array) =>
  parseOuterSequence(key).flatMap((part) => (part.tag === CONTEXT_0 ? [] : [part.encoded]));

/** Converts a key from the given container format to SPKI or PKCS#8. */
export function fromDer(container: string, der: Uint8Array): EncodedKey {
  switch (container) {
    case "spki":
      return { type: "public", der };
    case "pkcs8":
      return { type: "private", der };
    case "pkcs1":
      if (parseOuterSequence(der).length > 2) return { type: "private", der: encodePkcs8(rsaIdentifier(), der) };
      return {
        type: "public",
        der: encodeElement(SEQUENCE, rsaIdentifier(), encodeElement(BIT_STRING, new Uint8Array(1), der)),
      };
    case "sec1": {
      const identifier = encodeElement(SEQUENCE, encodeOid(EC), content(parseOuterSequence(der)[2], CONTEXT_0));
      return { type: "private", der: encodePkcs8(identifier, encodeElement(SEQUENCE, ...withoutCurve(der))) };
    }
    case "x509": {
      const fields = parseSequence(parseOuterSequence(der)[0]);
      return {
        type: "public",
        der: encodeElement(SEQUENCE, content(fields[fields[0]?.tag === CONTEXT_0 ? 6 : 5], SEQUENCE)),
      };
    }
    default:
      throw nodeError(
        TypeError,
        "ERR_INVALID_ARG_VALUE",
        "The type of a key in DER must be pkcs8, spki, pkcs1 or sec1",
      );
  }
}

const CONTAINERS = new Map([
  ["PUBLIC KEY", "spki"],
  ["PRIVATE KEY", "pkcs8"],
  ["RSA PUBLIC KEY", "pkcs1"],
  ["RSA PRIVATE KEY", "pkcs1"],
  ["EC PRIVATE KEY", "sec1"],
  ["CERTIFICATE", "x509"],
]);

/** Parses the first PEM block that can provide a key of the given type. */
export function fromPem(text: string, type: KeyType): EncodedKey {
  for (const block of text.split("-----BEGIN ").slice(1)) {
    const [label, body, end] = block.split("-----", 3);
    if (end !== `END ${label}` || (type === "private" && !label.endsWith("PRIVATE KEY"))) continue;
    if (label.startsWith("ENCRYPTED") || body.includes("Proc-Type:")) {
      throw invalidKey("keys with a passphrase are not supported: decrypt it with `openssl pkey`");
    }
    if (body.includes("\\n")) throw invalidKey("the input contains \\n: replace it with line breaks");
    const container = CONTAINERS.get(label);
    if (container) return fromDer(container, Buffer.from(body, "base64"));
  }
  throw invalidKey(`the input contains no ${type} key in PEM`);
}

export function toPem(label: string, der: Uint8Array): string {
  const lines = Buffer.from(der)
    .toString("base64")
    .replace(/.{1,64}/g, "$&\n");
  return `-----BEGIN ${label}-----\n${lines}-----END ${label}-----\n`;
}

/** Extracts the algorithm OID, the curve OID and the algorithm-specific key bytes. */
export function parseContainer({ type, der }: EncodedKey): { algorithm: string; curve: string; key: Uint8Array } {
  const [identifier, key] = parseOuterSequence(der).slice(type === "private" ? 1 : 0);
  const [algorithm, parameters] = parseSequence(identifier);
  return {
    algorithm: hex(content(algorithm, OID)),
    curve: parameters?.tag === OID ? hex(parameters.content) : "",
    key: type === "private" ? content(key, OCTET_STRING) : content(key, BIT_STRING).subarray(1),
  };
}

export function rsaDetails(encoded: EncodedKey): { modulusLength: number; publicExponent: bigint } {
  const [n, e] = parseOuterSequence(parseContainer(encoded).key).slice(encoded.type === "private" ? 1 : 0);
  const modulus = trimLeadingZeros(content(n, INTEGER));
  return {
    modulusLength: modulus.length * 8 + 24 - Math.clz32(modulus[0]),
    publicExponent: BigInt(`0x0${hex(content(e, INTEGER))}`),
  };
}

/** Converts an EC private key to the SEC 1 format, which includes the curve. */
export function toSec1(encoded: EncodedKey): Uint8Array {
  const { curve, key } = parseContainer(encoded);
  const parts = withoutCurve(key);
  parts.splice(2, 0, encodeElement(CONTEXT_0, encodeOid(curve)));
  return encodeElement(SEQUENCE, ...parts);
}

/** Converts an ECDSA signature from IEEE P1363 to DER. */
export function signatureToDer(p1363: Uint8Array): Uint8Array {
  const size = p1363.length / 2;
  return encodeElement(SEQUENCE, encodeInteger(p1363.subarray(0, size)), encodeInteger(p1363.subarray(size)));
}

/**
 * Converts an ECDSA signature from DER to IEEE P1363. `size` is the coordinate size in bytes. Returns an empty array if
 * the signature is malformed.
 */
export function signatureFromDer(der: Uint8Array, size: number): Uint8Array {
  const p1363 = new Uint8Array(2 * size);
  try {
    for (const [index, number] of parseOuterSequence(der).entries()) {
      const digits = trimLeadingZeros(number.content);
      p1363.set(digits, (index + 1) * size - digits.length);
    }
  } catch {
    return new Uint8Array(0);
  }
  // Accept only the minimal encoding, to prevent signature malleability.
  return hex(signatureToDer(p1363)) === hex(der) ? p1363 : new Uint8Array(0);
}
