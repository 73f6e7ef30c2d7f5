// `http.Server`. It has no socket: its port is only a name, by which `cloudflare:node` passes it a `Request`.
import { RequestSocket } from "dgate:http/agent";
import { copyHeaders, IncomingMessage, readBody } from "dgate:http/response";
import { ServerResponse } from "dgate:http/server_response";
import { natives } from "dgate:idl";
import { nodeError } from "dgate:node/errors";
import { captureRejectionSymbol, type Emitter, EventEmitter } from "dgate:node/events";
import { type Any, type Callback, nextTick } from "dgate:node/stream/state";
import { start } from "dgate:timers";
import { waitUntil } from "dgate:workers/env";

const native = natives<{ addressGetter(): () => string | undefined }>("dgate:http/server");

/** The first port that `listen(0)` tries. */
const FIRST_FREE_PORT = 49152;

/** How long a request waits for its server to listen, and how often it checks. */
const MAX_START_MS = 10_000;
const START_CHECK_MS = 5;

const serversByPort = new Map<number, Server>();

export class Server extends (EventEmitter as unknown as new (options: object) => Emitter) {
  timeout = 0;
  #port: number | undefined;

  /** The arguments are optional: options, which have no effect, and a listener for `request`. */
  constructor(...args: unknown[]) {
    super({ captureRejections: true });
    const listener = args.find((argument) => typeof argument === "function");
    if (listener) this.on("request", listener as Callback);
  }

  get listening(): boolean {
    return this.#port !== undefined;
  }

  listen(...args: Any[]): this {
    if (this.listening) throw nodeError(Error, "ERR_SERVER_ALREADY_LISTEN", "The server is already listening");
    const listener = args.find((argument) => typeof argument === "function");
    if (listener) this.once("listening", listener);
    let port = Number(args[0]?.port ?? args[0]) || 0;
    if (port === 0) for (port = FIRST_FREE_PORT; serversByPort.has(port);) port++;
    if (serversByPort.has(port)) {
      nextTick(() => this.emit("error", nodeError(Error, "EADDRINUSE", `listen EADDRINUSE: port ${port} is in use`)));
      return this;
    }
    this.#port = port;
    serversByPort.set(port, this);
    nextTick(() => this.emit("listening"));
    return this;
  }

  address(): { address: string; family: string; port: number } | null {
    return this.#port === undefined ? null : { address: "127.0.0.1", family: "IPv4", port: this.#port };
  }

  close(callback?: Callback): this {
    if (this.#port !== undefined) serversByPort.delete(this.#port);
    this.#port = undefined;
    if (callback) this.once("close", callback);
    nextTick(() => this.emit("close"));
    return this;
  }

  setTimeout(timeout: number, listener?: Callback): this {
    this.timeout = timeout;
    if (listener) this.on("timeout", listener);
    return this;
  }
  // The gateway owns the connections.
  closeAllConnections(): void {}
  closeIdleConnections(): void {}
  ref(): this {
    return this;
  }
  unref(): this {
    return this;
  }

  /** Fails the request of an `async` listener that has thrown. */
  [captureRejectionSymbol](error: unknown, event: string, _request: unknown, response: Any): void {
    if (event === "request") fail(response, error);
    else reportError(error);
  }
}

export const createServer = (...args: unknown[]) => new Server(...args);

/** Waits for a port's server, because a framework such as Fastify starts asynchronously, during the first request. */
export async function serverAt(port: number): Promise<Server> {
  for (let waited = 0; ; waited += START_CHECK_MS) {
    const server = serversByPort.get(port);
    if (server !== undefined) return server;
    if (waited >= MAX_START_MS) {
      throw nodeError(Error, "ERR_INVALID_ARG_VALUE", `no server listens on port ${port}: call \`listen(${port})\``);
    }
    await new Promise<void>((resolve) => start("timeout", resolve, START_CHECK_MS, []));
  }
}

/** Emits `request`, and resolves when the head of the response is complete. */
export function serve(server: Server, request: Request, cloudflare: object): Promise<Response> {
  return new Promise((resolve, reject) => {
    const { pathname, search, protocol, host } = new URL(request.url);
    const socket = new RequestSocket((error) => {
      if (socket.destroyed) return;
      socket._close();
      request.signal.removeEventListener("abort", disconnect);
      res.destroy(error);
      if (!res.writableFinished) req.destroy(nodeError(Error, "ECONNRESET", "aborted"));
      else finishUpload(req);
      nextTick(() => socket.emit("close", Boolean(error)));
    });
    const disconnect = () => {
      // The gateway cancels the body, which is not an error.
      res._controller = undefined;
      socket.destroy(request.signal.reason);
    };
    Object.assign(socket, { encrypted: protocol === "https:", server });
    Object.defineProperty(socket, "remoteAddress", { get: native.addressGetter() });

    const req = Object.assign(new IncomingMessage(socket), { method: request.method, url: pathname + search });
    Object.assign(req, { cloudflare });
    copyHeaders(req, request.headers, false);
    req.headers.host ??= host;
    // Body parsers read a body only if a header announces it.
    if (request.body !== null && req.headers["content-length"] === undefined) {
      req.headers["transfer-encoding"] = "chunked";
    }
    readBody(req, request.body);

    const res = new (ServerResponse as Any)(req, { resolve, reject });
    socket.on("timeout", () => {
      const listened = [req, res, server].map((emitter) => emitter.emit("timeout", socket));
      if (!listened.includes(true)) socket.destroy();
    });
    socket.setTimeout(server.timeout);
    request.signal.addEventListener("abort", disconnect);
    try {
      if (!server.emit("request", req, res)) throw new TypeError("the server has no listener for `request`");
    } catch (error) {
      fail(res, error);
    }
  });
}

/** Handles the exception of a listener for `request`. */
function fail(response: Any, error: unknown): void {
  if (response.finished) reportError(error);
  else response.destroy(error);
}

/** As in Node, a body that is being read still arrives after the response, and any other is discarded. */
function finishUpload(req: IncomingMessage): void {
  if (req.destroyed) return;
  if (req.listenerCount("data") + req.listenerCount("readable") === 0) req.resume();
  else waitUntil(new Promise((resolve) => req.once("close", resolve)));
}
