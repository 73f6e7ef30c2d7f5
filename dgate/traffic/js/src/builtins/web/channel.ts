// `MessageChannel` and `MessagePort`. Ports cannot be transferred to another engine.
//
// Messages are delivered in a microtask. A timer would be cancelled when its request ends, and a scheduler shared by
// all requests would then wait for that message forever.
import { requireArguments, tag } from "dgate:idl";
import { messageEvent } from "dgate:socket/events";
import { structuredClone } from "dgate:web/clone";

type Handler = ((event: Event) => unknown) | null;

const INTERNAL = Symbol("internal");

let connect: (first: MessagePort, second: MessagePort) => void;

export class MessagePort extends EventTarget {
  /** `undefined` after one of the two ports was closed. */
  #peer: MessagePort | undefined;
  /** Messages queued until `start` is called. `undefined` afterwards. */
  #queued: unknown[] | undefined = [];
  #isClosed = false;
  #handler: Handler = null;
  readonly #callHandler = (event: Event) => this.#handler?.call(this, event);

  constructor(key?: symbol) {
    if (key !== INTERNAL) throw new TypeError("Illegal constructor");
    super();
  }

  static {
    connect = (first, second) => {
      first.#peer = second;
      second.#peer = first;
    };
  }

  get onmessage(): Handler {
    return this.#handler;
  }
  set onmessage(handler: Handler) {
    this.#handler = typeof handler === "function" ? handler : null;
    this.addEventListener("message", this.#callHandler);
    this.start();
  }

  postMessage(...args: [message: unknown, options?: ArrayBuffer[] | { transfer?: ArrayBuffer[] }]): void {
    requireArguments(args, 1, "postMessage");
    const [message, options] = args;
    const data: unknown = structuredClone(message, (Array.isArray(options) ? { transfer: options } : options) as never);
    if (this.#peer !== undefined) this.#peer.#receive(data);
  }

  start(): void {
    const waiting = this.#queued ?? [];
    this.#queued = undefined;
    for (const data of waiting) this.#receive(data);
  }

  close(): void {
    this.#isClosed = true;
    if (this.#peer !== undefined) this.#peer.#peer = undefined;
    this.#peer = undefined;
  }

  #receive(data: unknown): void {
    if (this.#queued !== undefined) {
      this.#queued.push(data);
      return;
    }
    queueMicrotask(() => {
      if (!this.#isClosed) this.dispatchEvent(messageEvent("message", data));
    });
  }
}

export class MessageChannel {
  readonly #port1 = new MessagePort(INTERNAL);
  readonly #port2 = new MessagePort(INTERNAL);

  constructor() {
    connect(this.#port1, this.#port2);
  }
  get port1(): MessagePort {
    return this.#port1;
  }
  get port2(): MessagePort {
    return this.#port2;
  }
}

tag(MessagePort);
tag(MessageChannel);
