// `BroadcastChannel` (WHATWG HTML). See `mod.rs` for the native side.
import { dispatch, hasListeners, LISTENERS_CHANGED } from "dgate:events";
import { isObject, natives, requireArguments, tag } from "dgate:idl";
import { messageEvent } from "dgate:socket/events";
import { describe, deserialize } from "dgate:web/clone";

/** A string is the message itself. Bytes encode any other message. */
type Payload = string | Uint8Array;

/** See `mod.rs`. */
interface Handle {
  post(message: unknown, describeInstance: typeof describe): void;
  listen(deliver: ((payload: Payload) => void) | undefined): void;
}

/** The value of `onmessage` or `onmessageerror`, and the listener that calls it. */
interface EventHandler {
  callback: object;
  listener(event: Event): void;
}

const native = natives<{ open(name: string): Handle }>("dgate:broadcast/channel");
const { addEventListener, removeEventListener } = EventTarget.prototype;

const INTERNAL = Symbol();

/** Creates a channel for a handle that is already open. */
export const fromHandle = (name: string, handle: Handle) => new BroadcastChannel(name, INTERNAL, handle);

export class BroadcastChannel extends EventTarget {
  readonly #name: string;
  /** `undefined` once the channel is closed. */
  #handle: Handle | undefined;
  #isListening = false;
  #onMessage: EventHandler | undefined;
  #onMessageError: EventHandler | undefined;

  constructor(...args: [name: unknown, key?: symbol, handle?: Handle]) {
    super();
    requireArguments(args, 1, "BroadcastChannel");
    this.#name = `${args[0]}`;
    this.#handle = args[1] === INTERNAL ? args[2] : native.open(this.#name);
  }

  get name() {
    return this.#name;
  }
  get onmessage(): unknown {
    return this.#onMessage?.callback ?? null;
  }
  set onmessage(callback: unknown) {
    this.#onMessage = this.#replaceHandler("message", this.#onMessage, callback);
  }
  get onmessageerror(): unknown {
    return this.#onMessageError?.callback ?? null;
  }
  set onmessageerror(callback: unknown) {
    this.#onMessageError = this.#replaceHandler("messageerror", this.#onMessageError, callback);
  }

  postMessage(...args: [message: unknown]): void {
    requireArguments(args, 1, "postMessage");
    if (this.#handle === undefined) {
      throw new DOMException("BroadcastChannel: postMessage() is not possible after close()", "InvalidStateError");
    }
    this.#handle.post(args[0], describe);
  }

  close(): void {
    if (this.#isListening) this.#handle?.listen(undefined);
    this.#handle = undefined;
  }

  // Packages for Node.js call these two. A channel never keeps an engine alive.
  ref(): this {
    return this;
  }
  unref(): this {
    return this;
  }

  [LISTENERS_CHANGED](): void {
    const isListening = hasListeners(this, "message") || hasListeners(this, "messageerror");
    if (isListening === this.#isListening) return;
    this.#isListening = isListening;
    this.#handle?.listen(isListening ? (payload) => dispatch(this, toEvent(payload), true) : undefined);
  }

  /** A handler keeps its position among the listeners until it is removed. */
  #replaceHandler(type: string, handler: EventHandler | undefined, callback: unknown): EventHandler | undefined {
    if (!isObject(callback)) {
      if (handler !== undefined) removeEventListener.call(this, type, handler.listener);
      return undefined;
    }
    if (handler !== undefined) return Object.assign(handler, { callback });
    const added: EventHandler = {
      callback,
      listener: (event) => typeof added.callback === "function" && added.callback.call(this, event),
    };
    addEventListener.call(this, type, added.listener);
    return added;
  }
}

function toEvent(payload: Payload): Event {
  if (typeof payload === "string") return messageEvent("message", payload);
  try {
    return messageEvent("message", deserialize(payload));
  } catch {
    return messageEvent("messageerror", null);
  }
}

tag(BroadcastChannel);
for (const method of [BroadcastChannel, BroadcastChannel.prototype.postMessage]) {
  Object.defineProperty(method, "length", { value: 1 });
}
