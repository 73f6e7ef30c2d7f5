// The `node:https` module. It shares its implementation with `node:http`, because the gateway terminates TLS.
import { agentClass, HttpAgent } from "dgate:http/agent";
import { type ClientRequest, requestWith } from "dgate:http/request";
import { createServer, Server } from "dgate:http/server";

export const Agent = agentClass("https:", 443, HttpAgent);
export const globalAgent = new Agent({ keepAlive: true });
export const request = (...args: unknown[]): ClientRequest => requestWith("https:", https.globalAgent, args);
export const get = (...args: unknown[]): ClientRequest => request(...args).end();

export { createServer, Server };

const https = { Agent, createServer, get, globalAgent, request, Server };
export default https;
