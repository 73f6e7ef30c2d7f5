// Validates the URL, subprotocols, close code and close reason passed to `WebSocket`.
import { usv } from "dgate:idl";

const SCHEMES: Record<string, string | undefined> = { "ws:": "ws:", "wss:": "wss:", "http:": "ws:", "https:": "wss:" };
const TOKEN = /^[!#$%&'*+\-.^_`|~0-9A-Za-z]+$/;
const RESERVED_CODES = [1004, 1005, 1006, 1015];
const MAX_REASON_BYTES = 123;

const syntaxError = (message: string) => new DOMException(`WebSocket: ${message}`, "SyntaxError");

/** Parses a WebSocket URL. Error messages omit the URL, because it may contain an API key. */
export function parseUrl(text: unknown): URL {
  if (!URL.canParse(usv(text))) throw syntaxError("the URL is invalid or not absolute");
  const url = new URL(usv(text));
  const scheme = SCHEMES[url.protocol];
  if (scheme === undefined) throw syntaxError("the URL must start with ws: or wss:");
  if (url.href.includes("#")) throw syntaxError("the URL must not have a fragment");
  return new URL(scheme + url.href.slice(url.protocol.length));
}

export function parseProtocols(value: unknown): string[] {
  if (value === undefined || value === null) return [];
  const isList = typeof value === "object" && Symbol.iterator in value;
  const protocols = isList ? Array.from(value as Iterable<unknown>, usv) : [usv(value)];
  if (!protocols.every((name) => TOKEN.test(name))) throw syntaxError("a subprotocol has an invalid name");
  if (new Set(protocols).size < protocols.length) throw syntaxError("a subprotocol is listed twice");
  return protocols;
}

export function validateCloseArguments(code: number | undefined, reason: string) {
  if (code === undefined) {
    if (reason !== "") throw new DOMException("WebSocket: a close reason needs a code", "InvalidAccessError");
    return;
  }
  if (!(code >= 1000 && code < 5000) || RESERVED_CODES.includes(code)) {
    throw new DOMException(`WebSocket: the close code ${code} is invalid or reserved`, "InvalidAccessError");
  }
  if (new TextEncoder().encode(reason).length > MAX_REASON_BYTES) {
    throw syntaxError(`the close reason is longer than ${MAX_REASON_BYTES} bytes`);
  }
}
