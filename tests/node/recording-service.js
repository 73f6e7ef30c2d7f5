// An upstream that records complete requests.

import { once } from "node:events";
import { createServer } from "node:http";

import { buffer } from "node:stream/consumers";

/** `respond` returns the status, and may wait first. */
export async function recordingService(t, respond = (_) => 200) {
  const requests = [];
  const server = createServer({ keepAliveTimeout: 0 }, async (req, res) => {
    const body = await buffer(req).catch(() => undefined);
    if (!body) return;
    const request = { url: req.url ?? "", headers: req.headers, body };
    const number = requests.push(request);
    res.writeHead(await respond(request)).end(`response ${number}`);
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  t.after(() => server.close().closeAllConnections());
  return { requests, url: `http://127.0.0.1:${server.address().port}` };
}
