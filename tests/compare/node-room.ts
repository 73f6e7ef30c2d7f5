// The peer of the broadcast scenarios: a room in one Node.js process with `ws`, with the same HTTP interface as the
// module in broadcast.ts. The argument is the address.

import { createServer, type ServerResponse } from "node:http";
import { text } from "node:stream/consumers";
import { WebSocketServer } from "ws";

const streams = new Set<ServerResponse>();

const server = createServer(async (request, response) => {
  if (request.url === "/room" && request.method === "GET") {
    response.writeHead(200, { "Content-Type": "text/event-stream" }).write(": open\n\n");
    streams.add(response.on("close", () => streams.delete(response)));
    return;
  }
  if (request.method === "POST") {
    const message = await text(request);
    for (const client of sockets.clients) client.send(message);
    for (const stream of streams) stream.write(`data: ${message}\n\n`);
  }
  response.setHeader("Content-Type", "application/json").end("{}");
});
const sockets = new WebSocketServer({ server });
server.keepAliveTimeout = 600_000;

const { hostname, port } = new URL(`http://${process.argv[2]}`);
server.listen({ host: hostname, port: Number(port) });
