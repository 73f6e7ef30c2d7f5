// The dashboard's Admin API client. It handles expired logins and gateway restarts transparently for the views.

import { updateClockSkew } from "./format.ts";

export type Query = Record<string, string | number | boolean | null | undefined>;
export type Auth = "none" | "key" | "basic" | "jwt";

export interface Problem {
  status: number;
  code: string;
  detail: string;
  errors?: { pointer: string; detail: string; line?: number; column?: number }[];
  [more: string]: unknown;
}

export class ApiError extends Error {
  readonly status: number;
  readonly code: string;
  readonly problem: Problem;

  constructor(problem: Problem) {
    super(problem.detail);
    this.status = problem.status;
    this.code = problem.code;
    this.problem = problem;
  }
}

export interface Options {
  query?: Query;
  json?: unknown;
  /** A raw request body, with its media type in `type`. */
  body?: string;
  type?: string;
  headers?: Record<string, string>;
  signal?: AbortSignal;
  /** Receives the events of a `text/event-stream` response. The request resolves when it closes. */
  onEvent?: (event: ServerEvent) => void;
}

export interface ServerEvent {
  name: string;
  data: unknown;
}

export interface Reply<T> {
  status: number;
  headers: Headers;
  etag: string | undefined;
  data: T;
}

export interface Page<T> {
  items: T[];
  next: string | null;
  revision: number;
}

export interface Grant {
  role: "viewer" | "data" | "editor" | "admin";
  namespaces: string[] | null;
  hosts: string[];
}

export const session = {
  name: "",
  auth: "none" as Auth,
  canWrite: false,
  version: "",
  /** The cluster node that serves the dashboard. Statistics and logs cover only this node. */
  node: undefined as string | undefined,
  grants: [] as Grant[],
  /** The highest role in any namespace. It is `data` only if the user has no other role. */
  role: "viewer" as Grant["role"],
  /** The namespaces that the user can read, or null for all namespaces. */
  namespaces: null as string[] | null,
};

/**
 * Whether the user may write this kind in `namespace`, or in any namespace if it is omitted. This only affects the UI,
 * because the gateway enforces permissions.
 */
export function mayWrite(kind: string, namespace?: string): boolean {
  const allows = ({ role, namespaces, hosts }: Grant) =>
    (kind === "namespace" ? role === "admin" : role !== "viewer") &&
    (role !== "data" || kind === "consumer" || kind === "document") &&
    (!namespaces || ((!namespace || namespaces.includes(namespace)) && (kind !== "domain" || hosts.length > 0)));
  return session.canWrite && session.grants.some(allows);
}

/** Returns the default namespace for new resources. */
export function defaultNamespace(): string {
  const writable = session.grants.find(({ role }) => role !== "viewer")?.namespaces?.[0];
  return writable && !mayWrite("consumer", "default") ? writable : "default";
}

/** Callbacks into the application shell, which `main.ts` sets. */
export const shell = {
  /** Prompts for credentials, and resolves once the user has logged in. */
  logIn: async (_auth: Auth): Promise<void> => {},
  /** Shows a banner that explains why the data is stale. Without an argument, hides the banner. */
  showBanner: (_text?: string): void => {},
  sessionChanged: (): void => {},
};

/** The Admin API's base URL, including any reverse proxy path prefix. */
export const baseUrl = new URL(".", location.href);

// Gateways behind one proxy share an origin, but not their credentials.
const AUTH_STORAGE_KEY = `dgate.authorization ${baseUrl.pathname}`;
let authorization = withStorage((storage) => storage.getItem(AUTH_STORAGE_KEY));
const USER_STORAGE_KEY = `dgate.user ${baseUrl.pathname}`;
/** Identifies the user whose page and drafts this tab holds. */
let tabUser = withStorage((storage) => storage.getItem(USER_STORAGE_KEY));
let loggingIn: Promise<void> | undefined;
let unreachable = false;

/**
 * Accesses `sessionStorage`, which throws in browsers that block cookies. The login then lasts only until the page is
 * reloaded.
 */
function withStorage<T>(use: (storage: Storage) => T): T | null {
  try {
    return use(sessionStorage);
  } catch {
    return null;
  }
}

export const path = (...segments: (string | number)[]) => segments.map(encodeURIComponent).join("/");

export const isAbort = (error: unknown) => error instanceof DOMException && error.name === "AbortError";

/** Builds a query string such as `?a=1`, omitting empty values. */
export function queryString(query: Query = {}): string {
  const entries = Object.entries(query).filter(([, value]) => value != null && value !== "");
  return entries.length ? `?${new URLSearchParams(entries.map(([name, value]) => [name, String(value)]))}` : "";
}

/** Sends a request. Prompts for a login and retries on 401, and retries a GET while the gateway is unreachable. */
export async function request<T>(method: string, path: string, options: Options = {}): Promise<Reply<T>> {
  for (let attempt = 0; ; attempt++) {
    const sentCredentials = authorization;
    try {
      const reply = await send<T>(method, path, options, sentCredentials);
      if (unreachable) {
        unreachable = false;
        shell.showBanner();
        // The gateway may have restarted with other settings.
        loadSession().catch(() => {});
      }
      return reply;
    } catch (error) {
      if (!(error instanceof ApiError)) throw error;
      if (error.code === "unauthorized") {
        if (sentCredentials !== authorization) continue;
        loggingIn ??= shell.logIn(error.problem.auth as Auth).finally(() => {
          loggingIn = undefined;
        });
        await loggingIn;
      } else if (error.code === "unreachable" && method === "GET") {
        unreachable = true;
        shell.showBanner(error.status === 401 ? error.message : "The gateway does not respond. Reconnecting…");
        await sleepUntilVisible(Math.min(250 * 2 ** attempt, 3000), options.signal);
      } else {
        // A reload of the configuration may have changed the role.
        if (error.status === 403 && path !== "status") loadSession().catch(() => {});
        throw error;
      }
    }
  }
}

async function send<T>(method: string, path: string, options: Options, credentials: string | null): Promise<Reply<T>> {
  // With this header, a 401 does not open the password prompt of the browser.
  const headers = new Headers({ "x-requested-with": "dgate-dashboard", ...options.headers });
  // API keys use a separate header, so that a reverse proxy can still use `Authorization`.
  if (credentials) headers.set(credentials.includes(" ") ? "authorization" : "x-dgate-key", credentials);
  const body = options.json === undefined ? options.body : JSON.stringify(options.json);
  if (body !== undefined) headers.set("content-type", options.type ?? "application/json");
  const url = new URL(`api/v1/${path}${queryString(options.query)}`, baseUrl);
  // The page's URL may contain credentials, which `fetch` rejects.
  url.username = url.password = "";
  const timeout = !options.onEvent && AbortSignal.timeout(method === "GET" ? 15_000 : 120_000);
  const signals = [options.signal, timeout].filter((item) => !!item);
  const throwUnreachable = () => {
    options.signal?.throwIfAborted();
    const detail = "the gateway does not respond; if this was a change, check whether it was applied";
    throw new ApiError({ status: 0, code: "unreachable", detail });
  };
  const signal = AbortSignal.any(signals);
  const response = await fetch(url, { method, headers, body, signal, cache: "no-store", redirect: "manual" }).catch(
    throwUnreachable,
  );
  if (response.type === "opaqueredirect") {
    const detail =
      "A proxy in front of the gateway asks for a login. Open the dashboard in a second tab, and come back.";
    throw new ApiError({ status: 401, code: "unreachable", detail });
  }
  if (options.onEvent && response.ok && response.body) {
    await readEvents(response.body, options.onEvent);
    options.signal?.throwIfAborted();
    return { status: response.status, headers: response.headers, etag: undefined, data: undefined as T };
  }
  const text = await response.text().catch(throwUnreachable);
  const { status } = response;
  const data = text && response.headers.get("content-type")?.includes("json") ? JSON.parse(text) : text;
  if (status >= 400) {
    if (data.code && data.detail) throw new ApiError({ ...data, status });
    if (status >= 502 && status <= 504) throwUnreachable();
    throw new ApiError({ status, code: "proxy", detail: `a proxy in front of the gateway responded with ${status}` });
  }
  updateClockSkew(response.headers.get("date"));
  // Compressing proxies weaken ETags, but `If-Match` accepts only strong ETags.
  const etag = response.headers.get("etag")?.replace(/^W\//, "");
  return { status, headers: response.headers, etag, data };
}

/** Reads events with JSON data until the stream ends or breaks. `EventSource` cannot send headers. */
async function readEvents(body: NonNullable<Response["body"]>, onEvent: (event: ServerEvent) => void): Promise<void> {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let incomplete = "";
  for (;;) {
    const chunk = await reader.read().catch(() => undefined);
    if (!chunk || chunk.done) return;
    const events = (incomplete + chunk.value).split("\n\n");
    incomplete = events.pop() ?? "";
    for (const event of events) {
      const lines = event.split("\n");
      const field = (prefix: string) => lines.find((line) => line.startsWith(prefix))?.slice(prefix.length);
      const data = field("data:");
      if (data) onEvent({ name: field("event:")?.trim() ?? "message", data: JSON.parse(data) });
    }
  }
}

export async function get<T>(path: string, query?: Query, signal?: AbortSignal): Promise<T> {
  return (await request<T>("GET", path, { query, signal })).data;
}

/** Fetches all pages of a list. */
export async function fetchAllPages<T>(path: string, query?: Query, signal?: AbortSignal): Promise<T[]> {
  const items: T[] = [];
  let cursor: string | null = null;
  do {
    const page: Page<T> = await get(path, { limit: 1000, ...query, cursor }, signal);
    items.push(...page.items);
    cursor = page.next;
  } while (cursor);
  return items;
}

/** The part of the status that describes the session. */
export interface SessionInfo {
  version: string;
  cluster?: { node: string | number } | null;
  caller: { name: string; auth: Auth; can_write: boolean; grants: Grant[] };
}

/** Keys are also told apart by their namespaces, because different teams can give their keys the same name. */
function identify({ auth, name, grants }: Omit<SessionInfo["caller"], "can_write">): string {
  const namespaces = auth === "key" ? grants.flatMap(({ namespaces }) => namespaces ?? "*").sort() : [];
  return JSON.stringify([auth, name, ...namespaces]);
}

/** Whether the tab's user has a token without `sub`. Nothing then shows that the next token is the same person's. */
export const isUserUnknown = () => tabUser === identify({ auth: "jwt", name: "jwt", grants: [] });

export function updateSession({ version, cluster, caller }: SessionInfo): void {
  if (caller.auth !== "none" && identify(caller) !== tabUser) {
    // A reverse proxy that adds the credentials can change the user without a login prompt.
    if (tabUser !== null && authorization === null) {
      resetTab();
      return;
    }
    tabUser = identify(caller);
    withStorage((storage) => storage.setItem(USER_STORAGE_KEY, identify(caller)));
  }
  const { name, auth, grants } = caller;
  const role = ["admin", "editor", "viewer", "data"].find((role) => grants.some((item) => item.role === role));
  const namespaces = grants.every((item) => item.namespaces) ? grants.flatMap((item) => item.namespaces) : null;
  Object.assign(session, { name, auth, canWrite: caller.can_write, version, grants, role, namespaces });
  session.node = cluster ? String(cluster.node) : undefined;
  shell.sessionChanged();
}

/** A suffix for the title of data that covers one node. It is empty outside a cluster. */
export const onThisNode = () => (session.node === undefined ? "" : ` on node ${session.node}`);

/** Loads `session` from the gateway, prompting for a login if necessary. */
export async function loadSession(): Promise<void> {
  updateSession(await get("status"));
}

/**
 * Verifies an API key or `Authorization` value, and stores it for this tab. For a different or unknown user, it reloads
 * the page and never resolves, so that the previous user's pending requests are not sent with the new credentials.
 */
export async function logIn(credentials: string): Promise<void> {
  const { data } = await send<SessionInfo>("GET", "status", {}, credentials);
  if (isUserUnknown() || (tabUser !== null && tabUser !== identify(data.caller))) {
    resetTab(credentials);
    return new Promise(() => {});
  }
  authorization = credentials;
  withStorage((storage) => storage.setItem(AUTH_STORAGE_KEY, credentials));
  updateSession(data);
}

export const hasCredentials = () => authorization !== null;

/** Returns the `sessionStorage` keys that belong to this gateway. */
export function storageKeys(): string[] {
  const names = withStorage((storage) => Object.keys(storage)) ?? [];
  return names.filter((name) => name.startsWith("dgate.") && name.endsWith(` ${baseUrl.pathname}`));
}

/** Reloads the page without a prompt about unsaved edits, which would let a user stay on another user's page. */
function forceReload(): void {
  addEventListener("beforeunload", (event) => event.stopImmediatePropagation(), { capture: true });
  location.reload();
}

/** Opens the first view without the drafts and test request headers, so that the tab's next user cannot read them. */
function resetTab(credentials?: string): void {
  for (const name of storageKeys()) sessionStorage.removeItem(name);
  if (credentials) withStorage((storage) => storage.setItem(AUTH_STORAGE_KEY, credentials));
  history.replaceState(null, "", "#/");
  forceReload();
}

const logouts = new BroadcastChannel(`dgate.logout ${baseUrl.pathname}`);

export function logOut(): void {
  logouts.postMessage(tabUser);
  resetTab();
}

// The user's other tabs show the login prompt. They keep their drafts, which nobody has agreed to discard.
logouts.addEventListener("message", ({ data: user }) => {
  if (user !== tabUser) return;
  authorization = null;
  withStorage((storage) => storage.removeItem(AUTH_STORAGE_KEY));
  loadSession().catch(() => {});
});

// The back/forward cache can restore a page, including its credentials, after its user has logged out.
addEventListener("pageshow", ({ persisted }) => {
  if (!persisted || withStorage((storage) => storage.getItem(AUTH_STORAGE_KEY)) === authorization) return;
  document.body.replaceChildren();
  forceReload();
});

/** Waits for some time, and then until the tab is visible. */
async function sleepUntilVisible(milliseconds: number, signal?: AbortSignal): Promise<void> {
  await new Promise((resolve) => setTimeout(resolve, milliseconds));
  while (document.hidden && !signal?.aborted) {
    await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
  }
  signal?.throwIfAborted();
}

/**
 * Resolves after the first run of `work`, and then repeats it in the background while the tab is visible. Runs never
 * overlap.
 */
export async function poll(signal: AbortSignal, milliseconds: number, work: () => Promise<unknown>): Promise<void> {
  await work();
  void (async () => {
    let failed = false;
    while (!signal.aborted) {
      try {
        await sleepUntilVisible(milliseconds, signal);
        await work();
        if (failed) shell.showBanner();
        failed = false;
      } catch (error) {
        if (isAbort(error)) break;
        failed = true;
        shell.showBanner(`This view is out of date: ${(error as Error).message}`);
      }
    }
    if (failed) shell.showBanner();
  })();
}
