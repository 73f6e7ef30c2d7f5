// `http.ServerResponse`, a writable stream that becomes a `Response`.
//
// Frameworks replace the prototype of a response and wrap its methods, so its state is in own properties, and
// `writeHead` is always called through the instance.
import type { RequestSocket } from "dgate:http/agent";
import { headersSentError, OutgoingMessage, OutgoingMethods } from "dgate:http/outgoing";
import { type IncomingMessage, STATUS_CODES } from "dgate:http/response";
import { nodeError } from "dgate:node/errors";
import { streamClass } from "dgate:node/stream/base";
import { type Any, type Callback, nextTick } from "dgate:node/stream/state";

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
    this.statusMessage = typeof message === "string" ? message : (this.statusMessage ?? STATUS_CODES[status]);
    this._addHeaders(typeof message === "object" ? message : headers);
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
  // The gateway sends `100 Continue` itself, and a `Response` has no other interim responses or trailers.
  writeContinue(callback?: Callback): void {
    if (callback) nextTick(callback);
  }
  writeEarlyHints(_hints: object, callback?: Callback): void {
    if (callback) nextTick(callback);
  }

  override _write(chunk: Uint8Array, _: string, done: Callback): void {
    this.socket?._restartTimer?.();
    this._respond(this._hasWholeBody ? chunk : undefined);
    const controller = this._controller;
    if (controller === undefined || chunk.length === 0) return void done();
    controller.enqueue(chunk);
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
    this._receiver = undefined;
    const headers = new Headers();
    for (const [name, value] of this._headerValues) {
      for (const line of [value].flat()) headers.append(name, String(line));
    }
    const status = this.statusCode;
    const hasBody = this.req.method !== "HEAD" && !BODILESS_STATUSES.includes(status);
    let body: BodyInit | null = null;
    if (hasBody) body = wholeBody === undefined ? this._createBody() : (wholeBody as BodyInit | null);
    const statusText = this.statusMessage === STATUS_CODES[status] ? undefined : this.statusMessage;
    // Middleware that sets `Content-Encoding` has also compressed the body.
    receiver.resolve(new Response(body, { status, statusText, headers, encodeBody: "manual" }));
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
