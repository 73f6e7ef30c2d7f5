// The `WebSocket` and `WebSocketPair` classes. See `mod.rs` for an overview of the native side.
import { natives, requireArguments, tag, usv } from "dgate:idl";
import { parseProtocols, parseUrl, validateCloseArguments } from "dgate:socket/arguments";
import { CloseEvent, MessageEvent } from "dgate:socket/events";

interface CloseStatus {
  code: number;
  reason: string;
  isFailure: boolean;
}
/** See `handle.rs`. */
interface Handle {
  peer(): Handle;
  limit(bytes: number): void;
  accept(): boolean;
  send(data: string | ArrayBuffer | ArrayBufferView): boolean;
  close(code: number, reason: string): void;
  finish(): void;
  buffered(): number;
  receive(): Promise<string | ArrayBuffer | CloseStatus>;
  drained(): Promise<void>;
}
type Handler = (event: Event) => unknown;

const native = natives<{ link(): Handle; claimed(): Handle | undefined }>("dgate:socket/socket");
const { dispatchEvent } = EventTarget.prototype;

const CONNECTING = 0;
const OPEN = 1;
const CLOSING = 2;
const CLOSED = 3;
const NO_CODE = 1005;
const ABNORMAL_CLOSURE = 1006;

/** Passed to the constructor instead of a URL to wrap a handle that is already open. */
const INTERNAL = Symbol();

/** Collects the sockets that report backpressure while a message listener is running. */
let congested: Set<WebSocket> | undefined;

/** Unlike `instanceof`, this does not load the class. */
const isBlob = (value: unknown) => Object.prototype.toString.call(value) === "[object Blob]";

function toMessage(data: unknown): string | ArrayBuffer | ArrayBufferView {
  if (isBlob(data)) throw new TypeError("WebSocket: send() takes no Blob: send `await blob.bytes()`");
  return data instanceof ArrayBuffer || ArrayBuffer.isView(data) ? data : usv(data);
}

/** Returns an open socket's native handle. Called from Rust. */
export let handleOf: (socket: WebSocket) => Handle | undefined;
export let isSocket: (value: unknown) => boolean;
/** Creates the socket for a `fetch` response. Called from Rust. */
export let connected: (handle: Handle, response: Response) => WebSocket;

export class WebSocket extends EventTarget {
  #handle: Handle | undefined;
  #state = OPEN;
  #url: string | null = null;
  #origin = "";
  #protocol = "";
  #binaryType = "arraybuffer";
  #isAccepted = false;
  #hasCalledClose = false;
  /** Whether the module opened this socket to a server. */
  #isOutgoing = false;
  /** Whether the last `send` reported backpressure. */
  #isCongested = false;
  #connecting: AbortController | undefined;
  #handlers: Map<string, Handler | null> | undefined;

  constructor(...args: [url: unknown, protocols?: unknown]) {
    super();
    requireArguments(args, 1, "WebSocket");
    if (args[0] === INTERNAL) {
      this.#handle = args[1] as Handle;
      return;
    }
    const url = parseUrl(args[0]);
    const protocols = parseProtocols(args[1]);
    this.#url = url.href;
    this.#origin = url.origin;
    this.#state = CONNECTING;
    this.#isAccepted = true;
    this.#isOutgoing = true;
    this.#connect(url, protocols);
  }

  static {
    isSocket = (value) => typeof value === "object" && value !== null && #handle in value;
    handleOf = (socket) => socket.#handle;
    connected = (handle, response) => {
      const socket = new WebSocket(INTERNAL, handle);
      socket.#protocol = response.headers.get("sec-websocket-protocol") ?? "";
      socket.#isOutgoing = true;
      return socket;
    };
    for (const type of ["open", "message", "error", "close"]) {
      Object.defineProperty(WebSocket.prototype, `on${type}`, {
        get(this: WebSocket) {
          return this.#handlers?.get(type) ?? null;
        },
        set(this: WebSocket, handler: unknown) {
          this.#setHandler(type, handler);
        },
        configurable: true,
      });
    }
  }

  get readyState() {
    return this.#state;
  }
  get url() {
    return this.#url;
  }
  get protocol() {
    return this.#protocol;
  }
  get extensions() {
    return "";
  }
  get bufferedAmount() {
    return this.#handle?.buffered() ?? 0;
  }
  get binaryType() {
    return this.#binaryType;
  }
  set binaryType(type: string) {
    if (type === "blob" || type === "arraybuffer") this.#binaryType = type;
  }

  accept({ maxMessageBytes }: { maxMessageBytes?: number } = {}) {
    if (maxMessageBytes !== undefined) {
      if (!(maxMessageBytes >= 0)) throw new TypeError("WebSocket: `maxMessageBytes` must be a number of bytes");
      this.#handle?.limit(Number(maxMessageBytes));
    }
    if (this.#isAccepted) return;
    const handle = this.#handle;
    if (!handle?.accept()) throw new TypeError("WebSocket: a socket that a response has returned cannot be accepted");
    this.#isAccepted = true;
    this.#read(handle);
  }

  send(...args: [data: unknown]) {
    const data = args[0];
    if (data === undefined) requireArguments(args, 1, "WebSocket.send");
    if (this.#state !== OPEN || !this.#isAccepted) this.#checkSendable();
    this.#isCongested = this.#handle?.send(typeof data === "string" ? data : toMessage(data)) ?? false;
    if (this.#isCongested) congested?.add(this);
  }

  #checkSendable() {
    this.#checkAccepted("send");
    if (this.#hasCalledClose) throw new TypeError("WebSocket: send() is not possible after close()");
    if (this.#state === CONNECTING) {
      throw new DOMException("WebSocket: wait for the event `open` before send()", "InvalidStateError");
    }
  }

  close(rawCode?: number, rawReason?: string) {
    this.#checkAccepted("close");
    if (this.#state >= CLOSING) return;
    const code = rawCode === undefined ? undefined : Math.trunc(rawCode);
    const reason = rawReason === undefined ? "" : usv(rawReason);
    validateCloseArguments(code, reason);
    this.#state = CLOSING;
    this.#hasCalledClose = true;
    this.#connecting?.abort(new Error("WebSocket: close() was called before the socket was open"));
    this.#handle?.close(code ?? NO_CODE, reason);
  }

  #checkAccepted(method: string) {
    if (!this.#isAccepted) throw new TypeError(`WebSocket: call accept() before ${method}()`);
  }

  #setHandler(type: string, handler: unknown) {
    this.#handlers ??= new Map();
    const handlers = this.#handlers;
    if (!handlers.has(type)) this.addEventListener(type, (event) => handlers.get(type)?.call(this, event));
    handlers.set(type, typeof handler === "function" ? (handler as Handler) : null);
  }

  async #connect(url: URL, protocols: string[]) {
    this.#connecting = new AbortController();
    let handle: Handle;
    try {
      const socket = await handshake(url, protocols, this.#connecting.signal);
      handle = socket.#handle as Handle;
      handle.accept();
      this.#protocol = socket.#protocol;
    } catch (error) {
      this.#fail(error);
      return;
    }
    this.#connecting = undefined;
    this.#handle = handle;
    if (this.#state === CONNECTING) {
      this.#state = OPEN;
      dispatchEvent.call(this, new Event("open"));
    } else {
      handle.close(NO_CODE, "");
    }
    this.#read(handle);
  }

  async #read(handle: Handle) {
    try {
      for (;;) {
        const received = await handle.receive();
        if (typeof received !== "string" && "code" in received) {
          this.#end(received, new Error(`WebSocket: ${received.reason}`));
          return;
        }
        if (this.#state !== OPEN) continue;
        for (const socket of this.#deliver(received)) await socket.#handle?.drained();
      }
    } catch {
      // The request that accepted the socket has ended, which is not an error.
      this.#end({ code: ABNORMAL_CLOSURE, reason: "the request has ended", isFailure: false }, undefined);
    }
  }

  /** Dispatches a message. Returns the sockets that must drain before the next message is dispatched. */
  #deliver(message: string | ArrayBuffer): Set<WebSocket> {
    const wantsBlob = typeof message !== "string" && this.#binaryType === "blob";
    const data = wantsBlob ? new Blob([message]) : message;
    const congestedSockets = new Set<WebSocket>();
    congested = congestedSockets;
    dispatchEvent.call(this, new MessageEvent("message", { data, origin: this.#origin }));
    congested = undefined;
    // Keep reading from a congested server. It may not read until its own messages are consumed, which would deadlock.
    if (this.#isOutgoing) congestedSockets.delete(this);
    else if (this.#isCongested) congestedSockets.add(this);
    this.#isCongested = false;
    return congestedSockets;
  }

  #fail(error: unknown) {
    this.#end({ code: ABNORMAL_CLOSURE, reason: "", isFailure: true }, error);
  }

  #end({ code, reason, isFailure }: CloseStatus, error: unknown) {
    this.#state = CLOSED;
    // Acknowledge the close to the other socket of a pair. A network connection has already done so.
    if (code !== ABNORMAL_CLOSURE) this.#handle?.close(code, reason);
    if (isFailure) {
      const message = error instanceof Error ? error.message : `${error}`;
      dispatchEvent.call(this, new ErrorEvent("error", { message, error }));
    }
    dispatchEvent.call(
      this,
      new CloseEvent("close", { code, reason, wasClean: !isFailure && code !== ABNORMAL_CLOSURE }),
    );
    this.#handle?.finish();
  }
}

/** Creates the socket for a service's 101 response, or returns null if the client already has it. Called from Rust. */
export function claimed(response: Response): WebSocket | null {
  const handle = native.claimed();
  return handle ? connected(handle, response) : null;
}

async function handshake(url: URL, protocols: string[], signal: AbortSignal): Promise<WebSocket> {
  const headers = new Headers({ upgrade: "websocket" });
  if (protocols.length > 0) headers.set("sec-websocket-protocol", protocols.join(", "));
  const response = await fetch(url.href.replace("ws", "http"), { headers, signal, redirect: "manual" });
  const socket: unknown = response.webSocket;
  if (!(socket instanceof WebSocket)) {
    throw new Error(`WebSocket: ${url.origin} responded with status ${response.status} instead of 101`);
  }
  if (socket.protocol !== "" && !protocols.includes(socket.protocol)) {
    handleOf(socket)?.finish();
    throw new Error(`WebSocket: ${url.origin} chose a subprotocol that was not offered`);
  }
  return socket;
}

export class WebSocketPair {
  0: WebSocket;
  1: WebSocket;

  constructor() {
    const handle = native.link();
    this[0] = new WebSocket(INTERNAL, handle);
    this[1] = new WebSocket(INTERNAL, handle.peer());
  }
  *[Symbol.iterator]() {
    yield this[0];
    yield this[1];
  }
}

for (const [name, value] of Object.entries({ CONNECTING, OPEN, CLOSING, CLOSED })) {
  for (const target of [WebSocket, WebSocket.prototype]) {
    Object.defineProperty(target, name, { value, enumerable: true });
    Object.defineProperty(target, `READY_STATE_${name}`, { value, enumerable: true });
  }
}
tag(WebSocket);
tag(WebSocketPair);
