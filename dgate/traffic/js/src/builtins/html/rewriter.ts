// The `HTMLRewriter` class. It reads a body in slices. For each slice, one native parser records the matching tokens,
// this file runs the user's handlers, and a second parser applies their edits (see `mod.rs`).

import type { DoctypeRecord, ElementRecord, HandlerCall, OpenElement } from "dgate:html/tokens";
import { Comment, Doctype, DocumentEnd, Element, EndTag, Text } from "dgate:html/tokens";
import { bytesOf, isObject, natives, tag } from "dgate:idl";

interface Parsers {
  record(input: Uint8Array | null): string;
  replay(edits: string, until: number | undefined): Uint8Array;
  close(): void;
}

const native = natives<{
  check(selector: string): void;
  start(rules: string, charset: string): Parsers;
}>("dgate:html/rewriter");

/** Maximum input per parsing step. Bounds the memory for records and the delay before output. */
const SLICE_BYTES = 8 * 1024;

/** How long to process a large chunk before yielding, which lets other requests run and resets the `cpu` limit. */
const YIELD_AFTER_MS = 5;

/** These headers describe the bytes of the original body. The gateway corrects `Content-Encoding` and `ETag` itself. */
const STALE_HEADERS = ["content-length", "content-md5", "content-digest", "repr-digest", "digest"];

const KINDS = ["element", "text", "comments", "doctype", "end"] as const;
type Kind = (typeof KINDS)[number];
type Handler = (token: never) => unknown;

interface Rule {
  selector: string | null;
  /** The `this` value for the handlers. */
  thisArg: object;
  handlers: Partial<Record<Kind, Handler>>;
}

/** A handler call recorded by the first parser: the token's kind, the matching rule's index and the token's data. */
type TokenRecord =
  | ElementRecord
  | DoctypeRecord
  | ["text", number, string, boolean]
  | ["comments", number, string]
  | ["end", number]
  /** The previous token matched another rule. */
  | ["again", number]
  /** Contains the call index of the start tag instead of a rule index. */
  | ["endTag", number, string];

function createRule(selector: string | null, thisArg: object, kinds: Kind[]): Rule {
  if (!isObject(thisArg)) throw new TypeError(`the handlers must be an object with any of: ${kinds.join(", ")}`);
  const handlers: Rule["handlers"] = {};
  for (const kind of kinds) {
    const handler = (thisArg as Rule["handlers"])[kind];
    if (handler !== undefined && typeof handler !== "function") {
      throw new TypeError(`the handler "${kind}" is not a function`);
    }
    handlers[kind] = handler;
  }
  return { selector, thisArg, handlers };
}

/** The underlying source for the rewritten body's `ReadableStream`. */
class RewritingSource {
  #rules: Rule[];
  #parsers: Parsers;
  #reader: ReadableStreamDefaultReader<Uint8Array>;
  /** The part of the last chunk that is not parsed yet. */
  #unparsed: Uint8Array = new Uint8Array(0);
  /** When the current chunk arrived, or when processing last resumed after yielding. */
  #resumedAt = 0;
  #call: HandlerCall = { number: -1, token: undefined, edits: [], reads: [] };
  /** The elements that are waiting for their end tag, by call index. */
  #openElements = new Map<number, OpenElement>();
  /** The number of open elements whose content is removed. */
  #removedContentDepth = 0;
  #cancelled = false;
  /** Whether this `pull` has produced output. */
  #hasEmittedOutput = false;

  constructor(rules: Rule[], charset: string, body: ReadableStream<Uint8Array>) {
    const nativeRules = rules.map(({ selector, handlers }) => ({
      selector,
      ...Object.fromEntries(KINDS.map((kind) => [kind, handlers[kind] !== undefined])),
    }));
    this.#rules = rules;
    this.#parsers = native.start(JSON.stringify(nativeRules), charset);
    this.#reader = body.getReader();
  }

  async pull(output: ReadableStreamDefaultController<Uint8Array>): Promise<void> {
    try {
      for (this.#hasEmittedOutput = false; !this.#hasEmittedOutput;) {
        const slice = await this.#read();
        if (this.#cancelled) return;
        await this.#runHandlers(JSON.parse(this.#parsers.record(slice)), output);
        if (this.#cancelled) return;
        this.#emitOutput(output, undefined);
        if (slice === null) {
          this.#parsers.close();
          return output.close();
        }
      }
    } catch (error) {
      this.cancel(error);
      throw error;
    }
  }

  cancel(reason: unknown): void {
    this.#cancelled = true;
    this.#call.token = undefined;
    this.#parsers.close();
    this.#reader.cancel(reason).catch(() => {});
  }

  async #read(): Promise<Uint8Array | null> {
    if (this.#unparsed.length > 0 && performance.now() - this.#resumedAt > YIELD_AFTER_MS) {
      await new Promise((resume) => setTimeout(resume, 0, undefined));
      this.#resumedAt = performance.now();
    }
    while (this.#unparsed.length === 0) {
      const { done, value } = await this.#reader.read();
      if (done) return null;
      this.#unparsed = bytesOf(value, "a chunk of the body");
      this.#resumedAt = performance.now();
    }
    const slice = this.#unparsed.subarray(0, SLICE_BYTES);
    this.#unparsed = this.#unparsed.subarray(SLICE_BYTES);
    return slice;
  }

  /** Applies the queued edits and emits the output, optionally only up to the input position `until`. */
  #emitOutput(output: ReadableStreamDefaultController<Uint8Array>, until: number | undefined): void {
    const bytes = this.#parsers.replay(JSON.stringify(this.#call.edits.splice(0)), until);
    if (bytes.length === 0) return;
    this.#hasEmittedOutput = true;
    output.enqueue(bytes);
  }

  /** Creates a token for each record and calls its handler, waiting for each handler before the next. */
  async #runHandlers(records: TokenRecord[], output: ReadableStreamDefaultController<Uint8Array>): Promise<void> {
    const call = this.#call;
    let token: object | undefined;
    let kind: Kind = "end";
    let openElement: OpenElement | undefined;
    /** The position of the token, if it is a start tag. */
    let position: number | undefined;
    for (const record of records) {
      call.number++;
      let handler: Handler | undefined;
      let thisArg: object | undefined;
      if (record[0] !== "again") openElement = position = undefined;
      if (record[0] === "endTag") {
        const element = this.#openElements.get(record[1]);
        this.#openElements.delete(record[1]);
        if (element?.emptied) this.#removedContentDepth--;
        if (!element?.handler) continue;
        handler = element.handler;
        token = new EndTag(call, element.name ?? record[2]);
      } else {
        if (record[0] === "element") {
          openElement = record[5] ? {} : undefined;
          if (openElement) this.#openElements.set(call.number, openElement);
          position = record[6];
          token = new Element(call, record, openElement, this.#removedContentDepth > 0);
        } else if (record[0] === "text") token = new Text(call, record[2], record[3]);
        else if (record[0] === "comments") token = new Comment(call, record[2]);
        else if (record[0] === "doctype") token = new Doctype(call, record);
        else if (record[0] === "end") token = new DocumentEnd(call);
        if (record[0] !== "again") kind = record[0];
        thisArg = this.#rules[record[1]].thisArg;
        handler = this.#rules[record[1]].handlers[kind];
      }
      const wasEmptied = openElement?.emptied;
      const previousEditCount = call.edits.length;
      call.token = token;
      const result = handler?.call(thisArg, token as never);
      if (typeof (result as PromiseLike<unknown> | undefined)?.then === "function" || call.reads.length > 0) {
        const finished = this.#awaitHandler(result);
        // Flush the output before this element to the client while the handler is pending.
        if (position !== undefined && (await isSlow(finished)) && !this.#cancelled) {
          const currentEdits = call.edits.splice(previousEditCount);
          this.#emitOutput(output, position);
          call.edits.push(...currentEdits);
        }
        await finished;
      }
      call.token = undefined;
      if (this.#cancelled) return;
      if (openElement?.emptied && !wasEmptied) this.#removedContentDepth++;
    }
  }

  /** Waits for a handler, and for the streams that it has inserted. */
  async #awaitHandler(result: unknown): Promise<void> {
    await result;
    this.#call.token = undefined;
    if (this.#call.reads.length > 0) await Promise.all(this.#call.reads.splice(0));
  }
}

/**
 * Whether a promise is still pending after a few microtasks. Flushing for every fast handler would produce many tiny
 * chunks.
 */
async function isSlow(promise: Promise<void>): Promise<boolean> {
  let pending = true;
  const settled = () => {
    pending = false;
  };
  promise.then(settled, settled);
  for (let turn = 0; pending && turn < 8; turn++) await undefined;
  return pending;
}

export class HTMLRewriter {
  #elementRules: Rule[] = [];
  #documentRules: Rule[] = [];

  on(selector: string, handlers: object): this {
    const text = `${selector}`;
    native.check(text);
    this.#elementRules.push(createRule(text, handlers, ["element", "text", "comments"]));
    return this;
  }

  onDocument(handlers: object): this {
    this.#documentRules.push(createRule(null, handlers, ["doctype", "text", "comments", "end"]));
    return this;
  }

  transform(response: Response): Response {
    if (!(response instanceof Response)) throw new TypeError("HTMLRewriter.transform needs a Response");
    if (response.type === "error") throw new TypeError("HTMLRewriter cannot transform Response.error()");
    if (response.bodyUsed) throw new TypeError("HTMLRewriter cannot transform a body that was already read");
    const charset = /;\s*charset\s*=\s*"?([^\s";]+)/i.exec(response.headers.get("content-type") ?? "")?.[1] ?? "";
    // The parser calls element handlers before document handlers, and `record.rs` relies on this order.
    const rules = [...this.#elementRules, ...this.#documentRules];
    const source = response.body && new RewritingSource(rules, charset, response.body);
    const result = new Response(source && new ReadableStream(source, { highWaterMark: 0 }), response);
    for (const name of STALE_HEADERS) result.headers.delete(name);
    return result;
  }
}

tag(HTMLRewriter);
