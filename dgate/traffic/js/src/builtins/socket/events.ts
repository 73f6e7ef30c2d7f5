// `MessageEvent` and `CloseEvent`, which a `WebSocket` dispatches.
import { dictionary, tag, usv } from "dgate:idl";

/** Creates the event for a cloned value. Unlike the constructor, it keeps `undefined`. */
export let messageEvent: (type: string, data: unknown) => MessageEvent;

export class MessageEvent extends Event {
  #data: unknown = null;
  readonly #origin: string = "";
  readonly #lastEventId: string = "";

  static {
    messageEvent = (type, data) => {
      const event = new MessageEvent(type);
      event.#data = data;
      return event;
    };
  }

  constructor(...args: [type: string, init?: MessageEventInit]) {
    super(...args);
    if (args[1] === undefined) return;
    const { data = null, origin = "", lastEventId = "" } = dictionary(args[1], "event options");
    this.#data = data;
    this.#origin = usv(origin);
    this.#lastEventId = `${lastEventId}`;
  }
  get data() {
    return this.#data;
  }
  get origin() {
    return this.#origin;
  }
  get lastEventId() {
    return this.#lastEventId;
  }
  get source() {
    return null;
  }
  get ports() {
    return [];
  }
}

export class CloseEvent extends Event {
  readonly #code: number;
  readonly #reason: string;
  readonly #wasClean: boolean;

  constructor(...args: [type: string, init?: CloseEventInit]) {
    super(...args);
    const { code = 0, reason = "", wasClean = false } = dictionary(args[1], "event options");
    this.#code = code & 0xffff;
    this.#reason = usv(reason);
    this.#wasClean = Boolean(wasClean);
  }
  get code() {
    return this.#code;
  }
  get reason() {
    return this.#reason;
  }
  get wasClean() {
    return this.#wasClean;
  }
}

tag(MessageEvent);
tag(CloseEvent);
