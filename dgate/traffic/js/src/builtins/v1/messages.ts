// The request, the upstream's response and the module's own response. Each has the shapes of both old versions, and
// a function that converts it back after the hook.
import { natives } from "dgate:idl";
import { applyChanges, cookie, cookiesOf, methodsOf, type Plain, plainOf } from "dgate:v1/fields";
import type { Context } from "dgate";

type Data = string | BufferSource;

const native = natives<{ uncheckedUrl(request: Request): string }>("dgate:v1/messages");

const UNREAD = "this body is not available here: read that of the request in requestModifier or requestHandler";

const decode = (bytes: ArrayBuffer) => new TextDecoder().decode(bytes);

const dataOf = (data: unknown) =>
  (data instanceof ArrayBuffer || ArrayBuffer.isView(data) ? data : String(data ?? "")) as Data;

/** A body that was read before the hook (`null` if there is none, `undefined` if it was not read), or a new one. */
function bodyOf(headers: Headers, bytes: ArrayBuffer | null | undefined) {
  let text: string | undefined;
  const body = {
    written: undefined as Data | undefined,
    bytes(): ArrayBuffer {
      const { written } = body;
      if (typeof written === "string") return new TextEncoder().encode(written).slice().buffer;
      if (ArrayBuffer.isView(written))
        return new Uint8Array(written.buffer, written.byteOffset, written.byteLength).slice().buffer;
      if (written === undefined && bytes === undefined) throw new TypeError(UNREAD);
      return (written as ArrayBuffer | undefined) ?? bytes ?? new ArrayBuffer(0);
    },
    writeBody(data: unknown) {
      body.written = dataOf(data);
      headers.delete("content-encoding");
    },
    writeJson(data: unknown) {
      headers.set("content-type", "application/json");
      body.writeBody(JSON.stringify(data ?? null));
    },
    /** The property `body` of version 2. */
    property: {
      enumerable: bytes !== undefined,
      get() {
        if (body.written !== undefined) return decode(body.bytes());
        if (bytes !== null) text ??= decode(body.bytes());
        return text ?? null;
      },
      // Binary data survives if a module assigns the text that it has read.
      set: (value: unknown) => value === (bytes === null ? null : text) || body.writeBody(value),
    },
  };
  return body;
}

/** Adds a writable property that is computed on first use, because reading the path makes `..` an error. */
export function defineLazy(object: object, name: string, compute: () => unknown): void {
  function set(value: unknown) {
    Reflect.defineProperty(object, name, { value, writable: true });
    return value;
  }
  Object.defineProperty(object, name, { get: () => set(compute()), set, enumerable: true, configurable: true });
}

const decodePath = (path: string) =>
  path.replace(/(%[\da-f]{2})+/gi, (run) => new URLSearchParams(`a=${run}`).get("a") ?? run);

export function requestOf(ctx: Context, bytes: ArrayBuffer | null | undefined) {
  const { request } = ctx;
  const { method, headers } = request;
  const url = new URL(native.uncheckedUrl(request));
  const { href } = url;
  const body = bodyOf(headers, bytes);
  const first = {
    method,
    path: url.pathname,
    host: headers.get("host") ?? url.host,
    headers: methodsOf(headers),
    query: methodsOf(new URLSearchParams(url.search)),
    remoteAddress: ctx.client.ip ?? "",
    contentLength: Number(headers.get("content-length") ?? (bytes === null ? 0 : -1)),
    readBody: body.bytes,
    readJson: () => JSON.parse(decode(body.bytes())),
    writeBody: body.writeBody,
    writeJson: body.writeJson,
  };
  const before = { method, path: url.pathname, query: plainOf(url.searchParams), headers: plainOf(headers) };
  // Version 2 shows only the last value of a repeated parameter. If a module uses it, the upstream gets no other.
  function dropRepeats(name: string | symbol): true {
    if (typeof name === "string" && url.searchParams.getAll(name).length > 1)
      url.searchParams.set(name, String(before.query[name]));
    return true;
  }
  const query = { ...before.query };
  const watched = new Proxy(query, {
    get: (_, name) => dropRepeats(name) && Reflect.get(query, name),
    set: (_, name, value) => dropRepeats(name) && Reflect.set(query, name, value),
  });
  const shape = Object.assign(() => first, before, { query: watched, headers: { ...before.headers } });
  Object.defineProperties(shape, { body: body.property, toJSON: { value: () => ({ ...shape }) } });
  const checkedPath = () => new URL(request.url).pathname;
  defineLazy(first, "path", () => decodePath(checkedPath()));
  defineLazy(shape, "path", checkedPath);
  function finish(): Request | undefined {
    applyChanges(headers, before.headers, shape.headers);
    if (shape.query !== watched) Object.keys(before.query).forEach(dropRepeats);
    applyChanges(url.searchParams, before.query, shape.query === watched ? query : shape.query);
    const path = Object.getOwnPropertyDescriptor(shape, "path")?.value ?? before.path;
    if (path !== before.path) url.pathname = path;
    const moved = url.href === href ? undefined : new Request(url, request);
    if (shape.method === method && body.written === undefined) return moved;
    return new Request(moved ?? request, { method: shape.method, body: body.written });
  }
  return { shape, finish };
}

export function upstreamOf({ response }: Context, bytes: ArrayBuffer | null | undefined) {
  const { status, headers } = response;
  const body = bodyOf(headers, bytes);
  let read: Promise<ArrayBuffer> | undefined;
  const redirect = (code: number) => (url: string) => {
    first.status(code).headers.set("location", url);
    body.writeBody("");
  };
  const first = {
    headers: methodsOf(headers),
    statusCode: status,
    statusText: `${status} ${response.statusText}`.trim(),
    contentLength: Number(headers.get("content-length") ?? -1),
    status(code: number) {
      first.statusCode = code;
      return first;
    },
    async readBody() {
      if (bytes !== undefined || body.written !== undefined) return body.bytes();
      read ??= response.arrayBuffer();
      return read;
    },
    readJson: async (): Promise<unknown> => JSON.parse(decode(await first.readBody())),
    writeBody: body.writeBody,
    writeJson: body.writeJson,
    redirect: redirect(307),
    redirectPermanent: redirect(301),
  };
  const before = plainOf(headers);
  const second = Object.defineProperty({ statusCode: status, headers: { ...before } }, "body", body.property);
  function finish(): Response | undefined {
    applyChanges(headers, before, second.headers);
    const code = first.statusCode === status ? second.statusCode : first.statusCode;
    if (code !== status) response.status = code;
    return body.written === undefined || code === 101 ? undefined : respond([body.written], code, headers);
  }
  return { first, second, finish };
}

function respond(parts: Data[], status: number, headers: Headers): Response {
  const isText = parts.every((part) => typeof part === "string");
  const body = isText ? parts.join("") || null : parts.length === 1 ? parts[0] : new Blob(parts);
  return new Response([204, 205, 304].includes(status) ? null : body, { status, headers });
}

export function writerOf(ctx: Context, headers: Headers) {
  const parts: Data[] = [];
  const redirect = (code: number) => (url: string) => first.status(code).location(url).end();
  const first = {
    headers: methodsOf(headers),
    status(code: number) {
      status = code;
      return first;
    },
    location(url: string) {
      first.headers.set("location", url);
      return first;
    },
    cookie(name: string, value: string, options?: Plain) {
      headers.append("set-cookie", cookie(name, value, options));
      return first;
    },
    end(data?: unknown) {
      // Version 1 has sent the status by now, so a later one has no effect.
      sent ??= status ?? 200;
      parts.push(dataOf(data));
    },
    send: (data?: unknown) => first.end(data),
    json(data: unknown) {
      headers.set("content-type", "application/json");
      first.end(JSON.stringify(data ?? null));
    },
    redirect: redirect(307),
    redirectPermanent: redirect(301),
    getCookies: () => cookiesOf(ctx.request.headers),
    getCookie: (name: string) => first.getCookies().find((one) => one.name === name) ?? null,
  };
  let status: number | undefined;
  let sent: number | undefined;
  const shape = Object.assign(() => first, { statusCode: 200, headers: {} as Plain, body: "" });
  /** The response, if the hook has written one. `isNeeded` makes an empty one otherwise. */
  function finish(hasStatus: boolean, isNeeded: boolean): Response | undefined {
    const isSecond = hasStatus || shape.statusCode !== 200 || shape.body !== "";
    if (sent === undefined && !isSecond && !isNeeded) return undefined;
    applyChanges(headers, {}, shape.headers);
    if (shape.body !== "") parts.push(dataOf(shape.body));
    return respond(parts, sent ?? (isSecond ? shape.statusCode : (status ?? 204)), headers);
  }
  return { shape, finish };
}
