// The `MessageBatch` of Cloudflare Workers, which a module's `queue` handler receives. `hooks/batch.rs` keeps the
// decisions, so that they survive an exceeded limit.

import { tag } from "dgate:idl";
import { decodeBody } from "dgate:queues/bodies";
import { type NativeMetrics, toMetrics } from "dgate:queues/producer";

interface NativeMessage {
  id: string;
  data: unknown;
  timestamp: number;
  attempts: number;
}

interface NativeBatch {
  queue: string;
  metrics: NativeMetrics;
  messages: NativeMessage[];
}

interface RetryOptions {
  delaySeconds?: number;
  error?: string;
}

/** Records the outcome of the message at an index, unless it has one. */
interface Decisions {
  ack(index: number): void;
  retry(index: number, delaySeconds: number | undefined, error: string): void;
}

class Message {
  readonly id: string;
  readonly timestamp: Date;
  readonly body: unknown;
  readonly attempts: number;
  readonly #index: number;
  readonly #decisions: Decisions;

  constructor(message: NativeMessage, index: number, decisions: Decisions) {
    this.id = message.id;
    this.timestamp = new Date(message.timestamp);
    this.body = decodeBody(message.data);
    this.attempts = message.attempts;
    this.#index = index;
    this.#decisions = decisions;
  }

  ack(): void {
    this.#decisions.ack(this.#index);
  }

  retry(options?: RetryOptions): void {
    const error = String(options?.error ?? "the handler called `retry`").toWellFormed();
    this.#decisions.retry(this.#index, options?.delaySeconds, error);
  }
}

class MessageBatch {
  readonly queue: string;
  readonly messages: Message[];
  readonly metadata: { metrics: ReturnType<typeof toMetrics> };
  /** The handler may remove items from `messages`. */
  readonly #all: Message[];

  constructor(batch: NativeBatch, decisions: Decisions) {
    this.#all = batch.messages.map((message, index) => new Message(message, index, decisions));
    this.queue = batch.queue;
    this.messages = [...this.#all];
    this.metadata = { metrics: toMetrics(batch.metrics) };
  }

  ackAll(): void {
    for (const message of this.#all) message.ack();
  }

  retryAll(options?: RetryOptions): void {
    for (const message of this.#all) message.retry(options);
  }
}
tag(Message);
tag(MessageBatch);

export const create = (batch: NativeBatch, decisions: Decisions) => new MessageBatch(batch, decisions);
