// The `cloudflare:node` module, which runs a `node:http` server, such as Express, as a request handler.
import { Server, serve, serverAt } from "dgate:http/server";

type Address = number | { port: number };

function portOf(address: Address): number {
  const port = Number(typeof address === "object" ? address?.port : address);
  if (Number.isInteger(port)) return port;
  throw new TypeError("cloudflare:node needs the port that was passed to `listen`, or an object with `port`");
}

export async function handleAsNodeRequest(address: Address, request: Request, env?: unknown, ctx?: unknown) {
  return await serve(await serverAt(portOf(address)), request, { env, ctx, cf: request.cf });
}

/** Creates a module's default export. */
export function httpServerHandler(target: Server | Address, handlers: object = {}) {
  const port = target instanceof Server ? undefined : portOf(target);
  async function fetch(request: Request, env: unknown, ctx: unknown): Promise<Response> {
    const server = port === undefined ? (target as Server) : await serverAt(port);
    return await serve(server, request, { env, ctx, cf: request.cf });
  }
  return { ...handlers, fetch };
}
