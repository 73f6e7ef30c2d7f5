// Makes today's hooks from those of a module with `api: v1`. Their `ctx` has the shapes of both old versions.
import { natives } from "dgate:idl";
import { methodsOf, type Plain } from "dgate:v1/fields";
import { defineLazy, requestOf, upstreamOf, writerOf } from "dgate:v1/messages";
import { collection } from "dgate:v1/state";
import { wildcard } from "dgate:v1/wildcard";
import type { Context, GatewayError } from "dgate";

type OldHook = (ctx: object, second?: unknown) => unknown;
type Pairs = [string, string][];

/** What the hooks of a request leave in `ctx.state`: headers for the response, and whether a handler has made it. */
type Notes = { headers?: Pairs; attempt?: Pairs; isHandled?: boolean };
const NOTES = "dgate:v1";

const native = natives<{ document(collection: string, id: string): string | undefined }>("dgate:v1/hooks");

const note = (ctx: Context, notes: Notes) => {
  ctx.state[NOTES] = { ...(ctx.state[NOTES] as Notes), ...notes };
};

/** Moves the headers that earlier hooks have set for the response. */
function takeHeaders(ctx: Context, into = new Headers()): Headers {
  const { headers = [], attempt = [] } = (ctx.state[NOTES] ?? {}) as Notes;
  for (const [name, value] of [...headers, ...attempt]) into.append(name, value);
  if (ctx.state[NOTES]) note(ctx, { headers: [], attempt: [] });
  return into;
}

/** The parameters of the path, with `*` if the route has a wildcard. */
function pathParams(ctx: Context): Record<string, string> {
  const rest = wildcard(ctx.route.paths ?? [], ctx.url.pathname);
  return rest === undefined ? ctx.params : { ...ctx.params, "*": rest };
}

/** The documents of version 2. A hook sees its own changes at once, and they are stored when it has returned. */
function documents() {
  const changes = new Map<string, [name: string, id: string, json?: string]>();
  const key = (name: string, id: string) => JSON.stringify([collection(name).name, String(id)]);
  const methods = {
    getDocument(name: string, id: string) {
      const change = changes.get(key(name, id));
      const json = change ? change[2] : native.document(collection(name).name, String(id));
      return json === undefined ? null : { data: JSON.parse(json) };
    },
    setDocument: (name: string, id: string, data: unknown) =>
      void changes.set(key(name, id), [name, id, JSON.stringify(data)]),
    deleteDocument: (name: string, id: string) => void changes.set(key(name, id), [name, id]),
  };
  async function store() {
    for (const [name, id, json] of changes.values())
      await (json === undefined ? collection(name).delete(id) : collection(name).put(id, JSON.parse(json)));
  }
  return { methods, store };
}

/** The result is that of version 2, because modules have stored it as ids. */
function hashString(text: string): string {
  const hash = text.split("").reduce((sum, unit) => (Math.imul(sum, 31) + unit.charCodeAt(0)) | 0, 0);
  return Math.abs(hash).toString(36).padStart(8, "0");
}

/** `declared` has the hooks that the module does not export. `OldCode` in `code.rs` describes the other arguments. */
export function adapt(
  exports: Plain,
  declared: Plain,
  isFirst: boolean,
  readsRequest: boolean,
  mayRead: boolean,
): Plain {
  function find(name: string): OldHook | undefined {
    const object = exports.default as Plain | undefined;
    const found = exports[name] ?? object?.[name] ?? declared[name];
    return typeof found === "function" ? (found as OldHook) : undefined;
  }

  /** `route` and its like are functions in version 1, and names in version 2. */
  function named(value?: { name: string }) {
    const name = () => value?.name ?? null;
    return isFirst ? Object.assign(() => value ?? null, { toJSON: name, toString: name }) : name();
  }

  /** Calls an old hook. `setHeader` changes the headers in `target`, or else those of the module's own response. */
  async function run(
    hook: OldHook,
    ctx: Context,
    given: { reads?: boolean; target?: Headers; headers: Headers; upstream?: object; second?: unknown },
  ) {
    const { body, headers } = ctx.request;
    // The hooks after the request was sent have only its headers.
    const hasBody = body !== null || Number(headers.get("content-length")) > 0 || headers.has("transfer-encoding");
    const bytes = !hasBody ? null : given.reads ? await ctx.request.arrayBuffer() : undefined;
    const request = requestOf(ctx, bytes);
    const writer = writerOf(ctx, given.headers);
    const stored = documents();
    const response = writer.shape;
    let hasStatus = false;
    const old = {
      id: ctx.id,
      request: request.shape,
      response,
      upstream: () => given.upstream ?? null,
      route: named(ctx.route),
      service: named(ctx.service),
      namespace: named(ctx.namespace),
      pathParams: () => pathParams(ctx),
      pathParam: (name: string) => (name === "*" ? pathParams(ctx) : ctx.params)[name] || (isFirst ? "" : null),
      query: () => request.shape().query,
      queryParam: (name: string) => (Object.hasOwn(request.shape.query, name) && request.shape.query[name]) || null,
      setHeader: methodsOf(given.target ?? given.headers).set,
      setStatus: (code: number) => void old.status(code),
      status(code: number) {
        [response.statusCode, hasStatus] = [code, true];
        return old;
      },
      write(data: unknown) {
        old.status(response.statusCode).response.body += String(data);
      },
      json(data: unknown) {
        given.headers.set("content-type", "application/json");
        response.body = JSON.stringify(data ?? null);
      },
      redirect(url: string, code?: number) {
        old.status(code || 302).response.body = "";
        response().location(url);
      },
      hashString,
      ...stored.methods,
    };
    defineLazy(old, "params", () => ctx.params);
    Object.defineProperty(old, "env", { get: () => ctx.env });
    const result = await hook(old, given.second);
    await stored.store();
    if (old.request !== request.shape) Object.assign(request.shape, old.request);
    if (old.response !== response) Object.assign(response, old.response);
    return { result, request: request.finish, reply: (isNeeded = false) => writer.finish(hasStatus, isNeeded) };
  }

  const [modifier, handler, onError] = ["requestModifier", "requestHandler", "errorHandler"].map(find);
  const chooser = find("fetchUpstream") ?? find("fetchUpstreamUrl");
  const onResponse = find("responseModifier");
  const readsResponse = mayRead && onResponse?.length !== 1;
  const hooks: Plain = { ...exports };
  if (modifier)
    hooks.requestModifier = async (ctx: Context) => {
      const headers = takeHeaders(ctx);
      const done = await run(modifier, ctx, { reads: readsRequest, target: ctx.request.headers, headers });
      const reply = done.reply();
      if (!reply && [...headers].length > 0) note(ctx, { headers: [...headers] });
      return reply ?? done.request();
    };
  if (chooser)
    hooks.fetchUpstream = async (ctx: Context) => {
      const headers = new Headers();
      const done = await run(chooser, ctx, { target: ctx.request.headers, headers });
      if (done.reply()) throw new TypeError("fetchUpstream cannot respond: do that in requestModifier");
      // Version 1 failed the request. Only `fetchUpstreamUrl` of version 2 could leave the choice to the service.
      if (!done.result && chooser === find("fetchUpstream"))
        throw new TypeError("fetchUpstream returned no URL: return one, such as ctx.service().urls[0]");
      if ([...headers].length > 0) note(ctx, { attempt: [...headers] });
      done.request();
      return done.result || undefined;
    };
  if (handler)
    hooks.requestHandler = async (ctx: Context) => {
      const done = await run(handler, ctx, { reads: true, headers: takeHeaders(ctx) });
      note(ctx, { isHandled: true });
      return done.reply(true);
    };
  if (onResponse || (isFirst && (modifier || chooser)))
    hooks.responseModifier = async (ctx: Context) => {
      const { response } = ctx;
      let result: Response | undefined;
      if (onResponse && !(ctx.state[NOTES] as Notes | undefined)?.isHandled) {
        const isEndless = /^(text\/event-stream|application\/grpc)/i.test(response.headers.get("content-type") ?? "");
        const isRead = readsResponse && !isEndless && response.status !== 101;
        const bytes = isRead ? await response.arrayBuffer() : readsResponse ? null : undefined;
        const { first, second, finish } = upstreamOf(ctx, bytes);
        const headers = new Headers();
        const done = await run(onResponse, ctx, { target: response.headers, headers, upstream: first, second });
        result = done.reply();
        if (!result) {
          for (const [name, value] of headers) response.headers.append(name, value);
          result = finish();
        }
      }
      takeHeaders(ctx, (result ?? response).headers);
      return result;
    };
  if (onError)
    hooks.errorHandler = async (ctx: Context, error: GatewayError) => {
      // Old modules send the message to the client, so it has no stack.
      const message = error.code === "module_error" && error.cause ? String(error.cause).split("\n")[0] : error.message;
      const second = Object.assign(new Error(message), { code: error.code, status: error.status });
      return (await run(onError, ctx, { headers: takeHeaders(ctx), second })).reply();
    };
  return hooks;
}
