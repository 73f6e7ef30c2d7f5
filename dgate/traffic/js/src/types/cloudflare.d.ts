// Types for service bindings, `scheduler`, and the Cloudflare Workers modules.

/** A service binding to another module in `env`. */
interface Fetcher {
  /** Calls the bound module's request handler. The URL must be absolute, and can have any host. */
  fetch(input: Request | URL | string, init?: RequestInit): Promise<Response>;
}

declare var scheduler: {
  /** Waits, unless the signal aborts first. */
  wait(milliseconds: number, options?: { signal?: AbortSignal }): Promise<void>;
};

declare module "cloudflare:workers" {
  /** The running hook's `env`, or the module's `env` in top-level code. */
  export const env: Env;
  /** Calls the running hook's `ctx.waitUntil`. */
  export function waitUntil(work: Promise<unknown>): void;
  /** Base class for a default export. A new instance is created for each request, scheduled run and batch. */
  export abstract class WorkerEntrypoint<E = Env> {
    protected ctx: ExecutionContext;
    protected env: E;
    constructor(ctx: ExecutionContext, env: E);
    fetch?(request: Request): Response | Promise<Response>;
    scheduled?(event: ScheduledController): unknown;
    queue?(batch: MessageBatch): unknown;
  }
  /** Can be extended, but DGate never creates an instance. */
  export abstract class DurableObject<E = Env> {
    protected ctx: unknown;
    protected env: E;
    constructor(ctx: unknown, env: E);
  }
  /** Can be extended, but DGate never creates an instance. */
  export abstract class WorkflowEntrypoint<E = Env> {
    protected ctx: ExecutionContext;
    protected env: E;
    constructor(ctx: ExecutionContext, env: E);
  }
  export abstract class RpcTarget {}
}

declare module "cloudflare:node" {
  type Port = number | { port: number };
  /** Creates a default export that passes each request to a `node:http` server, or to the one that listens on a port. */
  export function httpServerHandler(server: import("node:http").Server | Port): ExportedHandler;
  /** Passes a request to the `node:http` server that listens on a port. */
  export function handleAsNodeRequest(port: Port, request: Request, env?: unknown, ctx?: unknown): Promise<Response>;
}

declare module "cloudflare:workflows" {
  export class NonRetryableError extends Error {
    constructor(message: string, name?: string);
  }
}
