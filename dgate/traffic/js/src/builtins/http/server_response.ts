// `http.ServerResponse`, a writable stream that becomes a `Response`.
//
// Frameworks replace the prototype of a response and wrap its methods, so its state is in own properties, and
// `writeHead` is always called through the instance.
import type { RequestSocket } from "dgate:http/agent";
import { validateHeaderValue } from "dgate:http/options";
import { headersSentError, OutgoingMessage, OutgoingMethods } from "dgate:http/outgoing";
import { type IncomingMessage, STATUS_CODES } from "dgate:http/response";
import { nodeError } from "dgate:node/errors";
import { streamClass } from "dgate:node/stream/base";
import { type Any, type Callback, nextTick } from "dgate:node/stream/state";
import { FixedLengthStream } from "dgate:web/identity";

const BODILESS_STATUSES = [204, 205, 304];

/** Receives the response when its head is complete. */
export interface ResponseReceiver {
  resolve(response: Response): void;
  reject(error: unknown): void;
}

class ServerResponseMethods extends OutgoingMethods {
  declare req: IncomingMessage & { method: string };
  declare socket: RequestSocket | undefined;
  declare statusCode: number;
  declare statusMessage: string | undefined;
  declare finished: boolean;
  /** The status that `writeHead` has fixed. */
  declare _status: { code: number; message: string };
  /** The status line, from which middleware learns that `writeHead` has run. */
  declare _header: string | undefined;
  /** Unset once it has the response. */
  declare _receiver: ResponseReceiver | undefined;
  /** Set if the body streams. */
  declare _controller: ReadableStreamDefaultController<Uint8Array> | undefined;
  /** Completes the write that waits for the client. */
  declare _whenPulled: Callback | undefined;
  /** Whether the entire body was passed to `end`, so that it does not need to be streamed. */
  declare _hasWholeBody: boolean;

  writeHead(status: number, ...rest: [message?: string | object, headers?: object]): this {
    if (this.headersSent) throw headersSentError("write");
    if (!(status >= 200 && status <= 599)) {
      throw nodeError(RangeError, "ERR_HTTP_INVALID_STATUS_CODE", `Invalid status code: ${status}`);
    }
    const [message, headers] = rest;
    this.statusCode = Math.trunc(status);
    this.statusMessage = typeof message === "string" ? message : (this.statusMessage ?? STATUS_CODES[status] ?? "");
    validateHeaderValue("statusMessage", this.statusMessage);
    this._addHeaders(typeof message === "object" ? message : headers);
    this._status = { code: this.statusCode, message: this.statusMessage };
    this._header = `HTTP/1.1 ${this.statusCode} ${this.statusMessage}\r\n\r\n`;
    this.headersSent = true;
    return this;
  }
  _implicitHeader(): void {
    this.writeHead(this.statusCode);
  }
  flushHeaders(): void {
    if (!this.headersSent) this._implicitHeader();
    this._respond();
  }

  override write(chunk: Any, encoding?: Any, callback?: Any): boolean {
    if (this.finished) {
      // Unlike other streams, a response still sends what it has.
      const error = nodeError(Error, "ERR_STREAM_WRITE_AFTER_END", "write after end");
      nextTick(() => {
        [encoding, callback].find((argument) => typeof argument === "function")?.(error);
        if (!this.destroyed) this.emit("error", error);
      });
      return false;
    }
    if (!this.headersSent) this._implicitHeader();
    return super.write(chunk, encoding, callback);
  }
  override end(chunk?: Any, encoding?: Any, callback?: Callback): this {
    if (this.finished) return this;
    if (!this.headersSent) this._implicitHeader();
    this._hasWholeBody = this._receiver !== undefined && this._writableState.length === 0;
    this.finished = true;
    return super.end(chunk, encoding, callback);
  }

  setTimeout(timeout: number, listener?: Callback): this {
    if (listener) this.once("timeout", listener);
    this.socket?.setTimeout(timeout);
    return this;
  }
  assignSocket(socket: RequestSocket): void {
    Object.assign(this, { socket, connection: socket });
  }
  // The gateway sends `100 Continue` itself, and a `Response` has no other interim responses or trailers.
  writeContinue(callback?: Callback): void {
    if (callback) nextTick(callback);
  }
  writeProcessing(callback?: Callback): void {
    if (callback) nextTick(callback);
  }
  addTrailers(): void {}
  writeEarlyHints(_hints: object, callback?: Callback): void {
    if (callback) nextTick(callback);
  }

  override _write(chunk: Uint8Array, _: string, done: Callback): void {
    this.socket?._restartTimer?.();
    this._respond(this._hasWholeBody ? chunk : undefined);
    const controller = this._controller;
    if (controller === undefined || chunk.length === 0) return void done();
    // The caller may reuse its buffer after `done`.
    controller.enqueue(new Uint8Array(chunk));
    if ((controller.desiredSize ?? 0) > 0) done();
    else this._whenPulled = done;
  }
  _final(done: Callback): void {
    this._respond(null);
    this._controller?.close();
    this._controller = undefined;
    done();
  }
  override _destroy(error: unknown, done: Callback): void {
    const reason = error ?? nodeError(Error, "ECONNRESET", "the response was destroyed before its end");
    this._receiver?.reject(reason);
    this._controller?.error(reason);
    this._receiver = this._controller = undefined;
    this.socket?.destroy();
    // As in Node, the error closes the connection without an event.
    done(null);
  }

  /** Passes on the response, unless that has happened. Without `wholeBody`, the body streams. */
  _respond(wholeBody?: Uint8Array | null): void {
    const receiver = this._receiver;
    if (receiver === undefined) return;
    try {
      receiver.resolve(this._createResponse(wholeBody));
      this._receiver = undefined;
    } catch (error) {
      this.destroy(error);
    }
  }

  _createResponse(wholeBody: Uint8Array | null | undefined): Response {
    const headers = new Headers();
    for (const [name, value] of this._headerValues) {
      for (const line of [value].flat()) headers.append(name, String(line));
    }
    const { code, message } = this._status;
    const statusText = message === STATUS_CODES[code] ? undefined : message;
    // Middleware that sets `Content-Encoding` has also compressed the body.
    const init = { status: code, statusText, headers, encodeBody: "manual" } as const;
    if (this.req.method === "HEAD" || BODILESS_STATUSES.includes(code)) return new Response(null, init);
    const declared = headers.get("content-length");
    if (wholeBody === undefined) {
      const body = this._createBody();
      return new Response(declared === null ? body : body.pipeThrough(new FixedLengthStream(Number(declared))), init);
    }
    const length = wholeBody?.length ?? 0;
    if (declared !== null && Number(declared) !== length) {
      const detail = `The response has ${length} bytes, but its Content-Length is ${declared}`;
      throw nodeError(Error, "ERR_HTTP_CONTENT_LENGTH_MISMATCH", detail);
    }
    return new Response(wholeBody as BodyInit | null, init);
  }

  _createBody(): ReadableStream<Uint8Array> {
    return new ReadableStream<Uint8Array>({
      start: (controller) => {
        this._controller = controller;
      },
      pull: () => {
        const done = this._whenPulled;
        this._whenPulled = undefined;
        done?.();
      },
      cancel: () => {
        this._controller = undefined;
        this.destroy();
      },
    });
  }
}

export const ServerResponse = streamClass(
  function ServerResponse(this: Any, req: IncomingMessage, receiver?: ResponseReceiver): void {
    Reflect.apply(OutgoingMessage, this, []);
    const { socket } = req;
    Object.assign(this, { req, socket, connection: socket, statusCode: 200, finished: false });
    this._receiver = typeof receiver?.resolve === "function" ? receiver : undefined;
  },
  OutgoingMessage,
  ServerResponseMethods,
);
