// `Blob` and `File` (W3C File API). Their bytes are immutable and live on the JavaScript heap, so slices and clones
// share them.
import { TextDecoder, TextEncoder } from "dgate:encoding";
import { bytesOf, dictionary, isObject, requireArguments, tag, usv } from "dgate:idl";
import { streamFrom } from "dgate:streams";

type Bytes = Uint8Array<ArrayBuffer>;

/** The method that `Request` and `Response` call to get a body's bytes and content type. */
export const EXTRACT = Symbol.for("dgate.body");

/** The chunk size for `stream()`. */
const CHUNK_BYTES = 64 * 1024;

const encoder = new TextEncoder();
export const encode = (text: string): Bytes => encoder.encode(text);

export function join(parts: readonly Uint8Array[]): Bytes {
  const all = new Uint8Array(parts.reduce((size, part) => size + part.length, 0));
  let at = 0;
  for (const part of parts) {
    if (part.length > 0) all.set(part, at);
    at += part.length;
  }
  return all;
}

export let isBlob: (value: unknown) => value is Blob;
/** Returns a blob's bytes without copying them. They must never be exposed to user code. */
export let bytesIn: (blob: Blob) => Bytes;
let setContents: <T extends Blob>(blob: T, bytes: Bytes, type: string) => T;
export let isFile: (value: unknown) => value is File;

const isBuffer = (value: unknown) => ArrayBuffer.isView(value) || value instanceof ArrayBuffer;

function normalizeParts(parts: unknown, what: string): (Uint8Array | string)[] {
  if (!isObject(parts) || !(Symbol.iterator in parts)) throw new TypeError(`the parts of a ${what} must be a list`);
  const list = [];
  for (const part of parts as Iterable<unknown>) {
    if (isBlob(part)) list.push(bytesIn(part));
    else if (!isBuffer(part)) list.push(`${part}`);
    else if (!(ArrayBuffer.isView(part) ? (part.buffer as ArrayBuffer) : part).detached) list.push(bytesOf(part, what));
  }
  return list;
}

/** Lowercases a MIME type. A type that is not printable ASCII becomes empty. */
const normalizeType = (type: string) => (/^[ -~]*$/.test(type) ? type.toLowerCase() : "");

function initializeBlob(blob: Blob, parts: (Uint8Array | string)[], options: BlobPropertyBag | undefined): void {
  const bag = dictionary(options, "the options");
  const { endings: rawEndings = "transparent" } = bag;
  const endings = `${rawEndings}`;
  if (endings !== "transparent" && endings !== "native") throw new TypeError("endings must be transparent or native");
  const { type = "" } = bag;
  const text = (part: string) => encode(endings === "native" ? part.replace(/\r\n?/g, "\n") : part);
  const mimeType = normalizeType(`${type}`);
  setContents(blob, join(parts.map((part) => (typeof part === "string" ? text(part) : part))), mimeType);
}

/** Rounds half to even, like Web IDL's `[Clamp]`. */
function roundHalfToEven(value: number): number {
  const rounded = Math.round(+value);
  return (rounded - value === 0.5 && rounded % 2 !== 0 ? rounded - 1 : rounded) || 0;
}

const EMPTY = new Uint8Array();

export class Blob {
  #bytes: Bytes = EMPTY;
  #type = "";

  static {
    isBlob = (value): value is Blob => isObject(value) && #bytes in value;
    bytesIn = (blob) => blob.#bytes;
    setContents = (blob, bytes, type) => {
      blob.#bytes = bytes;
      blob.#type = type;
      return blob;
    };
  }

  constructor(parts: unknown = [], options: BlobPropertyBag | undefined = undefined) {
    initializeBlob(this, normalizeParts(parts, "Blob"), options);
  }
  get size(): number {
    return this.#bytes.length;
  }
  get type(): string {
    return this.#type;
  }
  slice(start = 0, end = this.#bytes.length, type = ""): Blob {
    return createBlob(this.#bytes.subarray(roundHalfToEven(start), roundHalfToEven(end)), `${type}`);
  }
  stream(): ReadableStream<Uint8Array> {
    let rest = this.#bytes;
    const pull = () => {
      const chunk = rest.slice(0, CHUNK_BYTES);
      rest = rest.subarray(CHUNK_BYTES);
      return chunk.length > 0 ? chunk : null;
    };
    return streamFrom({ pull });
  }
  async text(): Promise<string> {
    return new TextDecoder().decode(this.#bytes);
  }
  async arrayBuffer(): Promise<ArrayBuffer> {
    return this.#bytes.slice().buffer;
  }
  async bytes(): Promise<Uint8Array> {
    return this.#bytes.slice();
  }
  [EXTRACT](): [Uint8Array, string] {
    return [this.#bytes, this.#type];
  }
}

export class File extends Blob {
  #name: string;
  #lastModified: number;

  static {
    isFile = (value): value is File => isObject(value) && #name in value;
  }

  constructor(...args: [parts: unknown, name: string, options?: FilePropertyBag]) {
    requireArguments(args, 2, "File");
    const [parts, name, options] = args;
    const list = normalizeParts(parts, "File");
    super();
    this.#name = usv(name);
    initializeBlob(this, list, options);
    const { lastModified = Date.now() } = options ?? {};
    const time = Math.trunc(+lastModified);
    this.#lastModified = Number.isFinite(time) ? time : 0;
  }
  get name(): string {
    return this.#name;
  }
  get lastModified(): number {
    return this.#lastModified;
  }
}
tag(Blob);
tag(File);

/** Creates a blob that takes ownership of `bytes`. */
export const createBlob = (bytes: Bytes, type: string): Blob => setContents(new Blob(), bytes, normalizeType(type));

/** Creates a file that takes ownership of `bytes`. */
export const createFile = (bytes: Bytes, name: string, type: string, lastModified?: number): File =>
  setContents(new File([], name, { lastModified }), bytes, normalizeType(type));
