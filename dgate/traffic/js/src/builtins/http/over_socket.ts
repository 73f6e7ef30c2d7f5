// Sends one HTTP/1.1 request over a `node:net` socket, for upgrades and for the option `createConnection`. The socket
// has checked the module's permissions. Other requests use the gateway's client.
import { Buffer } from "dgate:node/buffer";
import { nodeError } from "dgate:node/errors";
import type { Any } from "dgate:node/stream/state";

const MAX_HEAD_BYTES = 64 * 1024;
const LINE_END = "\r\n";

export interface OutgoingRequest {
  method: string;
  path: string;
  headers: Headers;
  body: Uint8Array | ReadableStream<Uint8Array> | null;
}

/** The parts of a `Response` that `node:http` reads. */
export interface ReceivedResponse {
  status: number;
  statusText: string;
  headers: Headers;
  body: ReadableStream<Uint8Array> | null;
  /** After a 101, the bytes that have followed the head. */
  upgradeHead?: Buffer;
}

const parseError = (what: string) => nodeError(Error, "HPE_INVALID", `Parse Error: ${what}`);
const hangUp = () => nodeError(Error, "ECONNRESET", "socket hang up");

/** Reads a paused socket on demand, so that an upgrade can hand it over. */
class SocketReader {
  buffered = Buffer.alloc(0);
  #hasEnded = false;
  #error: unknown;
  #wake: (() => void) | undefined;
  readonly #listeners = {
    readable: () => this.#wake?.(),
    end: () => this.#end(undefined),
    close: () => this.#end(undefined),
    error: (error: unknown) => this.#end(error),
  };

  constructor(readonly socket: Any) {
    for (const [name, listener] of Object.entries(this.#listeners)) socket.on(name, listener);
  }

  release(): void {
    for (const [name, listener] of Object.entries(this.#listeners)) this.socket.off(name, listener);
  }

  #end(error: unknown): void {
    this.#hasEnded = true;
    this.#error ??= error;
    this.#wake?.();
  }

  /** Returns false at the end of the stream. */
  async #fill(): Promise<boolean> {
    for (;;) {
      const chunk = this.socket.read();
      if (chunk !== null) {
        this.buffered = this.buffered.length === 0 ? chunk : Buffer.concat([this.buffered, chunk]);
        return true;
      }
      if (this.#error) throw this.#error;
      if (this.#hasEnded) return false;
      await new Promise<void>((resolve) => {
        this.#wake = resolve;
      });
    }
  }

  /** Returns the text before `end`. */
  async readUntil(end: string): Promise<string> {
    for (;;) {
      const at = this.buffered.indexOf(end);
      if (at >= 0) return this.#take(at + end.length).toString("latin1", 0, at);
      if (this.buffered.length > MAX_HEAD_BYTES) throw parseError("the head of the response is too large");
      if (!(await this.#fill())) throw hangUp();
    }
  }

  /** Yields `length` bytes. With an infinite length, yields all bytes until the end of the stream. */
  async *read(length: number): AsyncGenerator<Uint8Array> {
    for (let rest = length; rest > 0;) {
      if (this.buffered.length === 0 && !(await this.#fill())) {
        if (Number.isFinite(length)) throw hangUp();
        return;
      }
      const chunk = this.#take(Math.min(rest, this.buffered.length));
      rest -= chunk.length;
      yield chunk;
    }
  }

  #take(length: number): Buffer {
    const taken = this.buffered.subarray(0, length) as Buffer;
    this.buffered = this.buffered.subarray(length) as Buffer;
    return taken;
  }
}

async function writeRequest(socket: Any, { method, path, headers, body }: OutgoingRequest): Promise<void> {
  const write = (data: string | Uint8Array) => new Promise((resolve) => socket.write(data, "latin1", resolve));
  if (body instanceof Uint8Array) headers.set("content-length", `${body.length}`);
  const isChunked = body instanceof ReadableStream && !headers.has("content-length");
  if (isChunked) headers.set("transfer-encoding", "chunked");
  if (!headers.has("connection")) headers.set("connection", "close");
  const lines = [...headers].map(([name, value]) => `${name}: ${value}${LINE_END}`);
  await write(`${method} ${path} HTTP/1.1${LINE_END}${lines.join("")}${LINE_END}`);
  for await (const chunk of body instanceof Uint8Array ? [body] : (body ?? [])) {
    if (isChunked) write(chunk.length.toString(16) + LINE_END);
    await write(chunk);
    if (isChunked) write(LINE_END);
  }
  if (isChunked) await write(`0${LINE_END}${LINE_END}`);
}

async function readHead(reader: SocketReader): Promise<ReceivedResponse> {
  const [statusLine, ...lines] = (await reader.readUntil(LINE_END + LINE_END)).split(LINE_END);
  const parts = /^HTTP\/1\.[01] (\d{3})(?: (.*))?$/.exec(statusLine);
  if (parts === null) throw parseError("invalid status line");
  const headers = new Headers();
  for (const line of lines) {
    const colon = line.indexOf(":");
    if (colon < 1) throw parseError("invalid header");
    headers.append(line.slice(0, colon), line.slice(colon + 1));
  }
  return { status: Number(parts[1]), statusText: parts[2] ?? "", headers, body: null };
}

async function* readBody(reader: SocketReader, headers: Headers): AsyncGenerator<Uint8Array> {
  if (!/\bchunked$/i.test(headers.get("transfer-encoding") ?? "")) {
    const length = headers.get("content-length");
    if (length !== null && !/^\d+$/.test(length)) throw parseError("invalid Content-Length");
    return yield* reader.read(length === null ? Number.POSITIVE_INFINITY : Number(length));
  }
  for (;;) {
    const size = /^[\da-f]{1,12}\b/i.exec(await reader.readUntil(LINE_END));
    if (size === null) throw parseError("invalid chunk size");
    const length = Number.parseInt(size[0], 16);
    if (length === 0) return;
    yield* reader.read(length);
    if ((await reader.readUntil(LINE_END)) !== "") throw parseError("a chunk is longer than its size");
  }
}

export async function sendOverSocket(socket: Any, request: OutgoingRequest): Promise<ReceivedResponse> {
  const reader = new SocketReader(socket);
  writeRequest(socket, request).catch((error) => socket.destroy(error));
  let response: ReceivedResponse;
  do response = await readHead(reader);
  while (response.status < 200 && response.status !== 101);
  if (response.status === 101) {
    reader.release();
    return { ...response, upgradeHead: reader.buffered };
  }
  const hasBody = request.method !== "HEAD" && response.status !== 204 && response.status !== 304;
  return { ...response, body: hasBody ? ReadableStream.from(readBody(reader, response.headers)) : null };
}
