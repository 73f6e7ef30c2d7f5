// Global event listeners: `fetch`, `scheduled` and `queue` for Workers in the service worker syntax, plus `unhandledrejection`
// and `error`.
import { dictionary, requireArguments, tag } from "dgate:idl";
import { type Env, expose, owner } from "dgate:workers/env";

type Listener = Parameters<EventTarget["addEventListener"]>[1];
interface Context {
  waitUntil(work: unknown): void;
  passThroughOnException(): void;
  next(request: Request): Promise<Response>;
}
interface Trigger {
  cron: string;
  scheduledTime: number;
}
interface ErrorEventInit extends EventInit {
  message?: string;
  filename?: string;
  lineno?: number;
  colno?: number;
  error?: unknown;
}

export class ErrorEvent extends Event {
  readonly #fields: Required<Omit<ErrorEventInit, keyof EventInit>>;

  constructor(...args: [type: string, init?: ErrorEventInit]) {
    super(...args);
    const { message = "", filename = "", lineno = 0, colno = 0, error } = dictionary(args[1], "event options");
    this.#fields = { message: `${message}`, filename: `${filename}`, lineno: lineno >>> 0, colno: colno >>> 0, error };
  }
  get message() {
    return this.#fields.message;
  }
  get filename() {
    return this.#fields.filename;
  }
  get lineno() {
    return this.#fields.lineno;
  }
  get colno() {
    return this.#fields.colno;
  }
  get error() {
    return this.#fields.error;
  }
}

export class PromiseRejectionEvent extends Event {
  readonly #promise: object;
  readonly #reason: unknown;

  constructor(type: string, init: EventInit & { promise: object; reason?: unknown }) {
    super(type, init);
    if (Object(init?.promise) !== init?.promise)
      throw new TypeError("PromiseRejectionEvent needs the option `promise`");
    [this.#promise, this.#reason] = [init.promise, init.reason];
  }
  get promise() {
    return this.#promise;
  }
  get reason() {
    return this.#reason;
  }
}

class ExtendableEvent extends Event {
  readonly #context: Context;

  constructor(type: string, context: Context) {
    super(type);
    this.#context = context;
  }
  waitUntil(work: unknown) {
    this.#context.waitUntil(work);
  }
}

class FetchEvent extends ExtendableEvent {
  readonly request: Request;
  readonly #context: Context;
  #response: { value: unknown } | undefined;
  #isDispatched = false;

  private constructor(request: Request, context: Context) {
    super("fetch", context);
    [this.request, this.#context] = [request, context];
  }
  respondWith(response: unknown) {
    if (this.#isDispatched || this.#response) {
      const message = "respondWith must be called once, before the listener returns or waits";
      throw new DOMException(message, "InvalidStateError");
    }
    this.#response = { value: response };
  }
  passThroughOnException() {
    this.#context.passThroughOnException();
  }

  /** Calls listeners until one responds, and forwards the request if none does. */
  static handle(request: Request, _: Env, context: Context): unknown {
    expose();
    const event = new FetchEvent(request, context);
    for (const listener of [...getModuleListeners(owner()).fetch]) {
      callListener(listener, event);
      if (event.#response) return event.#response.value;
    }
    event.#isDispatched = true;
    return context.next(request);
  }
}

class ScheduledEvent extends ExtendableEvent {
  noRetry() {}

  static handle({ cron, scheduledTime }: Trigger, _: Env, context: Context): unknown {
    const event = Object.assign(new ScheduledEvent("scheduled", context), { cron, scheduledTime });
    return Promise.all([...getModuleListeners(owner()).scheduled].map((listener) => callListener(listener, event)));
  }
}

class QueueEvent extends ExtendableEvent {
  static handle(batch: ReturnType<typeof import("dgate:queues/batch").create>, _: Env, context: Context): unknown {
    const decisions = { ackAll: batch.ackAll.bind(batch), retryAll: batch.retryAll.bind(batch) };
    const event = Object.assign(new QueueEvent("queue", context), batch, decisions);
    return Promise.all([...getModuleListeners(owner()).queue].map((listener) => callListener(listener, event)));
  }
}

const EVENTS = { fetch: FetchEvent, scheduled: ScheduledEvent, queue: QueueEvent };

for (const type of [ErrorEvent, PromiseRejectionEvent, ...Object.values(EVENTS)]) tag(type as never);

type Handlers = Record<keyof typeof EVENTS, Set<Listener>>;

/**
 * Listeners by module index. They bypass `EventTarget`, which would catch exceptions that must fail the request or
 * scheduled run.
 */
const handlers: Handlers[] = [];

function getModuleListeners(module: number): Handlers {
  handlers[module] ??= { fetch: new Set(), scheduled: new Set(), queue: new Set() };
  return handlers[module];
}

const target = new EventTarget();

const callListener = (listener: Listener, event: Event): unknown =>
  typeof listener === "function" ? listener.call(globalThis, event) : listener?.handleEvent(event);

const findListeners = (type: string) =>
  Object.hasOwn(EVENTS, type) ? getModuleListeners(owner())[type as keyof Handlers] : undefined;

let dispatchesErrors = false;

/** Lets `reportError` dispatch an event before it writes to the log. */
function enableErrorEvents() {
  const log = reportError;
  let isReporting = false;
  dispatchesErrors = true;
  Reflect.set(globalThis, "reportError", (error: unknown) => {
    if (isReporting) return log(error);
    isReporting = true;
    try {
      const message = error instanceof Error ? error.message : String(error);
      if (target.dispatchEvent(new ErrorEvent("error", { cancelable: true, message, error }))) log(error);
    } finally {
      isReporting = false;
    }
  });
}

export function addEventListener(...args: Parameters<EventTarget["addEventListener"]>): void {
  requireArguments(args, 2, "addEventListener");
  const listeners = findListeners(args[0]);
  if (args[0] === "error" && !dispatchesErrors) enableErrorEvents();
  if (listeners === undefined) {
    target.addEventListener(...args);
  } else if (args[1]) {
    listeners.add(args[1]);
    expose();
  }
}

export function removeEventListener(...args: Parameters<EventTarget["removeEventListener"]>): void {
  findListeners(args[0])?.delete(args[1]);
  target.removeEventListener(...args);
}

export const dispatchEvent = (event: Event): boolean => target.dispatchEvent(event);

/** Returns a handler that dispatches to a module's listeners, or undefined if it has none. */
export function handler(type: keyof Handlers, module: number) {
  if (getModuleListeners(module)[type].size === 0) return undefined;
  return EVENTS[type].handle;
}

/** Dispatches `unhandledrejection`. Returns whether the rejection should be logged. */
export function rejected(original: Promise<unknown> | undefined, reason: unknown): boolean {
  // The gateway sometimes records only the reason for a rejection, so substitute an equivalent promise.
  const promise = original ?? Promise.reject(reason);
  if (!original) promise.catch(() => {});
  return target.dispatchEvent(new PromiseRejectionEvent("unhandledrejection", { cancelable: true, promise, reason }));
}
