// The `node:http` module.
import { HttpAgent as Agent } from "dgate:http/agent";
import { validateHeaderName, validateHeaderValue } from "dgate:http/options";
import { OutgoingMessage } from "dgate:http/outgoing";
import { ClientRequest, requestWith } from "dgate:http/request";
import { IncomingMessage, STATUS_CODES } from "dgate:http/response";
import { createServer, Server as ServerClass } from "dgate:http/server";
import { ServerResponse } from "dgate:http/server_response";

export {
  Agent,
  ClientRequest,
  createServer,
  IncomingMessage,
  OutgoingMessage,
  ServerResponse,
  STATUS_CODES,
  validateHeaderName,
  validateHeaderValue,
};

/** Can be called without `new`. */
export const Server = new Proxy(ServerClass, { apply: (_class, _this, args) => createServer(...args) });

export const METHODS =
  `ACL BIND CHECKOUT CONNECT COPY DELETE GET HEAD LINK LOCK M-SEARCH MERGE MKACTIVITY MKCALENDAR MKCOL MOVE
  NOTIFY OPTIONS PATCH POST PROPFIND PROPPATCH PURGE PUT QUERY REBIND REPORT SEARCH SOURCE SUBSCRIBE TRACE UNBIND UNLINK
  UNLOCK UNSUBSCRIBE`.split(/\s+/);
export const maxHeaderSize = 16384;
export const globalAgent = new Agent({ keepAlive: true });
export const request = (...args: unknown[]): ClientRequest => requestWith("http:", http.globalAgent, args);
export const get = (...args: unknown[]): ClientRequest => request(...args).end();

// biome-ignore format: a list
const http = {
  Agent, ClientRequest, createServer, get, globalAgent, IncomingMessage, maxHeaderSize, METHODS, OutgoingMessage, request,
  Server, ServerResponse, STATUS_CODES, validateHeaderName, validateHeaderValue,
};
export default http;
