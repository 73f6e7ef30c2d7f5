// `http.IncomingMessage`, which exposes a response or a request as a Node stream.
import type { RequestSocket } from "dgate:http/agent";
import type { ReceivedResponse } from "dgate:http/over_socket";
import { natives } from "dgate:idl";
import { nodeError } from "dgate:node/errors";
import { Readable } from "dgate:node/stream/readable";
import type { Callback } from "dgate:node/stream/state";

const native = natives<{
  reasons: Record<number, string>;
  values(headers: Headers, name: string): string[];
}>("dgate:http/response");

export const STATUS_CODES = native.reasons;

/** Headers for which Node discards duplicates. */
const SINGLE_VALUE_HEADERS = new Set([
  "age",
  "authorization",
  "content-length",
  "content-type",
  "etag",
  "expires",
  "from",
  "host",
  "if-modified-since",
  "if-unmodified-since",
  "last-modified",
  "location",
  "max-forwards",
  "proxy-authorization",
  "referer",
  "retry-after",
  "server",
  "user-agent",
]);

function combine(name: string, lines: string[], joinsDuplicates: boolean): string | string[] {
  if (name === "set-cookie") return [...lines];
  if (!joinsDuplicates && SINGLE_VALUE_HEADERS.has(name)) return lines[0];
  return lines.join(name === "cookie" ? "; " : ", ");
}

/** Works without a response, because frameworks also construct it to represent incoming requests. */
export class IncomingMessage extends Readable {
  declare socket?: RequestSocket;
  declare headers: Record<string, string | string[]>;
  declare rawHeaders: string[];
  declare aborted: boolean;
  declare complete: boolean;

  constructor(socket?: RequestSocket) {
    super();
    // A subclass may define setters for these.
    Object.assign(this, { socket, connection: socket, method: null, url: "", statusCode: null, statusMessage: null });
    Object.assign(this, { headers: {}, rawHeaders: [], trailers: {}, rawTrailers: [] });
    Object.assign(this, { aborted: false, complete: false });
  }
  _read(): void {}
  setTimeout(timeout: number, listener?: Callback): this {
    if (listener) this.once("timeout", listener);
    this.socket?.setTimeout?.(timeout);
    return this;
  }
}

/** Sets the header fields of a message. */
export function copyHeaders(message: IncomingMessage, headers: Headers, joinsDuplicates: boolean): void {
  const headersDistinct: Record<string, string[]> = Object.create(null);
  Object.assign(message, { headersDistinct, httpVersion: "1.1", httpVersionMajor: 1, httpVersionMinor: 1 });
  for (const name of new Set(headers.keys())) {
    const lines = native.values(headers, name);
    for (const line of lines) message.rawHeaders.push(name, line);
    headersDistinct[name] = lines;
    message.headers[name] = combine(name, lines, joinsDuplicates);
  }
}

/** Makes a message read `body`. The methods are own properties, because Express replaces the prototype. */
export function readBody(message: IncomingMessage, body: ReadableStream<Uint8Array> | null): void {
  let reader: ReadableStreamDefaultReader<Uint8Array> | undefined;
  message._read = () => {
    reader ??= body?.getReader();
    Promise.resolve(reader?.read()).then(
      (result) => {
        if (message.destroyed) return;
        message.socket?._restartTimer();
        message.complete = !result?.value;
        message.push(result?.value ?? null);
      },
      (cause) => message.destroy(Object.assign(nodeError(Error, "ECONNRESET", "aborted"), { cause })),
    );
  };
  message._destroy = (error: unknown, done: Callback) => {
    if (!message.complete) {
      (reader ?? body)?.cancel().catch(() => {});
      message.aborted = true;
      message.emit("aborted");
    }
    // As in Node, a message without an error listener ends silently.
    done(message.listenerCount("error") > 0 ? error : null);
  };
}

/** Creates the message for a client's response. */
export function receivedMessage(
  socket: RequestSocket,
  { status, statusText, headers, body }: ReceivedResponse,
  joinsDuplicates: boolean,
): IncomingMessage {
  const message = new IncomingMessage(socket);
  Object.assign(message, { statusCode: status, statusMessage: statusText || STATUS_CODES[status] || "" });
  copyHeaders(message, headers, joinsDuplicates);
  readBody(message, body);
  return message;
}
