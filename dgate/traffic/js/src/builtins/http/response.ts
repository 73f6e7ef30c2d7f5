// `http.IncomingMessage`, and a subclass that exposes a `fetch` response as a Node stream.
import type { RequestSocket } from "dgate:http/agent";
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

export class FetchedMessage extends IncomingMessage {
  readonly headersDistinct: Record<string, string[]> = Object.create(null);
  readonly #reader?: ReadableStreamDefaultReader<Uint8Array>;

  constructor(socket: RequestSocket, response: Response, joinsDuplicates: boolean) {
    super(socket);
    this.#reader = response.body?.getReader();
    const statusMessage = response.statusText || STATUS_CODES[response.status] || "";
    Object.assign(this, { statusCode: response.status, statusMessage });
    Object.assign(this, { httpVersion: "1.1", httpVersionMajor: 1, httpVersionMinor: 1 });
    for (const name of new Set(response.headers.keys())) {
      const lines = native.values(response.headers, name);
      for (const line of lines) this.rawHeaders.push(name, line);
      this.headersDistinct[name] = lines;
      this.headers[name] = combine(name, lines, joinsDuplicates);
    }
  }

  _read(): void {
    Promise.resolve(this.#reader?.read()).then(
      (result) => {
        if (this.destroyed) return;
        this.socket?._restartTimer();
        this.complete = !result?.value;
        this.push(result?.value ?? null);
      },
      (cause) => this.destroy(Object.assign(nodeError(Error, "ECONNRESET", "aborted"), { cause })),
    );
  }

  _destroy(error: unknown, done: Callback): void {
    if (!this.complete) {
      this.aborted = true;
      this.#reader?.cancel().catch(() => {});
      this.emit("aborted");
    }
    // As in Node, a response without an error listener ends silently.
    done(this.listenerCount("error") > 0 ? error : null);
  }
}
