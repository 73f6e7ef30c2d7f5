// The tokens passed to `HTMLRewriter` handlers, each created from a record that `record.rs` produced. Tokens do not
// modify the document directly. They queue edits for `replay.rs`, and update their own properties so that later
// handlers see the changes.

import { tag } from "dgate:idl";

type Content = string | ReadableStream | Response;
type Options = { html?: boolean } | undefined;

/** The call index, the action, its content or name, and either an attribute value or "html". */
export type Edit = [number, string, string, string];

/** The current handler call. A token is only valid while its handler is running. */
export interface HandlerCall {
  number: number;
  /** The token passed to the running handler, or undefined between handlers. */
  token: object | undefined;
  edits: Edit[];
  /** Pending reads of streams that were inserted as content. */
  reads: Promise<void>[];
}

/** The state that the rewriter retains for an element until its end tag. */
export interface OpenElement {
  handler?: (tag: EndTag) => unknown;
  name?: string;
  /** Whether the content of the element is removed. */
  emptied?: boolean;
}

function assertActive(call: HandlerCall, token: object): void {
  if (call.token !== token) {
    throw new TypeError("this HTMLRewriter token is no longer valid: use it only until its handler has ended");
  }
}

function queueEdit(call: HandlerCall, token: object, action: string, text = "", detail = ""): void {
  assertActive(call, token);
  call.edits.push([call.number, action, text, detail]);
}

function insert(call: HandlerCall, token: object, action: string, content: Content, options: Options): void {
  const kind = options?.html ? "html" : "";
  if (typeof content !== "object" || !(content instanceof Response || content instanceof ReadableStream)) {
    queueEdit(call, token, action, `${content}`, kind);
    return;
  }
  assertActive(call, token);
  const edit: Edit = [call.number, action, "", kind];
  const read = (content instanceof Response ? content : new Response(content)).text().then((text) => {
    edit[2] = text;
  });
  // Avoid an unhandled rejection: the rewriter awaits the read after the handler, and reports the error then.
  read.catch(() => {});
  call.edits.push(edit);
  call.reads.push(read);
}

/** HTML ignores the case of ASCII letters only. */
function asciiLowercase(name: string): string {
  return /[^ -~]/.test(name) ? name.replace(/[A-Z]/g, (letter) => letter.toLowerCase()) : name.toLowerCase();
}

function tagName(value: string): string {
  const name = `${value}`;
  if (!/^[a-zA-Z][^ \n\r\t\f/>]*$/.test(name)) throw new TypeError(`invalid tag name "${name.slice(0, 80)}"`);
  return name;
}

/** The methods that elements, end tags, comments and text have in common. */
class Token {
  #call: HandlerCall;
  #removed: boolean;

  constructor(call: HandlerCall, removed = false) {
    this.#call = call;
    this.#removed = removed;
  }

  get removed(): boolean {
    assertActive(this.#call, this);
    return this.#removed;
  }

  before(content: Content, options?: Options): this {
    insert(this.#call, this, "before", content, options);
    return this;
  }

  after(content: Content, options?: Options): this {
    insert(this.#call, this, "after", content, options);
    return this;
  }

  replace(content: Content, options?: Options): this {
    insert(this.#call, this, "replace", content, options);
    this.#removed = true;
    return this;
  }

  remove(): this {
    queueEdit(this.#call, this, "remove");
    this.#removed = true;
    return this;
  }
}

export type ElementRecord = ["element", number, string, [string, string][], string, boolean, number];

export class Element extends Token {
  #call: HandlerCall;
  #name: string;
  #attributes: [string, string][];
  #namespace: string;
  /** Undefined for an element without an end tag. */
  #opened: OpenElement | undefined;
  #unwrapped = false;

  constructor(call: HandlerCall, record: ElementRecord, opened: OpenElement | undefined, removed: boolean) {
    super(call, removed);
    this.#call = call;
    this.#name = record[2];
    this.#attributes = record[3];
    this.#namespace = record[4];
    this.#opened = opened;
  }

  get tagName(): string {
    assertActive(this.#call, this);
    return this.#name;
  }

  set tagName(value: string) {
    const name = tagName(value);
    queueEdit(this.#call, this, "set", name);
    this.#name = asciiLowercase(name);
    if (this.#opened) this.#opened.name = this.#name;
  }

  get namespaceURI(): string {
    assertActive(this.#call, this);
    return this.#namespace;
  }

  override get removed(): boolean {
    return super.removed || this.#unwrapped;
  }

  /** Iterates over a copy, so that a loop can remove attributes. */
  get attributes(): IterableIterator<[string, string]> {
    assertActive(this.#call, this);
    return this.#attributes.map(([name, value]): [string, string] => [name, value]).values();
  }

  #find(name: string): [string, string] | undefined {
    const lowercaseName = asciiLowercase(`${name}`);
    assertActive(this.#call, this);
    return this.#attributes.find((attribute) => attribute[0] === lowercaseName);
  }

  getAttribute(name: string): string | null {
    return this.#find(name)?.[1] ?? null;
  }

  hasAttribute(name: string): boolean {
    return this.#find(name) !== undefined;
  }

  setAttribute(name: string, value: string): this {
    const key = asciiLowercase(`${name}`);
    const text = `${value}`;
    if (!/^[^ \n\r\t\f/>=]+$/.test(key)) throw new TypeError(`invalid attribute name "${key.slice(0, 80)}"`);
    queueEdit(this.#call, this, "setAttribute", key, text);
    const existing = this.#find(key);
    if (existing) existing[1] = text;
    else this.#attributes.push([key, text]);
    return this;
  }

  removeAttribute(name: string): this {
    const key = asciiLowercase(`${name}`);
    queueEdit(this.#call, this, "removeAttribute", key);
    this.#attributes = this.#attributes.filter((attribute) => attribute[0] !== key);
    return this;
  }

  prepend(content: Content, options?: Options): this {
    insert(this.#call, this, "prepend", content, options);
    return this;
  }

  append(content: Content, options?: Options): this {
    insert(this.#call, this, "append", content, options);
    return this;
  }

  setInnerContent(content: Content, options?: Options): this {
    insert(this.#call, this, "setInnerContent", content, options);
    return this.#markContentRemoved();
  }

  override replace(content: Content, options?: Options): this {
    return super.replace(content, options).#markContentRemoved();
  }

  override remove(): this {
    return super.remove().#markContentRemoved();
  }

  #markContentRemoved(): this {
    if (this.#opened) this.#opened.emptied = true;
    return this;
  }

  removeAndKeepContent(): this {
    queueEdit(this.#call, this, "removeAndKeepContent");
    this.#unwrapped = true;
    return this;
  }

  onEndTag(handler: (tag: EndTag) => unknown): void {
    assertActive(this.#call, this);
    if (typeof handler !== "function") throw new TypeError("onEndTag needs a function");
    if (!this.#opened) throw new TypeError(`<${this.#name}> has no end tag: use after() instead of onEndTag()`);
    this.#opened.handler = handler;
  }
}

export class EndTag extends Token {
  #call: HandlerCall;
  #name: string;

  constructor(call: HandlerCall, name: string) {
    super(call);
    this.#call = call;
    this.#name = name;
  }

  get name(): string {
    assertActive(this.#call, this);
    return this.#name;
  }

  set name(value: string) {
    const name = tagName(value);
    queueEdit(this.#call, this, "set", name);
    this.#name = asciiLowercase(name);
  }
}

export class Comment extends Token {
  #call: HandlerCall;
  #text: string;

  constructor(call: HandlerCall, text: string) {
    super(call);
    this.#call = call;
    this.#text = text;
  }

  get text(): string {
    assertActive(this.#call, this);
    return this.#text;
  }

  set text(value: string) {
    const text = `${value}`;
    if (/--!?>|^-?>/.test(text)) throw new TypeError('the text of a comment cannot contain its end, such as "-->"');
    queueEdit(this.#call, this, "set", text);
    this.#text = text;
  }
}

export class Text extends Token {
  #call: HandlerCall;
  #text: string;
  #last: boolean;

  constructor(call: HandlerCall, text: string, last: boolean) {
    super(call);
    this.#call = call;
    this.#text = text;
    this.#last = last;
  }

  get text(): string {
    assertActive(this.#call, this);
    return this.#text;
  }

  get lastInTextNode(): boolean {
    assertActive(this.#call, this);
    return this.#last;
  }
}

export type DoctypeRecord = ["doctype", number, string | null, string | null, string | null];

export class Doctype {
  #call: HandlerCall;
  #record: DoctypeRecord;

  constructor(call: HandlerCall, record: DoctypeRecord) {
    this.#call = call;
    this.#record = record;
  }

  get name(): string | null {
    assertActive(this.#call, this);
    return this.#record[2];
  }

  get publicId(): string | null {
    assertActive(this.#call, this);
    return this.#record[3];
  }

  get systemId(): string | null {
    assertActive(this.#call, this);
    return this.#record[4];
  }
}

export class DocumentEnd {
  #call: HandlerCall;

  constructor(call: HandlerCall) {
    this.#call = call;
  }

  append(content: Content, options?: Options): this {
    insert(this.#call, this, "append", content, options);
    return this;
  }
}

for (const type of [Element, EndTag, Comment, Text, Doctype, DocumentEnd]) tag(type);
