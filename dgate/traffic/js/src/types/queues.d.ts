// Types for queues, as in Cloudflare Workers: the binding that sends messages, and the batch that a consumer receives.

/**
 * How a body is stored. "json" is the default, "text" takes a string, "bytes" takes a `BufferSource`, and "v8" takes
 * the values of `structuredClone`.
 */
type QueueContentType = "json" | "text" | "bytes" | "v8";

interface QueueSendBatchOptions {
  /** The time until a message is due, at most 366 days. Default: the binding's `delay`, or 0. */
  delaySeconds?: number;
}

interface QueueSendOptions extends QueueSendBatchOptions {
  contentType?: QueueContentType;
}

interface MessageSendRequest<Body = unknown> extends QueueSendOptions {
  body: Body;
}

/** The ready and delayed messages of a queue. Dead letters do not count. */
interface QueueMetrics {
  backlogCount: number;
  backlogBytes: number;
  /** When the oldest ready message became due. Absent if no message is ready. */
  oldestMessageTimestamp?: Date;
}

interface QueueSendResponse {
  metadata: { metrics: QueueMetrics };
}
type QueueSendBatchResponse = QueueSendResponse;

/** Sends messages to a queue. Every call can reject with a `StateError` of `dgate/state`. */
interface Queue<Body = unknown> {
  /** Resolves when the message is stored. A message has at most 1 MiB. */
  send(body: Body, options?: QueueSendOptions): Promise<QueueSendResponse>;
  /** Stores 1 to 100 messages of at most 4 MiB in total, together or not at all. */
  sendBatch(
    messages: Iterable<MessageSendRequest<Body>>,
    options?: QueueSendBatchOptions,
  ): Promise<QueueSendBatchResponse>;
  metrics(): Promise<QueueMetrics>;
}

interface QueueRetryOptions {
  /** The time until the next attempt, at most 366 days. Default: the consumer's `retry_delay`. */
  delaySeconds?: number;
  /** Why the attempt failed. It is stored in the message's `delivery.error`. Cloudflare has no such option. */
  error?: string;
}

/** A delivered message. Only the first call of `ack` or `retry` counts. */
interface Message<Body = unknown> {
  readonly id: string;
  /** When the message was sent. */
  readonly timestamp: Date;
  readonly body: Body;
  /** The number of this attempt, starting at 1. */
  readonly attempts: number;
  /** Marks the message as delivered, even if the handler fails afterwards. */
  ack(): void;
  /** Marks the attempt as failed, even if the handler succeeds. */
  retry(options?: QueueRetryOptions): void;
}

/**
 * The first argument of `queue`. Messages without a call of `ack` or `retry` are acknowledged if the handler succeeds,
 * and retried if it fails.
 */
interface MessageBatch<Body = unknown> {
  /** The queue's name. */
  readonly queue: string;
  readonly messages: readonly Message<Body>[];
  readonly metadata: { metrics: QueueMetrics };
  /** Calls `ack` for each message. */
  ackAll(): void;
  /** Calls `retry` for each message. */
  retryAll(options?: QueueRetryOptions): void;
}

interface QueueEvent<Body = unknown> extends Event, MessageBatch<Body> {
  waitUntil(work: Promise<unknown>): void;
}
