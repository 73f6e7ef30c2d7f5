// The Cache API (`caches`), which stores responses by URL in this node's memory.
//
// An entry consists of a line of JSON metadata followed by a body. A response is normally stored under its URL. If the
// response has a `Vary` header, the URL's entry lists the varying request headers instead, and each variant is stored
// in a separate entry.

import { freshness, parseList, respondFromCache } from "dgate:caches/rules";
import { bytesOf, natives, requireArguments, tag } from "dgate:idl";

const native = natives<{
  /** Maximum size of a body. */
  largest: number;
  get(key: string): Uint8Array | undefined;
  set(key: string, entry: Uint8Array, seconds: number): void;
  remove(key: string): boolean;
  isEncodedManually(response: Response): boolean;
}>("dgate:caches/caches");

/** Maximum size of an entry's metadata line. */
const MAX_METADATA_BYTES = 64 * 1024;

/** Headers that are not stored because they describe a connection or transfer, not the response. */
const TRANSIENT_HEADERS = ["age", "connection", "content-length", "keep-alive", "transfer-encoding"];

interface ResponseMetadata {
  status: number;
  statusText: string;
  headers: [string, string][];
  hasBody: boolean;
  encodeBody: "automatic" | "manual";
  /** The time at which `Age` was 0. */
  createdAt: number;
}

interface VariantIndex {
  vary: string[];
  /** Part of each variant's key, so that deleting this entry makes all variants unreachable. */
  id: string;
  expires: number;
}

type Key = Request | URL | string;
type Options = { ignoreMethod?: boolean } | undefined;

function read(key: string): { head: ResponseMetadata | VariantIndex; body: Uint8Array } | undefined {
  const entry = native.get(key);
  if (entry === undefined) return;
  const end = entry.indexOf(10);
  return { head: JSON.parse(new TextDecoder().decode(entry.subarray(0, end))), body: entry.subarray(end + 1) };
}

function write(key: string, head: ResponseMetadata | VariantIndex, body: Uint8Array[], seconds: number): void {
  const line = new TextEncoder().encode(`${JSON.stringify(head)}\n`);
  if (line.length > MAX_METADATA_BYTES) return void native.remove(key);
  const entry = new Uint8Array(body.reduce((length, chunk) => length + chunk.length, line.length));
  let offset = 0;
  for (const chunk of [line, ...body]) {
    entry.set(chunk, offset);
    offset += chunk.length;
  }
  native.set(key, entry, seconds);
}

function variantKey(key: string, { id, vary }: VariantIndex, requestHeaders: Headers): string {
  return key + JSON.stringify([id, ...vary.map((name) => requestHeaders.get(name))]);
}

/** Cancels a body without waiting, because cancelling a cloned body only completes once the other copy has ended. */
function discard(body: { cancel(): Promise<void> } | null): void {
  body?.cancel().catch(() => {});
}

/** Reads a body to the end. Returns undefined if it is too large to cache. */
async function readChunks(body: ReadableStream<Uint8Array> | null): Promise<Uint8Array[] | undefined> {
  const chunks: Uint8Array[] = [];
  const reader = body?.getReader();
  for (let length = 0; reader;) {
    const { done, value } = await reader.read();
    if (done) break;
    const chunk = bytesOf(value, "a chunk of the body");
    length += chunk.length;
    if (length > native.largest) return void discard(reader);
    // Copy the chunk, because the source may reuse its buffer.
    chunks.push(new Uint8Array(chunk));
  }
  return chunks;
}

const toRequest = (key: Key): Request => (key instanceof Request ? key : new Request(`${key}`));

const INTERNAL = Symbol();

export class Cache {
  /** Null for `caches.default`. */
  #name: string | null;

  constructor(internal: symbol, name: string | null) {
    if (internal !== INTERNAL) throw new TypeError("Cache has no constructor: use caches.default or caches.open");
    this.#name = name;
  }

  #key(request: Request): string {
    return JSON.stringify([this.#name, request.url.split("#", 1)[0]]);
  }

  async match(key: Key, options?: Options): Promise<Response | undefined> {
    const request = toRequest(key);
    if (request.method !== "GET" && !options?.ignoreMethod) return;
    let entry = read(this.#key(request));
    if (entry && "vary" in entry.head) entry = read(variantKey(this.#key(request), entry.head, request.headers));
    if (!entry || "vary" in entry.head) return;
    const { status, statusText, hasBody, encodeBody, createdAt } = entry.head;
    const headers = new Headers(entry.head.headers);
    headers.set("age", `${Math.max(0, Math.floor((Date.now() - createdAt) / 1000))}`);
    headers.set("cf-cache-status", "HIT");
    return respondFromCache(request.headers, { status, statusText, headers, encodeBody }, hasBody ? entry.body : null);
  }

  async put(key: Key, response: Response): Promise<void> {
    const request = toRequest(key);
    if (!(response instanceof Response)) throw new TypeError("cache.put needs a Response");
    if (request.method !== "GET") throw new TypeError("cache.put needs a GET request: use a URL as the key");
    if (response.status === 206) throw new TypeError("cache.put cannot store a partial response (status 206)");
    let vary = parseList(response.headers.get("vary"));
    if (vary.includes("*")) throw new TypeError('cache.put cannot store a response with "Vary: *"');
    if (response.bodyUsed || response.body?.locked) {
      throw new TypeError("cache.put needs an unread body: pass response.clone()");
    }

    const fresh = freshness(response);
    if (!fresh) return discard(response.body);
    // Iteration omits the `Content-Encoding` of a body that is decoded while it is read.
    const headers = [...response.headers].filter(
      ([name]) => !TRANSIENT_HEADERS.includes(name) && !fresh.omitted.includes(name),
    );
    if (!headers.some(([name]) => name === "content-encoding"))
      vary = vary.filter((name) => name !== "accept-encoding");
    // Skip invalid header names: no request can contain them, and `Headers.get` would throw.
    vary = vary.filter((name) => /^[\w!#$%&'*+.^`|~-]+$/.test(name)).sort();
    // Copy the headers, because the caller may modify the request while the body is being read.
    const requestHeaders = new Headers(vary.length > 0 ? request.headers : undefined);
    const { status, statusText, body } = response;
    const encodeBody = native.isEncodedManually(response) ? "manual" : "automatic";
    const createdAt = Date.now() - fresh.age * 1000;
    const metadata: ResponseMetadata = { status, statusText, headers, hasBody: body !== null, encodeBody, createdAt };
    const expires = Date.now() + fresh.ttl * 1000;

    const chunks = await readChunks(body);
    const url = this.#key(request);
    const secondsUntil = (until: number) => Math.ceil((until - Date.now()) / 1000);
    // This response cannot be stored, but it still invalidates the previous one.
    if (!chunks || secondsUntil(expires) <= 0) return void native.remove(url);
    if (vary.length === 0) return write(url, metadata, chunks, secondsUntil(expires));
    const existing = read(url)?.head;
    const reusable = existing && "vary" in existing && existing.vary.join() === vary.join() ? existing : undefined;
    const variants = {
      vary,
      id: reusable?.id ?? crypto.randomUUID(),
      expires: Math.max(expires, reusable?.expires ?? 0),
    };
    write(url, variants, [], secondsUntil(variants.expires));
    write(variantKey(url, variants, requestHeaders), metadata, chunks, secondsUntil(expires));
  }

  async delete(key: Key, options?: Options): Promise<boolean> {
    const request = toRequest(key);
    if (request.method !== "GET" && !options?.ignoreMethod) return false;
    return native.remove(this.#key(request));
  }
}

export class CacheStorage {
  #default = new Cache(INTERNAL, null);

  constructor(internal: symbol) {
    if (internal !== INTERNAL) throw new TypeError("CacheStorage has no constructor: use the global caches");
  }

  get default(): Cache {
    return this.#default;
  }

  async open(...args: [name: string]): Promise<Cache> {
    requireArguments(args, 1, "caches.open");
    return new Cache(INTERNAL, `${args[0]}`);
  }
}

tag(Cache);
tag(CacheStorage);

export const caches = new CacheStorage(INTERNAL);
