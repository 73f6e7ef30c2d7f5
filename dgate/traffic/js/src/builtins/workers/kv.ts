// A Cloudflare Workers KV namespace binding, backed by a DGate collection.
//
// A plain string is stored as a JSON string. A value that is binary, expires or has metadata is stored as
// `{"$kv": {"expiration", "metadata"}, "text" or "base64"}`. Any other document is read as its JSON text.
import { bytesOf, tag, usv } from "dgate:idl";
import native from "dgate:native";
import { withCallerStack } from "dgate:stack";

type ValueType = "text" | "json" | "arrayBuffer" | "stream";
type GetOptions = ValueType | { type?: ValueType } | undefined;
interface PutOptions {
  expiration?: number | null;
  expirationTtl?: number | null;
  metadata?: unknown;
}
interface ListOptions {
  prefix?: string | null;
  limit?: number | null;
  cursor?: string | null;
}
interface EntryInfo {
  expiration?: number;
  metadata?: unknown;
}
interface Envelope {
  $kv: EntryInfo;
  text?: string;
  base64?: string;
}
interface Keys {
  items: { name: string; about: EntryInfo | null }[];
  next: string | null;
}

const MAX_PAGE_KEYS = 1000;
const MAX_GET_KEYS = 100;
/** Values are stored as documents, so the document size limit applies. */
const MAX_VALUE_BYTES = 1024 * 1024;
const MAX_METADATA_BYTES = 1024;

function validateKey(key: unknown): string {
  const text = usv(key);
  if (text === "") throw new TypeError("the key is empty");
  return text;
}

/**
 * Escapes a key, because document IDs cannot contain control characters. Each becomes `␛` plus two hex digits, and `␛`
 * itself becomes `␛ff`.
 */
const escapeKey = (key: string) =>
  key.replace(/[\p{Cc}␛]/gu, (character) => `␛${Math.min(character.charCodeAt(0), 255).toString(16).padStart(2, "0")}`);
const unescapeKey = (id: string) =>
  id.replace(/␛([0-9a-f]{2})/g, (_, code) => (code === "ff" ? "␛" : String.fromCharCode(Number.parseInt(code, 16))));

function parseValueType(options: GetOptions): ValueType {
  const kind = (typeof options === "object" ? options?.type : options) ?? "text";
  if (["text", "json", "arrayBuffer", "stream"].includes(kind)) return kind;
  throw new TypeError(`unknown type \`${kind}\`: use text, json, arrayBuffer or stream`);
}

function decodeDocument(json: string): { value: string | Uint8Array<ArrayBuffer>; about: EntryInfo } {
  const data = JSON.parse(json);
  if (typeof data === "string") return { value: data, about: {} };
  if (typeof data?.$kv !== "object" || data.$kv === null) return { value: json, about: {} };
  const { $kv: about, text, base64 } = data as Envelope;
  return { value: text ?? Uint8Array.fromBase64(base64 ?? ""), about };
}

function convert(value: string | Uint8Array<ArrayBuffer>, kind: ValueType): unknown {
  if (kind === "text" || kind === "json") {
    const text = typeof value === "string" ? value : new TextDecoder().decode(value);
    return kind === "json" ? JSON.parse(text) : text;
  }
  const bytes = typeof value === "string" ? new TextEncoder().encode(value) : value;
  return kind === "stream" ? new Response(bytes).body : bytes.slice().buffer;
}

async function readStream(stream: ReadableStream<Uint8Array>): Promise<Uint8Array> {
  const all = new Uint8Array(new ArrayBuffer(0, { maxByteLength: MAX_VALUE_BYTES }));
  for await (const chunk of stream) {
    const bytes = bytesOf(chunk, "a chunk of the value");
    const at = all.length;
    if (at + bytes.length > MAX_VALUE_BYTES) {
      throw Object.assign(new Error(`the value has more than ${MAX_VALUE_BYTES} bytes`), { code: "too_large" });
    }
    all.buffer.resize(at + bytes.length);
    all.set(bytes, at);
  }
  return all;
}

function encodeContent(value: unknown): Omit<Envelope, "$kv"> {
  if (value instanceof ArrayBuffer || ArrayBuffer.isView(value)) {
    return { base64: bytesOf(value, "the value").toBase64() };
  }
  if (["string", "number", "boolean", "bigint"].includes(typeof value)) return { text: usv(value) };
  throw new TypeError("the value must be a string, bytes or a stream: use JSON.stringify for an object");
}

/** The seconds until the value expires. */
function ttlSeconds({ expiration, expirationTtl }: PutOptions): number | undefined {
  if ((expirationTtl ?? expiration ?? null) === null) return undefined;
  const seconds = Number(expirationTtl ?? Number(expiration) - Date.now() / 1000);
  if (seconds > 0 && seconds < 2 ** 31) return seconds;
  throw new TypeError("the expiry must be in the next 68 years: `expirationTtl` and `expiration` are in seconds");
}

class KVNamespace {
  readonly #name: string;

  constructor(name: string) {
    this.#name = name;
  }

  async #read(key: unknown, kind: ValueType): Promise<{ value: unknown; metadata: unknown } | null> {
    const id = escapeKey(validateKey(key));
    const found: { data: string } | null = await native.stateRequest(this.#name, { method: "get", id });
    if (found === null) return null;
    const { value, about } = decodeDocument(found.data);
    return { value: convert(value, kind), metadata: about.metadata ?? null };
  }

  async #readAll(names: unknown[], kind: ValueType) {
    if (names.length > MAX_GET_KEYS)
      throw new TypeError(`one call can read ${MAX_GET_KEYS} keys, but ${names.length} are given`);
    return await Promise.all(names.map(async (key) => [validateKey(key), await this.#read(key, kind)] as const));
  }

  async get(key: unknown, options?: GetOptions): Promise<unknown> {
    if (!Array.isArray(key)) return (await this.#read(key, parseValueType(options)))?.value ?? null;
    const all = await this.#readAll(key, parseValueType(options));
    return new Map(all.map(([name, found]) => [name, found?.value ?? null]));
  }

  async getWithMetadata(key: unknown, options?: GetOptions): Promise<unknown> {
    if (Array.isArray(key)) return new Map(await this.#readAll(key, parseValueType(options)));
    return { value: null, metadata: null, ...(await this.#read(key, parseValueType(options))), cacheStatus: null };
  }

  async put(key: unknown, value: unknown, options?: PutOptions | null): Promise<void> {
    const name = validateKey(key);
    const seconds = ttlSeconds(options ?? {});
    const metadata = options?.metadata ?? undefined;
    if (new TextEncoder().encode(JSON.stringify(metadata)).length > MAX_METADATA_BYTES) {
      throw new TypeError(`the metadata has more than ${MAX_METADATA_BYTES} bytes as JSON`);
    }
    const expiration = seconds && Math.round(Date.now() / 1000 + seconds);
    // Only await for streams, because after an `await` an error's stack no longer includes the caller.
    const content = encodeContent(value instanceof ReadableStream ? await withCallerStack(readStream(value)) : value);
    const isPlain = content.text !== undefined && seconds === undefined && metadata === undefined;
    const json = JSON.stringify(isPlain ? content.text : { $kv: { expiration, metadata }, ...content });
    const ttl = seconds && `${Math.ceil(seconds * 1000)}ms`;
    await native.stateRequest(this.#name, { method: "put", id: escapeKey(name), json, options: { ttl } });
  }

  async delete(key: unknown): Promise<void> {
    await native.stateRequest(this.#name, { method: "delete", id: escapeKey(validateKey(key)) });
  }

  async list(options?: ListOptions | null) {
    const { prefix, limit, cursor } = options ?? {};
    const count = Number(limit || MAX_PAGE_KEYS);
    const query = { prefix: escapeKey(usv(prefix ?? "")), limit: count, cursor: cursor || undefined };
    const { items, next }: Keys = await native.stateRequest(this.#name, { method: "keys", options: query });
    const page = {
      keys: items.map(({ name, about }) => ({ name: unescapeKey(name), ...about })),
      list_complete: next === null,
    };
    return { ...page, ...(next === null ? {} : { cursor: next }), cacheStatus: null };
  }
}
tag(KVNamespace);

export const open = (name: string) => new KVNamespace(name);
