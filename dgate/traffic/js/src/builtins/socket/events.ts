// `MessageEvent` and `CloseEvent`, which a `WebSocket` dispatches.
import { dictionary, requireArguments, tag, usv } from "dgate:idl";

/** Creates the event for a cloned value. Unlike the constructor, it keeps `undefined`. */
export let messageEvent: (type: string, data: unknown) => MessageEvent;

export class MessageEvent extends Event {
  #data: unknown = null;
  readonly #details: { origin: string; lastEventId: string } | undefined;

  static {
    messageEvent = (type, data) => {
      const event = new MessageEvent(type);
      event.#data = data;
      return event;
    };
  }

  constructor(...args: [type: string, init?: MessageEventInit]) {
    if (args.length < 1) requireArguments(args, 1, "MessageEvent");
    super(args[0], args[1]);
    if (args[1] === undefined) return;
    const { data = null, origin = "", lastEventId = "" } = dictionary(args[1], "event options");
    this.#data = data;
    this.#details = { origin: usv(origin), lastEventId: `${lastEventId}` };
  }
  get data() {
    return this.#data;
  }
  get origin() {
    return this.#details?.origin ?? "";
  }
  get lastEventId() {
    return this.#details?.lastEventId ?? "";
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
