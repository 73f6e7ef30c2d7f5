// `http.ClientRequest`, a writable stream on top of the gateway's HTTP client. A request that cannot be sent exactly as
// specified fails instead of being normalized.
import { RequestSocket } from "dgate:http/agent";
import { checkOptions, originOf, readArguments, validateHeaderName } from "dgate:http/options";
import { OutgoingMessage } from "dgate:http/outgoing";
import type { ReceivedResponse } from "dgate:http/over_socket";
import { type IncomingMessage, receivedMessage } from "dgate:http/response";
import { load, natives } from "dgate:idl";
import { Buffer } from "dgate:node/buffer";
import { abortError, nodeError } from "dgate:node/errors";
import { type Any, type Callback, nextTick, type Options } from "dgate:node/stream/state";
import { unsupported } from "dgate:tcp/errors";
import { FixedLengthStream, IdentityTransformStream } from "dgate:web/identity";

const { send } = natives<{
  send(method: string, target: string, url: string, init: RequestInit): Promise<Response>;
}>("dgate:http/request");

/** Maps `fetch` error codes to Node error codes, which SDKs use to decide whether to retry. */
const ERROR_CODES: Record<string, string> = {
  forbidden: "ERR_ACCESS_DENIED",
  upstream_connect_failed: "ECONNREFUSED",
  outbound_proxy_failed: "ERR_PROXY_TUNNEL",
  upstream_connect_timeout: "ETIMEDOUT",
  upstream_reset: "ECONNRESET",
};

/** Implements `http.request` and `https.request`. `agent` is the module's default agent. */
export function requestWith(protocol: string, agent: unknown, args: unknown[]): ClientRequest {
  const [options, listener] = readArguments(args);
  if (options.protocol && options.protocol !== protocol) {
    const message = `Protocol "${options.protocol}" not supported. Expected "${protocol}"`;
    throw nodeError(TypeError, "ERR_INVALID_PROTOCOL", message);
  }
  return new ClientRequest({ ...options, protocol, agent: options.agent ?? agent }, listener);
}

export class ClientRequest extends OutgoingMessage {
  readonly socket = new RequestSocket((error) => this.destroy(error));
  readonly method: string;
  readonly protocol: string;
  readonly host: string;
  path: string;
  aborted = false;
  res?: IncomingMessage;
  readonly #origin: URL;
  readonly #options: Options;
  /** The socket of a request that does not use the gateway's client, until an upgrade takes it over. */
  #connection?: Any;
  readonly #abort = new AbortController();
  #body?: WritableStreamDefaultWriter<Uint8Array>;
  /** Whether the entire body was passed to `end`, so that it does not need to be streamed. */
  #hasWholeBody = false;
  #bytesWritten = 0;
  /** The names of the headers whose values are sent on one line. */
  readonly #singleLineHeaders: string[];
  readonly #joinsDuplicates: boolean;

  constructor(...args: unknown[]) {
    super({ autoDestroy: false });
    const [options, listener] = readArguments(args);
    options.protocol ??= "http:";
    this.#origin = originOf(options);
    this.#options = options;
    this._addHeaders(options.headers);
    checkOptions(options, this.#origin, this.#usesSocket);
    this.method = (options.method || "GET").toUpperCase();
    if (this.#usesSocket) validateHeaderName(this.method, "Method");
    this.protocol = options.protocol;
    this.host = this.#origin.hostname;
    this.path = options.path || "/";
    if (/[^\x21-\xff]/.test(this.path))
      throw nodeError(TypeError, "ERR_UNESCAPED_CHARACTERS", "Request path contains unescaped characters");
    this.#singleLineHeaders = ["cookie", ...(options.uniqueHeaders ?? [])].map((name) => name.toLowerCase());
    this.#joinsDuplicates = !!options.joinDuplicateHeaders;
    if (options.auth && !this.hasHeader("authorization"))
      this.setHeader("authorization", `Basic ${Buffer.from(options.auth).toString("base64")}`);
    if (listener) this.once("response", listener);
    if (options.signal) this.#abortOn(options.signal);
    this.socket.on("timeout", () => {
      this.emit("timeout");
      this.res?.emit("timeout");
    });
    this.setTimeout(options.timeout ?? options.agent?.options?.timeout ?? 0);
    nextTick(() => {
      if (this.destroyed) return;
      this.emit("socket", this.socket);
      if (this.hasHeader("expect")) this.emit("continue");
    });
  }

  get #usesSocket(): boolean {
    return typeof this.#options.createConnection === "function" || this.hasHeader("upgrade");
  }

  flushHeaders(): void {
    if (this.headersSent) return;
    const declaresBody = this.hasHeader("content-length") || this.hasHeader("transfer-encoding");
    if (!declaresBody && (this.method === "GET" || this.method === "HEAD")) this.#send(null);
    else this.#sendStream();
  }
  setTimeout(timeout: number, listener?: Callback): this {
    if (listener) this.once("timeout", listener);
    this.socket.setTimeout(timeout);
    return this;
  }
  setNoDelay(): void {}
  setSocketKeepAlive(): void {}
  abort(): void {
    if (!this.aborted) nextTick(() => this.emit("abort"));
    this.aborted = true;
    this.destroy();
  }

  end(chunk?: Any, encoding?: Any, callback?: Callback): this {
    this.#hasWholeBody = !this.headersSent && this.writableLength === 0 && !this.hasHeader("transfer-encoding");
    return super.end(chunk, encoding, callback);
  }

  _write(chunk: Any, _: string, done: Callback): void {
    if (chunk.length === 0) return void done();
    this.#bytesWritten += chunk.length;
    const error = this.#bodyError(this.#hasWholeBody);
    if (error) return void this.#fail(error, done);
    if (this.#hasWholeBody) this.#send(chunk);
    else if (!this.headersSent) this.#sendStream();
    this.#afterWrite(this.#body?.write(chunk), done);
  }

  _final(done: Callback): void {
    const error = this.#lengthError(true);
    if (error) return void this.#fail(error, done);
    if (!this.headersSent) this.#send(null);
    this.#afterWrite(this.#body?.close(), done);
  }

  _destroy(error: unknown, done: Callback): void {
    this.socket._close();
    this.#abort.abort();
    this.#connection?.destroy();
    this.#body?.abort().catch(() => {});
    if (!this.res) return void done(error ?? nodeError(Error, "ECONNRESET", "socket hang up"));
    if (!this.res.complete) this.res.destroy(nodeError(Error, "ECONNRESET", "aborted"));
    done(error);
  }

  /** Returns an error if the chunks written so far cannot be sent. */
  #bodyError(isComplete: boolean): Error | undefined {
    if (!this.headersSent || this.#body) return this.#lengthError(isComplete);
    return unsupported(`node:http: a ${this.method} request with a body needs Content-Length before flushHeaders()`);
  }

  #lengthError(isComplete: boolean): Error | undefined {
    const declared = Number(this.getHeader("content-length") ?? this.#bytesWritten);
    if (isComplete ? this.#bytesWritten === declared : this.#bytesWritten <= declared) return;
    const message = `node:http: the body has ${this.#bytesWritten} bytes, but Content-Length is ${declared}`;
    return nodeError(Error, "ERR_HTTP_CONTENT_LENGTH_MISMATCH", message);
  }

  #fail(error: Error, done: Callback): void {
    this.destroy(error);
    done(error);
  }

  /** Calls `done` even if the write fails: either `fetch` reports the error, or the server has responded early. */
  #afterWrite(write: Promise<void> | undefined, done: Callback): void {
    const proceed = () => {
      this.socket._restartTimer();
      done();
    };
    Promise.resolve(write).then(proceed, proceed);
  }

  #abortOn(signal: AbortSignal): void {
    const abort = () => this.destroy(abortError(signal));
    if (signal.aborted) abort();
    signal.addEventListener("abort", abort);
    this.once("close", () => signal.removeEventListener("abort", abort));
  }

  #sendStream(): void {
    const length = this.getHeader("content-length");
    const stream = length === undefined ? new IdentityTransformStream() : new FixedLengthStream(Number(length));
    this.#body = stream.writable.getWriter() as Any;
    this.#send(stream.readable);
  }

  #send(body: Any): void {
    this.headersSent = true;
    this.#fetch(body).then(
      (response) => this.#onResponse(response),
      (error) => {
        const code = ERROR_CODES[error?.code];
        this.destroy(code ? Object.assign(error, { code }) : error);
      },
    );
  }

  async #fetch(body: Any): Promise<ReceivedResponse> {
    if (!this.path.startsWith("/")) throw unsupported("node:http does not support proxies: `path` must start with /");
    if (this.method === "CONNECT") throw unsupported("node:http does not support CONNECT: use node:net");
    if (String(this.getHeader("transfer-encoding") ?? "chunked").toLowerCase() !== "chunked")
      throw unsupported("node:http supports only `Transfer-Encoding: chunked`: use Content-Encoding");
    if (this.#usesSocket) return await this.#sendOverSocket(body);
    return send(this.method, this.path, this.#origin.origin + this.path, {
      // `send` replaces this method. `Request` would reject a GET with a body.
      method: "POST",
      headers: this.#headerLines(),
      body,
      redirect: "manual",
      signal: this.#abort.signal,
    });
  }

  async #sendOverSocket(body: Any): Promise<ReceivedResponse> {
    const headers = this.#headerLines();
    if (!headers.has("host")) headers.set("host", this.#origin.host);
    this.#connection = await this.#connect();
    if (this.destroyed) this.#connection.destroy();
    const { sendOverSocket } = load<typeof import("dgate:http/over_socket")>("dgate:http/over_socket");
    return await sendOverSocket(this.#connection, { method: this.method, path: this.path, headers, body });
  }

  #connect(): Promise<Any> {
    const isSecure = this.protocol === "https:";
    const { agent, createConnection, timeout, ...options } = this.#options;
    const host = this.host.replace(/^\[|\]$/g, "");
    const port = Number(this.#origin.port) || (isSecure ? 443 : 80);
    const connect =
      createConnection ??
      agent?.createConnection?.bind(agent) ??
      load<Any>(isSecure ? "dgate:tcp/tls" : "dgate:tcp/net").connect;
    return new Promise((resolve, reject) => {
      // A function may return the socket, or pass it to the callback. `net.connect` calls that without one.
      const created = (error: unknown, socket: unknown) => (error ? reject(error) : socket && resolve(socket));
      created(null, connect({ ...agent?.options, ...options, host, port, path: options.socketPath }, created));
    });
  }

  #headerLines(): Headers {
    const headers = new Headers();
    for (const [name, value] of this._headerValues) {
      const values = [value].flat();
      const lines = this.#singleLineHeaders.includes(name) ? [values.join("; ")] : values;
      for (const line of lines) headers.append(name, String(line));
    }
    const host = headers.get("host");
    // Another host name could reach a site that `permissions.net` does not list.
    if (host && host.replace(/:\d+$/, "").toLowerCase() !== this.host)
      throw unsupported("node:http cannot send a Host header that differs from the host of the URL");
    // The gateway's client adds the default itself, which is faster.
    if (!host || host === this.#origin.host) headers.delete("host");
    return headers;
  }

  #onResponse(response: ReceivedResponse): void {
    if (this.destroyed) return;
    this.socket._restartTimer();
    this.res = Object.assign(receivedMessage(this.socket, response, this.#joinsDuplicates), { req: this });
    if (response.upgradeHead) {
      this.res.complete = true;
      const connection = this.#connection;
      // Without a listener, the socket closes with the request.
      if (this.listenerCount("upgrade") > 0) this.#connection = undefined;
      this.emit("upgrade", this.res, connection, response.upgradeHead);
      this.destroy();
      return;
    }
    this.res.once("close", () => this.destroy());
    if (!this.emit("response", this.res)) this.res.resume();
  }
}
