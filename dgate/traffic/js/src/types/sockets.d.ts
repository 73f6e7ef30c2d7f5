// ---- WebSockets ----

interface MessageEventInit<T = unknown> extends EventInit {
  data?: T;
  origin?: string;
  lastEventId?: string;
}
// biome-ignore lint/suspicious/noExplicitAny: as in the types of browsers and Workers
interface MessageEvent<T = any> extends Event {
  /** The message. For a WebSocket, it is a string or the type selected by the socket's `binaryType`. */
  readonly data: T;
  readonly origin: string;
  readonly lastEventId: string;
}
declare var MessageEvent: {
  prototype: MessageEvent;
  new <T>(type: string, init?: MessageEventInit<T>): MessageEvent<T>;
};

interface CloseEventInit extends EventInit {
  code?: number;
  reason?: string;
  wasClean?: boolean;
}
interface CloseEvent extends Event {
  /** The close code: 1005 if the peer sent none, and 1006 if the connection was lost. */
  readonly code: number;
  readonly reason: string;
  readonly wasClean: boolean;
}
declare var CloseEvent: { prototype: CloseEvent; new (type: string, init?: CloseEventInit): CloseEvent };

interface WebSocketEventMap {
  open: Event;
  message: MessageEvent;
  error: ErrorEvent;
  close: CloseEvent;
}

interface WebSocketStates {
  readonly CONNECTING: 0;
  readonly OPEN: 1;
  readonly CLOSING: 2;
  readonly CLOSED: 3;
  readonly READY_STATE_CONNECTING: 0;
  readonly READY_STATE_OPEN: 1;
  readonly READY_STATE_CLOSING: 2;
  readonly READY_STATE_CLOSED: 3;
}

interface WebSocket extends EventTarget, WebSocketStates {
  readonly readyState: number;
  /** The socket's URL. Null if the socket comes from a `WebSocketPair` or a response. */
  readonly url: string | null;
  readonly protocol: string;
  readonly extensions: string;
  /** The number of bytes queued for sending. */
  readonly bufferedAmount: number;
  /** The type in which binary messages are delivered. Default `arraybuffer`. */
  binaryType: "arraybuffer" | "blob";
  onopen: ((event: Event) => unknown) | null;
  onmessage: ((event: MessageEvent) => unknown) | null;
  onerror: ((event: ErrorEvent) => unknown) | null;
  onclose: ((event: CloseEvent) => unknown) | null;
  /**
   * Starts delivering events on a socket that comes from a `WebSocketPair` or a response. An incoming message above
   * `maxMessageBytes` closes the socket with 1009, before it is buffered.
   */
  accept(options?: { maxMessageBytes?: number }): void;
  send(data: string | ArrayBuffer | ArrayBufferView): void;
  /** @param reason at most 123 bytes */
  close(code?: number, reason?: string): void;
  addEventListener<K extends keyof WebSocketEventMap>(
    type: K,
    listener: (event: WebSocketEventMap[K]) => unknown,
    options?: Parameters<EventTarget["addEventListener"]>[2],
  ): void;
  addEventListener(...args: Parameters<EventTarget["addEventListener"]>): void;
  removeEventListener<K extends keyof WebSocketEventMap>(
    type: K,
    listener: (event: WebSocketEventMap[K]) => unknown,
    options?: Parameters<EventTarget["removeEventListener"]>[2],
  ): void;
  removeEventListener(...args: Parameters<EventTarget["removeEventListener"]>): void;
}
declare var WebSocket: WebSocketStates & {
  prototype: WebSocket;
  /** Connects to a `ws:` or `wss:` URL, with the permissions of `fetch`. */
  new (url: string | URL, protocols?: string | string[]): WebSocket;
};

/** Two sockets that are connected with each other. Accept one, and return the other in a response. */
declare var WebSocketPair: { new (): { 0: WebSocket; 1: WebSocket } };

interface ResponseInit {
  /** The socket for the client, with status 101. */
  webSocket?: WebSocket | null;
}
interface Response {
  /**
   * The socket of a 101 response from `fetch`, `ctx.next` or `ctx.response`. Call `accept()` to exchange messages with
   * the server. Otherwise, the gateway relays the connection to the client unchanged.
   */
  readonly webSocket: WebSocket | null;
}

/** One end of a `MessageChannel`. It cannot be transferred. */
interface MessagePort extends EventTarget {
  /** The message handler. Setting it starts the port. */
  onmessage: ((event: MessageEvent) => unknown) | null;
  /** Sends a copy of the message to the other port, using `structuredClone` semantics. */
  postMessage(message: unknown, options?: ArrayBuffer[] | { transfer?: ArrayBuffer[] }): void;
  start(): void;
  close(): void;
}
declare var MessagePort: { prototype: MessagePort };

interface MessageChannel {
  readonly port1: MessagePort;
  readonly port2: MessagePort;
}
declare var MessageChannel: { prototype: MessageChannel; new (): MessageChannel };

/** Exchanges messages with all other channels of the same name in the namespace, on all engines and nodes. */
interface BroadcastChannel extends EventTarget {
  readonly name: string;
  /** A channel with a listener stays open until `close()`. */
  onmessage: ((this: BroadcastChannel, event: MessageEvent) => unknown) | null;
  onmessageerror: ((this: BroadcastChannel, event: MessageEvent) => unknown) | null;
  /** Sends a copy of at most 1 MiB, using `structuredClone` semantics. Delivery is at most once. */
  postMessage(message: unknown): void;
  close(): void;
  addEventListener(
    type: "message" | "messageerror",
    listener: (this: BroadcastChannel, event: MessageEvent) => unknown,
    options?: Parameters<EventTarget["addEventListener"]>[2],
  ): void;
  addEventListener(...args: Parameters<EventTarget["addEventListener"]>): void;
}
declare var BroadcastChannel: { prototype: BroadcastChannel; new (name: string): BroadcastChannel };
