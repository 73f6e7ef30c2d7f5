// Wraps the hooks of a legacy module (`api: v1`) in current hooks. Legacy hooks receive a `ctx` that supports both the
// DGate 1 and the DGate 2 API.
import { natives } from "dgate:idl";
import { type Plain, toV1Methods } from "dgate:v1/fields";
import { createResponseWriter, defineLazy, wrapRequest, wrapUpstreamResponse } from "dgate:v1/messages";
import { collection } from "dgate:v1/state";
import { wildcard } from "dgate:v1/wildcard";
import type { Context, GatewayError } from "dgate";

type LegacyHook = (ctx: object, secondArgument?: unknown) => unknown;
type Pairs = [string, string][];

/**
 * State passed between a request's hooks in `ctx.state`. `headers` and `attempt` hold the response headers that
 * `requestModifier` and `fetchUpstream` have set before a response exists. `isHandled` is set if `requestHandler`
 * produced the response.
 */
type AdapterState = { headers?: Pairs; attempt?: Pairs; isHandled?: boolean };
const STATE_KEY = "dgate:v1";

const native = natives<{ document(collection: string, id: string): string | undefined }>("dgate:v1/hooks");

const updateState = (ctx: Context, changes: AdapterState) => {
  ctx.state[STATE_KEY] = { ...(ctx.state[STATE_KEY] as AdapterState), ...changes };
};

/** Moves the response headers set by earlier hooks into `into`. */
function takePendingHeaders(ctx: Context, into = new Headers()): Headers {
  const { headers = [], attempt = [] } = (ctx.state[STATE_KEY] ?? {}) as AdapterState;
  for (const [name, value] of [...headers, ...attempt]) into.append(name, value);
  if (ctx.state[STATE_KEY]) updateState(ctx, { headers: [], attempt: [] });
  return into;
}

/** Returns the path parameters, including `*` if the route has a wildcard. */
function pathParams(ctx: Context): Record<string, string> {
  const rest = wildcard(ctx.route.paths ?? [], ctx.url.pathname);
  return rest === undefined ? ctx.params : { ...ctx.params, "*": rest };
}

/**
 * Implements DGate 2's synchronous document API. A hook sees its own changes immediately, and they are stored after it
 * returns.
 */
function createDocumentApi() {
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
  async function commit() {
    for (const [name, id, json] of changes.values())
      await (json === undefined ? collection(name).delete(id) : collection(name).put(id, JSON.parse(json)));
  }
  return { methods, commit };
}

/** Must produce the same result as DGate 2, because modules have stored these hashes as IDs. */
function hashString(text: string): string {
  const hash = text.split("").reduce((sum, unit) => (Math.imul(sum, 31) + unit.charCodeAt(0)) | 0, 0);
  return Math.abs(hash).toString(36).padStart(8, "0");
}

/**
 * Returns a module's exports with adapted hooks. `declared` contains hooks that the module declares without exporting
 * them. The flags come from static analysis: whether the module uses DGate 1 calls, and whether it reads the request or
 * response body.
 */
export function adapt(
  exports: Plain,
  declared: Plain,
  isV1: boolean,
  readsRequest: boolean,
  mayReadResponse: boolean,
): Plain {
  function findHook(name: string): LegacyHook | undefined {
    const object = exports.default as Plain | undefined;
    const found = exports[name] ?? object?.[name] ?? declared[name];
    return typeof found === "function" ? (found as LegacyHook) : undefined;
  }

  /** `route`, `service` and `namespace` are functions in DGate 1, and names in DGate 2. */
  function toLegacyResource(value?: { name: string }) {
    const name = () => value?.name ?? null;
    return isV1 ? Object.assign(() => value ?? null, { toJSON: name, toString: name }) : name();
  }

  /**
   * Builds the legacy `ctx` and calls a hook with it. `headers` collects the headers of the response that the hook may
   * write. `ctx.setHeader` modifies `setHeaderTarget` if given, and `headers` otherwise.
   */
  async function runLegacyHook(
    hook: LegacyHook,
    ctx: Context,
    options: {
      buffersBody?: boolean;
      setHeaderTarget?: Headers;
      headers: Headers;
      upstream?: object;
      secondArgument?: unknown;
    },
  ) {
    const { body, headers } = ctx.request;
    // Also check the headers, because the body is no longer available once the request has been sent.
    const hasBody = body !== null || Number(headers.get("content-length")) > 0 || headers.has("transfer-encoding");
    const bytes = !hasBody ? null : options.buffersBody ? await ctx.request.arrayBuffer() : undefined;
    const request = wrapRequest(ctx, bytes);
    const writer = createResponseWriter(ctx, options.headers);
    const documentApi = createDocumentApi();
    const response = writer.facade;
    let hasStatus = false;
    const legacyCtx = {
      id: ctx.id,
      request: request.facade,
      response,
      upstream: () => options.upstream ?? null,
      route: toLegacyResource(ctx.route),
      service: toLegacyResource(ctx.service),
      namespace: toLegacyResource(ctx.namespace),
      pathParams: () => pathParams(ctx),
      pathParam: (name: string) => (name === "*" ? pathParams(ctx) : ctx.params)[name] || (isV1 ? "" : null),
      query: () => request.facade().query,
      queryParam: (name: string) => (Object.hasOwn(request.facade.query, name) && request.facade.query[name]) || null,
      setHeader: toV1Methods(options.setHeaderTarget ?? options.headers).set,
      setStatus: (code: number) => void legacyCtx.status(code),
      status(code: number) {
        [response.statusCode, hasStatus] = [code, true];
        return legacyCtx;
      },
      write(data: unknown) {
        legacyCtx.status(response.statusCode).response.body += String(data);
      },
      json(data: unknown) {
        options.headers.set("content-type", "application/json");
        response.body = JSON.stringify(data ?? null);
      },
      redirect(url: string, code?: number) {
        legacyCtx.status(code || 302).response.body = "";
        response().location(url);
      },
      hashString,
      ...documentApi.methods,
    };
    defineLazy(legacyCtx, "params", () => ctx.params);
    Object.defineProperty(legacyCtx, "env", { get: () => ctx.env });
    const result = await hook(legacyCtx, options.secondArgument);
    await documentApi.commit();
    if (legacyCtx.request !== request.facade) Object.assign(request.facade, legacyCtx.request);
    if (legacyCtx.response !== response) Object.assign(response, legacyCtx.response);
    return { result, request: request.finish, reply: (isRequired = false) => writer.finish(hasStatus, isRequired) };
  }

  const [modifier, handler, onError] = ["requestModifier", "requestHandler", "errorHandler"].map(findHook);
  const selectUpstream = findHook("fetchUpstream") ?? findHook("fetchUpstreamUrl");
  const onResponse = findHook("responseModifier");
  const readsResponse = mayReadResponse && onResponse?.length !== 1;
  const hooks: Plain = { ...exports };
  if (modifier)
    hooks.requestModifier = async (ctx: Context) => {
      const headers = takePendingHeaders(ctx);
      const outcome = await runLegacyHook(modifier, ctx, {
        buffersBody: readsRequest,
        setHeaderTarget: ctx.request.headers,
        headers,
      });
      const reply = outcome.reply();
      if (!reply && [...headers].length > 0) updateState(ctx, { headers: [...headers] });
      return reply ?? outcome.request();
    };
  if (selectUpstream)
    hooks.fetchUpstream = async (ctx: Context) => {
      const headers = new Headers();
      const outcome = await runLegacyHook(selectUpstream, ctx, { setHeaderTarget: ctx.request.headers, headers });
      if (outcome.reply()) throw new TypeError("fetchUpstream cannot respond: do that in requestModifier");
      // DGate 1 failed the request in this case. Only DGate 2's `fetchUpstreamUrl` could defer to the service.
      if (!outcome.result && selectUpstream === findHook("fetchUpstream"))
        throw new TypeError("fetchUpstream returned no URL: return one, such as ctx.service().urls[0]");
      if ([...headers].length > 0) updateState(ctx, { attempt: [...headers] });
      outcome.request();
      return outcome.result || undefined;
    };
  if (handler)
    hooks.requestHandler = async (ctx: Context) => {
      const outcome = await runLegacyHook(handler, ctx, { buffersBody: true, headers: takePendingHeaders(ctx) });
      updateState(ctx, { isHandled: true });
      return outcome.reply(true);
    };
  if (onResponse || (isV1 && (modifier || selectUpstream)))
    hooks.responseModifier = async (ctx: Context) => {
      const { response } = ctx;
      let result: Response | undefined;
      if (onResponse && !(ctx.state[STATE_KEY] as AdapterState | undefined)?.isHandled) {
        const isStreaming = /^(text\/event-stream|application\/grpc)/i.test(response.headers.get("content-type") ?? "");
        const shouldBuffer = readsResponse && !isStreaming && response.status !== 101;
        const bytes = shouldBuffer ? await response.arrayBuffer() : readsResponse ? null : undefined;
        const { v1, v2, finish } = wrapUpstreamResponse(ctx, bytes);
        const headers = new Headers();
        const outcome = await runLegacyHook(onResponse, ctx, {
          setHeaderTarget: response.headers,
          headers,
          upstream: v1,
          secondArgument: v2,
        });
        result = outcome.reply();
        if (!result) {
          for (const [name, value] of headers) response.headers.append(name, value);
          result = finish();
        }
      }
      takePendingHeaders(ctx, (result ?? response).headers);
      return result;
    };
  if (onError)
    hooks.errorHandler = async (ctx: Context, error: GatewayError) => {
      // Omit the stack trace, because legacy modules send the message to the client.
      const message = error.code === "module_error" && error.cause ? String(error.cause).split("\n")[0] : error.message;
      const secondArgument = Object.assign(new Error(message), { code: error.code, status: error.status });
      return (await runLegacyHook(onError, ctx, { headers: takePendingHeaders(ctx), secondArgument })).reply();
    };
  return hooks;
}
