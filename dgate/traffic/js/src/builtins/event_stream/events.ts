// The `dgate/events` module: reads server-sent events from a response, and builds a streaming response from events.

import { EventParser, formatEvent } from "dgate:event_stream/format";
import type { ServerEvent } from "dgate/events";

const DONE = Object.freeze({ done: true, value: undefined } as const);
const encoder = new TextEncoder();
const ignore = () => {};

/** Maps each response to its reader, so that `eventStream` can cancel the upstream body when the client disconnects. */
const readers = new WeakMap<object, EventReader>();

/**
 * Iterates over the events in a body. This is not a generator, because a generator's `return` would block until an idle
 * upstream sends its next event.
 */
class EventReader implements AsyncIterableIterator<ServerEvent> {
  /** Undefined once the body has ended or was cancelled. */
  #body: ReadableStreamDefaultReader<Uint8Array> | undefined;
  #decoder = new TextDecoder();
  #parser = new EventParser();
  /** Parsed events that have not been returned yet, in reverse order. */
  #ready: ServerEvent[] = [];
  /** The read in progress, shared by all pending `next` calls. */
  #reading: Promise<void> | undefined;
  #failure: { reason: unknown } | undefined;

  constructor(body: ReadableStream<Uint8Array> | null) {
    this.#body = body?.getReader();
  }

  [Symbol.asyncIterator]() {
    return this;
  }

  async next(): Promise<IteratorResult<ServerEvent>> {
    while (this.#ready.length === 0) {
      if (this.#failure) throw this.#failure.reason;
      if (!this.#body) return DONE;
      this.#reading ??= this.#read(this.#body);
      await this.#reading;
    }
    return { done: false, value: this.#ready.pop() as ServerEvent };
  }

  async return(): Promise<IteratorResult<ServerEvent>> {
    this.#close();
    return DONE;
  }

  /** Makes the iteration throw, so that the consumer does not mistake a truncated stream for a complete one. */
  abort(reason: unknown): void {
    this.#failure ??= { reason };
    this.#close();
  }

  #close(): void {
    this.#body?.cancel().catch(ignore);
    this.#body = undefined;
    this.#ready = [];
  }

  async #read(body: ReadableStreamDefaultReader<Uint8Array>): Promise<void> {
    try {
      const chunk = await body.read();
      if (chunk.done) this.#body = undefined;
      else if (this.#body)
        this.#ready = this.#parser.parse(this.#decoder.decode(chunk.value, { stream: true })).reverse();
    } catch (error) {
      this.abort(error);
    }
    this.#reading = undefined;
  }
}

export function events(response: Response): AsyncIterableIterator<ServerEvent> {
  if (!(response instanceof Response)) throw new TypeError("events needs a Response: is an `await` missing?");
  // Iteration omits the codings that the gateway decodes.
  for (const [name, value] of response.headers) {
    if (name === "content-encoding" && value.toLowerCase() !== "identity") {
      throw new TypeError(`events: cannot decode a response with the Content-Encoding \`${value}\``);
    }
  }
  const reader = new EventReader(response.body);
  readers.set(response, reader);
  return reader;
}

type Events = AsyncIterable<ServerEvent> | Iterable<ServerEvent>;

function iteratorOf(source: Events): AsyncIterator<ServerEvent> | Iterator<ServerEvent> {
  if (typeof source === "object" && source !== null) {
    if (Symbol.asyncIterator in source) return source[Symbol.asyncIterator]();
    if (Symbol.iterator in source) return source[Symbol.iterator]();
  }
  throw new TypeError("eventStream needs an iterable of events, such as the result of an `async function*`");
}

export function eventStream(source: Events, response: Response | ResponseInit = {}): Response {
  const iterator = iteratorOf(source);
  const stop = async (reason: unknown) => {
    const reader = readers.get(response);
    if (reader) reader.abort(reason);
    else if (response instanceof Response) response.body?.cancel().catch(ignore);
    await iterator.return?.();
  };
  const body = new ReadableStream<Uint8Array>(
    {
      async pull(controller) {
        try {
          const next = await iterator.next();
          if (next.done) controller.close();
          else controller.enqueue(encoder.encode(formatEvent(next.value)));
        } catch (error) {
          stop(error).catch(ignore);
          throw error;
        }
      },
      cancel: stop,
    },
    { highWaterMark: 0 },
  );
  const result = new Response(body, response);
  result.headers.delete("content-length");
  if (!result.headers.get("content-type")?.startsWith("text/event-stream")) {
    result.headers.set("content-type", "text/event-stream");
  }
  return result;
}
