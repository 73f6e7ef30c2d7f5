// Stand-ins for `http.Agent` and `request.socket`. The gateway pools connections itself, so these classes only carry
// options and events.
import { type Emitter, EventEmitter } from "dgate:node/events";
import type { Any, Callback, Options } from "dgate:node/stream/state";

/** Creates an `Agent` constructor. It is a plain function because older packages inherit with `Agent.call(this)`. */
export function agentClass(protocol: string, defaultPort: number, parent: Any): Any {
  function Agent(this: Any, options?: Options) {
    if (!(this instanceof Agent)) return Reflect.construct(Agent, [options]);
    Reflect.apply(EventEmitter, this, []);
    Object.assign(this, { protocol, defaultPort, options: { ...options }, keepAlive: Boolean(options?.keepAlive) });
    Object.assign(this, { maxSockets: options?.maxSockets ?? Infinity, requests: {}, sockets: {}, freeSockets: {} });
  }
  Object.setPrototypeOf(Agent.prototype, parent.prototype);
  Agent.prototype.destroy = () => {};
  return Agent;
}

export const HttpAgent = agentClass("http:", 80, EventEmitter);

/** A placeholder for the connection of a request, sent or received. Emits `timeout` when the request is idle. */
export class RequestSocket extends (EventEmitter as unknown as new () => Emitter) {
  readonly connecting = false;
  destroyed = false;
  timeout = 0;
  #timer?: ReturnType<typeof setTimeout>;

  constructor(readonly destroy: (error?: unknown) => void) {
    super();
  }
  get readable(): boolean {
    return !this.destroyed;
  }
  get writable(): boolean {
    return !this.destroyed;
  }
  setTimeout(timeout: number, listener?: Callback): this {
    this.timeout = timeout;
    if (listener) this.once("timeout", listener);
    this._restartTimer();
    return this;
  }
  _restartTimer(): void {
    clearTimeout(this.#timer);
    if (this.timeout > 0 && !this.destroyed) this.#timer = setTimeout(() => this.emit("timeout"), this.timeout);
  }
  _close(): void {
    this.destroyed = true;
    clearTimeout(this.#timer);
  }
  end(): this {
    this.destroy();
    return this;
  }
  address(): object {
    return {};
  }
  cork(): void {}
  uncork(): void {}
  pause(): this {
    return this;
  }
  resume(): this {
    return this;
  }
  setKeepAlive(): this {
    return this;
  }
  setNoDelay(): this {
    return this;
  }
  ref(): this {
    return this;
  }
  unref(): this {
    return this;
  }
}
