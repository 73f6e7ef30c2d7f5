// The `node:http` module. Only the client API is implemented; the server exports throw when called.
import { HttpAgent as Agent } from "dgate:http/agent";
import { unavailable, validateHeaderName, validateHeaderValue } from "dgate:http/options";
import { ClientRequest, requestWith } from "dgate:http/request";
import { IncomingMessage, STATUS_CODES } from "dgate:http/response";

export { Agent, ClientRequest, IncomingMessage, STATUS_CODES, validateHeaderName, validateHeaderValue };

export const METHODS = ["CONNECT", "DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT", "TRACE"];
export const maxHeaderSize = 16384;
export const globalAgent = new Agent({ keepAlive: true });
export const request = (...args: unknown[]): ClientRequest => requestWith("http:", http.globalAgent, args);
export const get = (...args: unknown[]): ClientRequest => request(...args).end();

export const createServer = unavailable("http.createServer");
export const OutgoingMessage = unavailable("http.OutgoingMessage");
export const Server = unavailable("http.Server");
export const ServerResponse = unavailable("http.ServerResponse");

// biome-ignore format: a list
const http = {
  Agent, ClientRequest, createServer, get, globalAgent, IncomingMessage, maxHeaderSize, METHODS, OutgoingMessage, request,
  Server, ServerResponse, STATUS_CODES, validateHeaderName, validateHeaderValue,
};
export default http;
