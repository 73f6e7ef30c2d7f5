// Parses and serializes server-sent events (WHATWG HTML §9.2.5 and §9.2.6).
//
// A parsed event contains only the fields that appeared in the stream, so that it round-trips unchanged.

import type { ServerEvent } from "dgate/events";

/** Maximum number of characters of one event. Generated images arrive in events of several megabytes. */
const MAX_EVENT_LENGTH = 16 * 1024 * 1024;

const LINE_END = /\r\n|\r|\n/;

/** An incremental parser that accepts chunks split at any position. */
export class EventParser {
  /** The incomplete last line of the previous chunks. */
  #partialLine = "";
  #endedWithCarriageReturn = false;
  #event: string | undefined;
  #id: string | undefined;
  #retry: number | undefined;
  #data: string | undefined;

  /** Returns the events that this chunk completes. */
  parse(chunk: string): ServerEvent[] {
    if (chunk === "") return [];
    const text = this.#endedWithCarriageReturn && chunk[0] === "\n" ? chunk.slice(1) : chunk;
    this.#endedWithCarriageReturn = chunk.endsWith("\r");
    const lines = text.includes("\r") ? text.split(LINE_END) : text.split("\n");
    lines[0] = this.#partialLine + lines[0];
    this.#partialLine = lines.pop() ?? "";

    const events: ServerEvent[] = [];
    for (const line of lines) {
      if (line !== "") this.#readField(line);
      else this.#endEvent(events);
    }
    this.#checkLength(this.#partialLine);
    return events;
  }

  #checkLength(line: string): void {
    if ((this.#data?.length ?? 0) + line.length <= MAX_EVENT_LENGTH) return;
    throw new RangeError(`events: an event is longer than ${MAX_EVENT_LENGTH} characters`);
  }

  #readField(line: string): void {
    this.#checkLength(line);
    const colon = line.indexOf(":");
    const name = colon < 0 ? line : line.slice(0, colon);
    const value = colon < 0 ? "" : line.slice(line[colon + 1] === " " ? colon + 2 : colon + 1);
    if (name === "data") this.#data = this.#data === undefined ? value : `${this.#data}\n${value}`;
    else if (name === "event") this.#event = value || undefined;
    else if (name === "id" && !value.includes("\0")) this.#id = value;
    else if (name === "retry" && /^\d{1,15}$/.test(value)) this.#retry = Number(value);
  }

  /**
   * Handles a blank line. A block without data produces no event, and its `id` and `retry` carry over to the next
   * event.
   */
  #endEvent(events: ServerEvent[]): void {
    if (this.#data !== undefined) {
      const event: ServerEvent = { event: this.#event, id: this.#id, data: this.#data };
      if (this.#retry !== undefined) event.retry = this.#retry;
      events.push(event);
      this.#id = undefined;
      this.#retry = undefined;
    }
    this.#event = undefined;
    this.#data = undefined;
  }
}

/** Serializes an event, including the terminating blank line. */
export function formatEvent(event: ServerEvent): string {
  if (typeof event?.data !== "string") {
    throw new TypeError("eventStream: an event must be an object whose `data` is a string: use JSON.stringify");
  }
  const { data } = event;
  const hasLines = data.includes("\n") || data.includes("\r");
  const lines = hasLines ? data.split(LINE_END).join("\ndata: ") : data;
  return `${field("event", event.event)}${field("id", event.id)}${field("retry", event.retry)}data: ${lines}\n\n`;
}

function field(name: string, value: unknown): string {
  if (value === undefined || value === null) return "";
  const text = String(value);
  if (LINE_END.test(text)) throw new TypeError(`eventStream: \`${name}\` of an event must not contain a line break`);
  return `${name}: ${text}\n`;
}
