// `Blob` and `File` (W3C File API). Their bytes are in the heap and never change, so slices and clones share them.
import { TextDecoder, TextEncoder } from "dgate:encoding";
import { bytesOf, dictionary, isObject, need, tag, usv } from "dgate:idl";
import { streamFrom } from "dgate:streams";

type Bytes = Uint8Array<ArrayBuffer>;

/** `Request` and `Response` call the method with this key for the bytes and the content type of a body. */
export const EXTRACT = Symbol.for("dgate.body");

/** The size of the chunks of `stream()`. */
const CHUNK = 64 * 1024;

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
/** The bytes of a blob, without a copy. They must not reach a module. */
export let bytesIn: (blob: Blob) => Bytes;
let fill: <T extends Blob>(blob: T, bytes: Bytes, type: string) => T;
export let isFile: (value: unknown) => value is File;

const isBuffer = (value: unknown) => ArrayBuffer.isView(value) || value instanceof ArrayBuffer;

function partsOf(parts: unknown, what: string): (Uint8Array | string)[] {
  if (!isObject(parts) || !(Symbol.iterator in parts)) throw new TypeError(`the parts of a ${what} must be a list`);
  const list = [];
  for (const part of parts as Iterable<unknown>) {
    if (isBlob(part)) list.push(bytesIn(part));
    else if (!isBuffer(part)) list.push(`${part}`);
    else if (!(ArrayBuffer.isView(part) ? (part.buffer as ArrayBuffer) : part).detached) list.push(bytesOf(part, what));
  }
  return list;
}

/** A type with characters that are not printable ASCII counts as none. */
const typeOf = (type: string) => (/^[ -~]*$/.test(type) ? type.toLowerCase() : "");

function build(blob: Blob, parts: (Uint8Array | string)[], options: BlobPropertyBag | undefined): void {
  const bag = dictionary(options, "the options");
  const { endings: given = "transparent" } = bag;
  const endings = `${given}`;
  if (endings !== "transparent" && endings !== "native") throw new TypeError("endings must be transparent or native");
  const { type = "" } = bag;
  const text = (part: string) => encode(endings === "native" ? part.replace(/\r\n?/g, "\n") : part);
  const kind = typeOf(`${type}`);
  fill(blob, join(parts.map((part) => (typeof part === "string" ? text(part) : part))), kind);
}

/** Rounds as `[Clamp]` of Web IDL does: a half goes to the even number. */
function position(value: number): number {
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
    fill = (blob, bytes, type) => {
      blob.#bytes = bytes;
      blob.#type = type;
      return blob;
    };
  }

  constructor(parts: unknown = [], options: BlobPropertyBag | undefined = undefined) {
    build(this, partsOf(parts, "Blob"), options);
  }
  get size(): number {
    return this.#bytes.length;
  }
  get type(): string {
    return this.#type;
  }
  slice(start = 0, end = this.#bytes.length, type = ""): Blob {
    return blobOf(this.#bytes.subarray(position(start), position(end)), `${type}`);
  }
  stream(): ReadableStream<Uint8Array> {
    let rest = this.#bytes;
    const pull = () => {
      const chunk = rest.slice(0, CHUNK);
      rest = rest.subarray(CHUNK);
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
    need(args, 2, "File");
    const [parts, name, options] = args;
    const list = partsOf(parts, "File");
    super();
    this.#name = usv(name);
    build(this, list, options);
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

/** A blob that takes over these bytes. */
export const blobOf = (bytes: Bytes, type: string): Blob => fill(new Blob(), bytes, typeOf(type));

/** A file that takes over these bytes. */
export const fileOf = (bytes: Bytes, name: string, type: string, lastModified?: number): File =>
  fill(new File([], name, { lastModified }), bytes, typeOf(type));

/** The copy of `structuredClone`. */
export const copyOf = (blob: Blob): Blob =>
  isFile(blob) ? fileOf(bytesIn(blob), blob.name, blob.type, blob.lastModified) : blobOf(bytesIn(blob), blob.type);
