// `node:http` and `node:https`

declare module "node:http" {
  import type { Readable, Writable } from "node:stream";

  type HeaderValue = string | number | string[];

  export interface RequestOptions {
    hostname?: string;
    host?: string;
    port?: number | string;
    path?: string;
    method?: string;
    headers?: Record<string, HeaderValue>;
    /** Request headers whose values are joined with `; ` instead of being sent on separate lines. */
    uniqueHeaders?: string[];
    /** Joins repeated response headers such as `Content-Type`, instead of keeping the first. */
    joinDuplicateHeaders?: boolean;
    /** `user:password`, for Basic authentication. */
    auth?: string;
    agent?: Agent | false;
    /** The idle time in milliseconds after which the request emits `timeout`. */
    timeout?: number;
    signal?: AbortSignal;
  }

  /** The gateway pools connections itself, so `keepAlive` and `maxSockets` have no effect. */
  export class Agent {
    constructor(options?: { keepAlive?: boolean; maxSockets?: number; timeout?: number });
    destroy(): void;
  }

  /** A response. A compressed body is already decoded, unless the status is 206. */
  export interface IncomingMessage extends Readable {
    statusCode: number;
    statusMessage: string;
    headers: Record<string, string | string[] | undefined>;
    headersDistinct: Record<string, string[] | undefined>;
    rawHeaders: string[];
    complete: boolean;
  }

  export interface ClientRequest extends Writable {
    setHeader(name: string, value: HeaderValue): this;
    getHeader(name: string): HeaderValue | undefined;
    removeHeader(name: string): void;
    flushHeaders(): void;
    setTimeout(milliseconds: number, listener?: () => void): this;
  }

  export interface ServerRequest extends Readable {
    method: string;
    url: string;
    headers: Record<string, string | string[] | undefined>;
    socket: { remoteAddress: string | undefined; encrypted: boolean };
  }

  export interface ServerResponse extends Writable {
    statusCode: number;
    readonly headersSent: boolean;
    setHeader(name: string, value: HeaderValue): this;
    getHeader(name: string): HeaderValue | undefined;
    removeHeader(name: string): void;
    writeHead(status: number, headers?: Record<string, HeaderValue>): this;
    flushHeaders(): void;
  }

  /** A server opens no socket. Pass it, or its port, to `httpServerHandler` of `cloudflare:node`. */
  export interface Server {
    listen(port?: number, listener?: () => void): this;
    close(): this;
  }

  export function createServer(listener?: (request: ServerRequest, response: ServerResponse) => unknown): Server;

  type Listener = (response: IncomingMessage) => void;

  export function request(target: string | URL | RequestOptions, listener?: Listener): ClientRequest;
  export function request(url: string | URL, options: RequestOptions, listener?: Listener): ClientRequest;
  /** Like `request`, but calls `end` automatically. */
  export const get: typeof request;
  export const globalAgent: Agent;
  export const METHODS: string[];
  export const STATUS_CODES: Record<number, string | undefined>;
}

declare module "node:https" {
  export { Agent, createServer, get, globalAgent, type RequestOptions, request } from "node:http";
}

declare module "http" {
  import same = require("node:http");
  export = same;
}
declare module "https" {
  import same = require("node:https");
  export = same;
}
