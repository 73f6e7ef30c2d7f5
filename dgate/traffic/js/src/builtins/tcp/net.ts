// The client side of `node:net`. Modules cannot listen for connections.
import { isIP, isIPv4, isIPv6 } from "dgate:tcp/address";
import { unsupported } from "dgate:tcp/errors";
import { Socket, toOptions } from "dgate:tcp/socket";

export { isIP, isIPv4, isIPv6, Socket };

export function connect(...args: unknown[]): Socket {
  const [options, listener] = toOptions(args);
  const socket = new Socket(options);
  if (options.timeout) socket.setTimeout(options.timeout);
  return socket.connect(options, listener);
}

export const createConnection = connect;

export function createServer(): never {
  throw unsupported("a module cannot listen: export a request handler, and add a route for it");
}

export class Server {
  constructor() {
    createServer();
  }
}

export default { connect, createConnection, createServer, isIP, isIPv4, isIPv6, Server, Socket };
