// Sends messages: the `Queue` binding of Cloudflare Workers, which also serves the collections of `dgate/state`.
// `state_request.rs` checks the limits.

import { isObject, tag } from "dgate:idl";
import native from "dgate:native";
import { type ContentType, encodeBody, refusal } from "dgate:queues/bodies";

interface SendOptions {
  contentType?: ContentType;
  delaySeconds?: number;
}

interface MessageToSend extends SendOptions {
  queue?: string;
  body?: unknown;
}

export interface NativeMetrics {
  backlogCount: number;
  backlogBytes: number;
  oldestMessageTimestamp?: number;
}

export function toMetrics({ backlogCount, backlogBytes, oldestMessageTimestamp: oldest }: NativeMetrics) {
  if (oldest === undefined) return { backlogCount, backlogBytes };
  return { backlogCount, backlogBytes, oldestMessageTimestamp: new Date(oldest) };
}

const toSendResult = (metrics: NativeMetrics) => ({ metadata: { metrics: toMetrics(metrics) } });

/** Rejects unknown fields, because a misspelt delay would deliver a message too early. */
function checkFields<T>(value: T, what: string, known: string[]): T {
  if (!isObject(value)) throw refusal("invalid", `${what} must be an object with ${known.join(", ")}`);
  const unknown = Object.keys(value).find((name) => !known.includes(name));
  if (unknown !== undefined) {
    throw refusal("invalid", `unknown field \`${unknown}\` in ${what}: expected one of ${known.join(", ")}`);
  }
  return value;
}

function toList(messages: Iterable<MessageToSend>, what: string): MessageToSend[] {
  if (!isObject(messages) || !(Symbol.iterator in messages))
    throw refusal("invalid", `${what} must be a list of messages`);
  return [...messages];
}

const encode = (queue: string, body: unknown, options: SendOptions | undefined, defaultDelay = 0) => ({
  queue,
  json: encodeBody(body, options?.contentType),
  delaySeconds: options?.delaySeconds ?? defaultDelay,
});

/** Encodes the `send` option of `put` and `delete`. */
export function encodeSendOption(messages: Iterable<MessageToSend>) {
  return toList(messages, "`send`").map((message) => {
    const { queue } = checkFields(message, "a message", ["queue", "body", "contentType", "delaySeconds"]);
    if (typeof queue !== "string") throw refusal("invalid", "a message in `send` needs the name of its `queue`");
    return encode(queue, message.body, message);
  });
}

/** Executes a request of `state_request.rs` on a collection. */
type Execute = (collection: string, request: object) => Promise<NativeMetrics>;

class Queue {
  readonly #name: string;
  readonly #delaySeconds: number;
  readonly #execute: Execute;

  constructor(name: string, delaySeconds: number, execute: Execute) {
    this.#name = name;
    this.#delaySeconds = delaySeconds;
    this.#execute = execute;
  }

  async send(body: unknown, options?: SendOptions) {
    if (options !== undefined && options !== null) checkFields(options, "the options", ["contentType", "delaySeconds"]);
    return toSendResult(await this.#send([encode(this.#name, body, options, this.#delaySeconds)]));
  }

  async sendBatch(messages: Iterable<MessageToSend>, options?: SendOptions) {
    const { delaySeconds = this.#delaySeconds } = checkFields(options ?? {}, "the options", ["delaySeconds"]);
    const list = toList(messages, "the batch");
    if (list.length === 0) throw refusal("invalid", "the batch needs at least one message");
    for (const message of list) checkFields(message, "a message", ["body", "contentType", "delaySeconds"]);
    return toSendResult(
      await this.#send(list.map((message) => encode(this.#name, message.body, message, delaySeconds))),
    );
  }

  async metrics() {
    return toMetrics(await this.#execute(this.#name, { method: "metrics" }));
  }

  #send(send: ReturnType<typeof encode>[]) {
    return this.#execute(this.#name, { method: "send", send });
  }
}
tag(Queue);

export const open = (name: string, delaySeconds = 0, execute: Execute = native.stateRequest) =>
  new Queue(name, delaySeconds, execute);
