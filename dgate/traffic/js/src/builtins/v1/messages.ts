// Legacy wrappers for the request, the upstream response and the module's own response.
//
// DGate 1 modules call functions (`ctx.request().headers.get(…)`), whereas DGate 2 modules use plain properties
// (`ctx.request.headers[…]`). A `facade` supports both: it is a function that returns the DGate 1 API and carries the
// DGate 2 properties. After the hook has run, each wrapper's `finish` applies the hook's changes.
import { natives } from "dgate:idl";
import { applyChanges, cookie, type Plain, parseCookies, toV1Methods, toV2Object } from "dgate:v1/fields";
import type { Context } from "dgate";

type Data = string | BufferSource;

const native = natives<{ uncheckedUrl(request: Request): string }>("dgate:v1/messages");

const BODY_UNAVAILABLE = "this body is not available here: read the request body in requestModifier or requestHandler";

const decode = (bytes: ArrayBuffer) => new TextDecoder().decode(bytes);

const toBodyData = (data: unknown) =>
  (data instanceof ArrayBuffer || ArrayBuffer.isView(data) ? data : String(data ?? "")) as Data;

/**
 * Wraps a body that the hook can read or replace. `bytes` is `null` if there is no body, and `undefined` if it was not
 * buffered.
 */
function wrapBody(headers: Headers, bytes: ArrayBuffer | null | undefined) {
  let text: string | undefined;
  const body = {
    replacement: undefined as Data | undefined,
    bytes(): ArrayBuffer {
      const { replacement } = body;
      if (typeof replacement === "string") return new TextEncoder().encode(replacement).slice().buffer;
      if (ArrayBuffer.isView(replacement))
        return new Uint8Array(replacement.buffer, replacement.byteOffset, replacement.byteLength).slice().buffer;
      if (replacement === undefined && bytes === undefined) throw new TypeError(BODY_UNAVAILABLE);
      return (replacement as ArrayBuffer | undefined) ?? bytes ?? new ArrayBuffer(0);
    },
    writeBody(data: unknown) {
      body.replacement = toBodyData(data);
      headers.delete("content-encoding");
    },
    writeJson(data: unknown) {
      headers.set("content-type", "application/json");
      body.writeBody(JSON.stringify(data ?? null));
    },
    /** The descriptor for DGate 2's `body` property. */
    property: {
      enumerable: bytes !== undefined,
      get() {
        if (body.replacement !== undefined) return decode(body.bytes());
        if (bytes !== null) text ??= decode(body.bytes());
        return text ?? null;
      },
      // Ignore assignments of the unchanged string, so that binary data is not corrupted.
      set: (value: unknown) => value === (bytes === null ? null : text) || body.writeBody(value),
    },
  };
  return body;
}

/**
 * Adds a writable property that is computed on first use. Paths must be lazy, because once a module reads the path,
 * requests that contain `..` are rejected.
 */
export function defineLazy(object: object, name: string, compute: () => unknown): void {
  function set(value: unknown) {
    Reflect.defineProperty(object, name, { value, writable: true });
    return value;
  }
  Object.defineProperty(object, name, { get: () => set(compute()), set, enumerable: true, configurable: true });
}

const decodePath = (path: string) =>
  path.replace(/(%[\da-f]{2})+/gi, (run) => new URLSearchParams(`a=${run}`).get("a") ?? run);

/** Wraps the client's request. `finish` returns a new `Request` if the URL, method or body changed. */
export function wrapRequest(ctx: Context, bytes: ArrayBuffer | null | undefined) {
  const { request } = ctx;
  const { method, headers } = request;
  const url = new URL(native.uncheckedUrl(request));
  const { href } = url;
  const body = wrapBody(headers, bytes);
  const v1 = {
    method,
    path: url.pathname,
    host: headers.get("host") ?? url.host,
    headers: toV1Methods(headers),
    query: toV1Methods(new URLSearchParams(url.search)),
    remoteAddress: ctx.client.ip ?? "",
    contentLength: Number(headers.get("content-length") ?? (bytes === null ? 0 : -1)),
    readBody: body.bytes,
    readJson: () => JSON.parse(decode(body.bytes())),
    writeBody: body.writeBody,
    writeJson: body.writeJson,
  };
  const original = { method, path: url.pathname, query: toV2Object(url.searchParams), headers: toV2Object(headers) };
  // DGate 2 exposes only the last value of a repeated parameter. If the module uses it, forward only that value
  // upstream.
  function keepLastValue(name: string | symbol): true {
    if (typeof name === "string" && url.searchParams.getAll(name).length > 1)
      url.searchParams.set(name, String(original.query[name]));
    return true;
  }
  const query = { ...original.query };
  const queryProxy = new Proxy(query, {
    get: (_, name) => keepLastValue(name) && Reflect.get(query, name),
    set: (_, name, value) => keepLastValue(name) && Reflect.set(query, name, value),
  });
  const facade = Object.assign(() => v1, original, { query: queryProxy, headers: { ...original.headers } });
  Object.defineProperties(facade, { body: body.property, toJSON: { value: () => ({ ...facade }) } });
  const checkedPath = () => new URL(request.url).pathname;
  defineLazy(v1, "path", () => decodePath(checkedPath()));
  defineLazy(facade, "path", checkedPath);
  function finish(): Request | undefined {
    applyChanges(headers, original.headers, facade.headers);
    if (facade.query !== queryProxy) Object.keys(original.query).forEach(keepLastValue);
    applyChanges(url.searchParams, original.query, facade.query === queryProxy ? query : facade.query);
    const path = Object.getOwnPropertyDescriptor(facade, "path")?.value ?? original.path;
    if (path !== original.path) url.pathname = path;
    const rewritten = url.href === href ? undefined : new Request(url, request);
    if (facade.method === method && body.replacement === undefined) return rewritten;
    return new Request(rewritten ?? request, { method: facade.method, body: body.replacement });
  }
  return { facade, finish };
}

/** Wraps the upstream response. `finish` returns a new `Response` if the hook replaced the body. */
export function wrapUpstreamResponse({ response }: Context, bytes: ArrayBuffer | null | undefined) {
  const { status, headers } = response;
  const body = wrapBody(headers, bytes);
  let pendingRead: Promise<ArrayBuffer> | undefined;
  const redirect = (code: number) => (url: string) => {
    v1.status(code).headers.set("location", url);
    body.writeBody("");
  };
  const v1 = {
    headers: toV1Methods(headers),
    statusCode: status,
    statusText: `${status} ${response.statusText}`.trim(),
    contentLength: Number(headers.get("content-length") ?? -1),
    status(code: number) {
      v1.statusCode = code;
      return v1;
    },
    async readBody() {
      if (bytes !== undefined || body.replacement !== undefined) return body.bytes();
      pendingRead ??= response.arrayBuffer();
      return pendingRead;
    },
    readJson: async (): Promise<unknown> => JSON.parse(decode(await v1.readBody())),
    writeBody: body.writeBody,
    writeJson: body.writeJson,
    redirect: redirect(307),
    redirectPermanent: redirect(301),
  };
  const original = toV2Object(headers);
  const v2 = Object.defineProperty({ statusCode: status, headers: { ...original } }, "body", body.property);
  function finish(): Response | undefined {
    applyChanges(headers, original, v2.headers);
    const code = v1.statusCode === status ? v2.statusCode : v1.statusCode;
    if (code !== status) response.status = code;
    return body.replacement === undefined || code === 101
      ? undefined
      : buildResponse([body.replacement], code, headers);
  }
  return { v1, v2, finish };
}

function buildResponse(parts: Data[], status: number, headers: Headers): Response {
  const isText = parts.every((part) => typeof part === "string");
  const body = isText ? parts.join("") || null : parts.length === 1 ? parts[0] : new Blob(parts);
  return new Response([204, 205, 304].includes(status) ? null : body, { status, headers });
}

/** Creates the API through which a legacy hook writes its own response. */
export function createResponseWriter(ctx: Context, headers: Headers) {
  const parts: Data[] = [];
  const redirect = (code: number) => (url: string) => v1.status(code).location(url).end();
  const v1 = {
    headers: toV1Methods(headers),
    status(code: number) {
      status = code;
      return v1;
    },
    location(url: string) {
      v1.headers.set("location", url);
      return v1;
    },
    cookie(name: string, value: string, options?: Plain) {
      headers.append("set-cookie", cookie(name, value, options));
      return v1;
    },
    end(data?: unknown) {
      // DGate 1 would have sent the status at this point, so later changes have no effect.
      sentStatus ??= status ?? 200;
      parts.push(toBodyData(data));
    },
    send: (data?: unknown) => v1.end(data),
    json(data: unknown) {
      headers.set("content-type", "application/json");
      v1.end(JSON.stringify(data ?? null));
    },
    redirect: redirect(307),
    redirectPermanent: redirect(301),
    getCookies: () => parseCookies(ctx.request.headers),
    getCookie: (name: string) => v1.getCookies().find((entry) => entry.name === name) ?? null,
  };
  let status: number | undefined;
  let sentStatus: number | undefined;
  const facade = Object.assign(() => v1, { statusCode: 200, headers: {} as Plain, body: "" });
  /** Returns the response that the hook wrote. If it wrote none, `isRequired` forces an empty response. */
  function finish(hasStatus: boolean, isRequired: boolean): Response | undefined {
    const usesV2Api = hasStatus || facade.statusCode !== 200 || facade.body !== "";
    if (sentStatus === undefined && !usesV2Api && !isRequired) return undefined;
    applyChanges(headers, {}, facade.headers);
    if (facade.body !== "") parts.push(toBodyData(facade.body));
    return buildResponse(parts, sentStatus ?? (usesV2Api ? facade.statusCode : (status ?? 204)), headers);
  }
  return { facade, finish };
}
