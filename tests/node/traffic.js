// Upstreams, a gateway and clients for tests that control each step of an exchange. All of them end with the test `t`.

import { once } from "node:events";
import http from "node:http";
import http2 from "node:http2";
import { buffer } from "node:stream/consumers";
import { configured } from "./gateway.js";

export const range = (length) => Array.from({ length }, (_, n) => n);

/** Starts an upstream for `http` or `h2c`. Without a handler, the test takes the `request` events of `server`. */
export async function upstream(t, scheme, handler) {
  const server = (scheme === "h2c" ? http2 : http).createServer().listen(0, "127.0.0.1");
  if (handler) server.on("request", handler);
  await once(server, "listening");
  t.after(() => server.close());
  return { server, url: `${scheme}://127.0.0.1:${server.address().port}` };
}

/** Responds with the body of the request, after its end. */
export async function echoBody(req, res) {
  res.end(await buffer(req));
}

export function echoHeaders(req, res) {
  res.end(JSON.stringify(req.headers));
}

/** Starts a gateway with one worker, so that all requests share its buffers, connections and engines. */
export async function serve(t, resources) {
  const gateway = await configured({
    storage: "none",
    log: { access: false },
    proxy: { workers: 1 },
    resources: { namespaces: [{ name: "default" }], ...resources },
  });
  const agent = new http.Agent({ keepAlive: true });
  let session;
  t.after(() => {
    agent.destroy();
    session?.destroy();
    return gateway.close();
  });

  // Both begin a request. The test writes its body to `upload`, and `response` resolves with the head.
  function h1(method, path, headers = {}) {
    const upload = http.request(gateway.proxy + path, { method, headers, agent });
    const response = once(upload, "response").then(([body]) => ({
      status: body.statusCode,
      headers: body.headers,
      body,
    }));
    return { upload, response };
  }
  function h2(method, path, headers = {}) {
    session ??= http2.connect(gateway.proxy, { maxSessionMemory: 100 });
    const upload = session.request({ ":method": method, ":path": path, ...headers });
    const response = once(upload, "response").then(([headers]) => ({
      status: headers[":status"],
      headers,
      body: upload,
    }));
    return { upload, response };
  }
  return { admin: gateway.admin, api: gateway.api, h1, h2 };
}

/** Starts a gateway that sends everything to `app`, through modules with these sources. */
export function proxyTo(t, app, sources = {}) {
  return serve(t, {
    services: [{ name: "app", urls: [app.url] }],
    modules: Object.entries(sources).map(([name, source]) => ({ name, source })),
    routes: [{ name: "all", paths: ["/**"], service: "app", modules: Object.keys(sources) }],
  });
}

/** Ends a request, and reads the whole response. */
export async function finish({ upload, response }, data) {
  upload.end(data);
  const head = await response;
  return { ...head, body: await buffer(head.body) };
}

/** Reads at least `length` bytes, and leaves the stream open. */
export async function take(stream, length) {
  let taken = Buffer.alloc(0);
  for await (const chunk of stream.iterator({ destroyOnReturn: false })) {
    taken = Buffer.concat([taken, chunk]);
    if (taken.length >= length) break;
  }
  return taken;
}
