// The `node:https` module. It shares its client implementation with `node:http`; the server exports throw when called.
import { agentClass, HttpAgent } from "dgate:http/agent";
import { unavailable } from "dgate:http/options";
import { type ClientRequest, requestWith } from "dgate:http/request";

export const Agent = agentClass("https:", 443, HttpAgent);
export const globalAgent = new Agent({ keepAlive: true });
export const request = (...args: unknown[]): ClientRequest => requestWith("https:", https.globalAgent, args);
export const get = (...args: unknown[]): ClientRequest => request(...args).end();

export const createServer = unavailable("https.createServer");
export const Server = unavailable("https.Server");

const https = { Agent, createServer, get, globalAgent, request, Server };
export default https;
