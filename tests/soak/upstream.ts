// The soak test's mock upstream. The last path segment selects its behaviour.

import { once } from "node:events";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";

export interface Upstream {
  url: string;
  close(): void;
}

const PAGE = "soak ".repeat(800);

function respond(request: IncomingMessage, response: ServerResponse): void {
  switch (request.url?.split("?")[0]?.split("/").pop()) {
    case "events": {
      response.writeHead(200, { "content-type": "text/event-stream" });
      let left = 20;
      const timer = setInterval(() => (left-- > 0 ? response.write("data: tick\n\n") : response.end()), 100);
      response.on("close", () => clearInterval(timer));
      break;
    }
    case "silent":
      break;
    case "reset":
      request.socket.resetAndDestroy();
      break;
    case "broken":
      response.writeHead(200, { "content-length": 2 * PAGE.length });
      response.write(PAGE, () => request.socket.destroy());
      break;
    case "unavailable":
      response.writeHead(503).end();
      break;
    default:
      request.resume().on("end", () => response.setHeader("content-type", "text/plain").end(PAGE));
  }
}

export async function startUpstream(): Promise<Upstream> {
  const server = createServer({ keepAliveTimeout: 120_000 }, respond);
  // The gateway forwards WebSocket frames unchanged, so echoing the raw bytes is sufficient.
  server.on("upgrade", (_, socket) => {
    socket.on("error", () => socket.destroy());
    socket.write("HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n");
    socket.pipe(socket);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  return {
    url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`,
    close: () => server.close().closeAllConnections(),
  };
}
