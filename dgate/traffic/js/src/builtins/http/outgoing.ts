// `http.OutgoingMessage`: the headers that `ClientRequest` and `ServerResponse` have in common.
import { validateHeaderName, validateHeaderValue } from "dgate:http/options";
import { nodeError } from "dgate:node/errors";
import { streamClass } from "dgate:node/stream/base";
import type { Any, Options } from "dgate:node/stream/state";
import { Writable, WritableMethods } from "dgate:node/stream/writable";

export type HeaderValue = string | number | string[];

export const headersSentError = (action: string) =>
  nodeError(Error, "ERR_HTTP_HEADERS_SENT", `Cannot ${action} headers after they are sent`);

export class OutgoingMethods extends WritableMethods {
  declare headersSent: boolean;
  /** By lowercase name. */
  declare _headerValues: Map<string, HeaderValue>;

  setHeader(name: string, value: HeaderValue): this {
    if (this.headersSent) throw headersSentError("set");
    validateHeaderName(name);
    validateHeaderValue(name, value);
    this._headerValues.set(name.toLowerCase(), value);
    return this;
  }
  setHeaders(headers: Headers | Map<string, HeaderValue>): this {
    for (const [name, value] of headers) this.setHeader(name, value);
    const cookies = headers instanceof Headers ? headers.getSetCookie() : [];
    return cookies.length > 0 ? this.setHeader("set-cookie", cookies) : this;
  }
  appendHeader(name: string, value: HeaderValue): this {
    return this.setHeader(name, [this.getHeader(name) ?? [], value].flat().map(String));
  }
  getHeader(name: string): HeaderValue | undefined {
    return this._headerValues.get(name.toLowerCase());
  }
  getHeaders(): Record<string, HeaderValue> {
    return Object.fromEntries(this._headerValues);
  }
  getHeaderNames(): string[] {
    return [...this._headerValues.keys()];
  }
  getRawHeaderNames(): string[] {
    return this.getHeaderNames();
  }
  hasHeader(name: string): boolean {
    return this._headerValues.has(name.toLowerCase());
  }
  removeHeader(name: string): void {
    this._headerValues.delete(name.toLowerCase());
  }

  /** Sets the headers of an object, or of a list of names and values, which may repeat a name. */
  _addHeaders(headers: object | undefined): void {
    if (!Array.isArray(headers)) {
      for (const [name, value] of Object.entries(headers ?? {})) this.setHeader(name, value);
      return;
    }
    const list = Array.isArray(headers[0]) ? headers.flat() : headers;
    for (let at = 0; at < list.length; at += 2) this.removeHeader(list[at]);
    for (let at = 0; at < list.length; at += 2) this.appendHeader(list[at], list[at + 1]);
  }
}

export const OutgoingMessage = streamClass(
  function OutgoingMessage(this: Any, options?: Options): void {
    Reflect.apply(Writable, this, [options]);
    this.headersSent = false;
    this._headerValues = new Map();
  },
  Writable,
  OutgoingMethods,
);
