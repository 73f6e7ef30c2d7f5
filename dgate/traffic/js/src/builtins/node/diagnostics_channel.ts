// The `node:diagnostics_channel` module: named channels on which packages publish diagnostic events.
import { invalidType, validateFunction } from "dgate:node/errors";

type Name = string | symbol;
type Action = (...args: unknown[]) => unknown;
type Subscriber = (message: unknown, name: Name) => void;
type Storage = { run(store: unknown, action: () => unknown): unknown };
type Trace = { result?: unknown; error?: unknown };

/** All channels by name. A channel lives as long as the engine. */
const channels = new Map<Name, Channel>();

export class Channel {
  name: Name;
  #subscribers: Subscriber[] = [];
  #stores = new Map<Storage, Action | undefined>();

  constructor(name: Name) {
    this.name = name;
  }
  get hasSubscribers(): boolean {
    return this.#subscribers.length > 0 || this.#stores.size > 0;
  }
  subscribe(subscriber: Subscriber): void {
    validateFunction(subscriber, "subscription");
    // Copy on write, because a subscriber may change the list while a message is being published.
    this.#subscribers = [...this.#subscribers, subscriber];
  }
  unsubscribe(subscriber: Subscriber): boolean {
    const index = this.#subscribers.indexOf(subscriber);
    if (index >= 0) this.#subscribers = this.#subscribers.toSpliced(index, 1);
    return index >= 0;
  }
  bindStore(storage: Storage, transform?: Action): void {
    this.#stores.set(storage, transform);
  }
  unbindStore(storage: Storage): boolean {
    return this.#stores.delete(storage);
  }
  publish(message: unknown): void {
    for (const subscriber of this.#subscribers) {
      try {
        subscriber(message, this.name);
      } catch (error) {
        reportError(error);
      }
    }
  }
  runStores(message: unknown, action: Action, self?: unknown, ...args: unknown[]): unknown {
    let run = () => {
      this.publish(message);
      return action.apply(self, args);
    };
    for (const [storage, transform] of this.#stores) {
      const inner = run;
      run = () => storage.run(transform ? transform(message) : message, inner);
    }
    return run();
  }
}

export function channel(name: Name): Channel {
  if (typeof name !== "string" && typeof name !== "symbol")
    throw invalidType("channel", "one of type string or symbol", name);
  const found = channels.get(name) ?? new Channel(name);
  channels.set(name, found);
  return found;
}

export const hasSubscribers = (name: Name): boolean => channels.get(name)?.hasSubscribers ?? false;
export const subscribe = (name: Name, subscriber: Subscriber) => channel(name).subscribe(subscriber);
export const unsubscribe = (name: Name, subscriber: Subscriber) => channel(name).unsubscribe(subscriber);

const EVENTS = ["start", "end", "asyncStart", "asyncEnd", "error"] as const;
type ByEvent<T> = Record<(typeof EVENTS)[number], T>;

/** A set of five channels that report the phases of a traced operation. */
class TracingChannel {
  declare start: Channel;
  declare end: Channel;
  declare asyncStart: Channel;
  declare asyncEnd: Channel;
  declare error: Channel;

  constructor(source: string | ByEvent<Channel>) {
    for (const event of EVENTS)
      this[event] = typeof source === "string" ? channel(`tracing:${source}:${event}`) : source[event];
  }
  get hasSubscribers(): boolean {
    return EVENTS.some((event) => this[event].hasSubscribers);
  }
  subscribe(subscribers: Partial<ByEvent<Subscriber>>): void {
    for (const event of EVENTS) if (subscribers[event]) this[event].subscribe(subscribers[event]);
  }
  unsubscribe(subscribers: Partial<ByEvent<Subscriber>>): boolean {
    const removed = EVENTS.map((event) => !subscribers[event] || this[event].unsubscribe(subscribers[event]));
    return removed.every(Boolean);
  }
  #fail(trace: Trace, error: unknown): void {
    trace.error = error;
    this.error.publish(trace);
  }
  /** Runs the synchronous part of an action between `start` and `end`. */
  #span(trace: Trace, action: () => unknown): unknown {
    return this.start.runStores(trace, () => {
      try {
        return action();
      } catch (error) {
        this.#fail(trace, error);
        throw error;
      } finally {
        this.end.publish(trace);
      }
    });
  }
  traceSync(action: Action, trace: Trace = {}, self?: unknown, ...args: unknown[]): unknown {
    if (!this.hasSubscribers) return action.apply(self, args);
    return this.#span(trace, () => {
      trace.result = action.apply(self, args);
      return trace.result;
    });
  }
  tracePromise(action: Action, trace: Trace = {}, self?: unknown, ...args: unknown[]): unknown {
    if (!this.hasSubscribers) return action.apply(self, args);
    const follow = async (promise: unknown) => {
      try {
        trace.result = await promise;
        return trace.result;
      } catch (error) {
        this.#fail(trace, error);
        throw error;
      } finally {
        this.asyncStart.publish(trace);
        this.asyncEnd.publish(trace);
      }
    };
    return this.#span(trace, () => follow(action.apply(self, args)));
  }
  traceCallback(action: Action, position = -1, trace: Trace = {}, self?: unknown, ...args: unknown[]): unknown {
    if (!this.hasSubscribers) return action.apply(self, args);
    const callback = args.at(position) as Action;
    validateFunction(callback, "callback");
    const resume = (receiver: unknown, results: unknown[]) => {
      if (results[0]) this.#fail(trace, results[0]);
      else trace.result = results[1];
      return this.asyncStart.runStores(trace, () => {
        try {
          return callback.apply(receiver, results);
        } finally {
          this.asyncEnd.publish(trace);
        }
      });
    };
    function traced(this: unknown, ...results: unknown[]) {
      return resume(this, results);
    }
    return this.#span(trace, () => action.apply(self, args.with(position, traced)));
  }
}

export const tracingChannel = (source: string | ByEvent<Channel>) => new TracingChannel(source);

export default { Channel, channel, hasSubscribers, subscribe, tracingChannel, unsubscribe };
