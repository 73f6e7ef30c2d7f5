// The same code sends requests with `node:http` in Node and in a module. The results must be equal.

import assert from "node:assert/strict";
import http from "node:http";
import { text } from "node:stream/consumers";
import { after, test } from "node:test";
import { gzipSync } from "node:zlib";
import { configured } from "./gateway.js";
import * as world from "./world.js";

const ARCHIVE = gzipSync("some text");
const REPEATED = ["content-type", "etag", "location", "retry-after", "cookie", "set-cookie", "vary", "x-own"];
const COMPARED = [
  "host",
  "content-length",
  "transfer-encoding",
  "accept-encoding",
  "proxy-authorization",
  "te",
  "cookie",
  "x-own",
];

/** Runs in both runtimes. */
function send({ flush, chunks = [], body, ...options }) {
  return new Promise((resolve, reject) => {
    const request = http.request(options, async (response) => {
      const { statusCode, headers, headersDistinct } = response;
      for (const name of ["connection", "date", "keep-alive", "transfer-encoding"]) {
        delete headers[name];
        delete headersDistinct[name];
      }
      const lines = response.rawHeaders.filter((item) => item === "content-type").length;
      const received = Buffer.concat(await response.toArray()).toString("latin1");
      resolve({ statusCode, headers, distinct: { ...headersDistinct }, lines, received });
    });
    request.on("error", reject);
    if (flush) request.flushHeaders();
    for (const chunk of chunks) request.write(chunk);
    request.end(body);
  }).catch(({ code }) => ({ code }));
}

const server = await world.listen(async (request, response) => {
  const { method, url, headersDistinct } = request;
  if (url === "/archive") {
    const part = request.headers.range ? ARCHIVE.subarray(5, 15) : ARCHIVE;
    response.writeHead(part === ARCHIVE ? 200 : 206, { "content-encoding": "gzip", "content-length": part.length });
    return response.end(part);
  }
  if (url === "/repeated")
    response.writeHead(
      200,
      REPEATED.flatMap((name) => [name, "a, b", name, "c"]),
    );
  const headers = Object.fromEntries(COMPARED.map((name) => [name, headersDistinct[name]]));
  response.end(JSON.stringify({ method, url, headers, body: await text(request) }));
});
const { host, hostname, port } = new URL(server.url);
const source = `import http from "node:http";
  ${send}
  export const requestHandler = async (ctx) => send(await ctx.request.json());`;
const gateway = await configured({
  resources: {
    modules: [{ name: "client", source, permissions: { net: [host] } }],
    routes: [{ name: "client", paths: ["/"], modules: ["client"] }],
  },
});
after(() => Promise.all([gateway.close(), server.close()]));

for (const written of [
  { path: "/people?name=O'Brien&filter={a|b}" },
  { path: '/{key}/"a"/%7e%2f' },
  { path: "/bucket/a/../b/./%2e%2e/c" },
  { path: "//a//b\\c?" },
  { path: "/a b" },
  { path: "/?q=я" },
  { method: "GET", headers: { "content-length": 2 }, body: "ab" },
  { method: "GET", headers: { "content-length": 2 }, flush: true, body: "ab" },
  { method: "GET", headers: { "transfer-encoding": "chunked" }, flush: true, chunks: ["a", "b"] },
  { method: "GET", flush: true },
  { method: "DELETE", headers: { "content-length": 0 } },
  { method: "POST" },
  { method: "POST", chunks: ["a"], body: "b" },
  { method: "PUT", headers: { "transfer-encoding": "chunked" }, body: "ab" },
  { headers: { "x-own": ["a", "b"], cookie: ["a=1", "b=2"] } },
  { headers: { "x-own": ["a", "b"] }, uniqueHeaders: ["X-Own"] },
  { headers: { "accept-encoding": "gzip;q=0.5,compress", te: "trailers", "proxy-authorization": "Basic YTpi" } },
  { headers: { host: hostname } },
  { path: "/repeated" },
  { path: "/repeated", joinDuplicateHeaders: true },
  { path: "/archive", headers: { range: "bytes=5-14" } },
  { path: "/archive", method: "HEAD" },
]) {
  test(`behaves like Node for ${JSON.stringify(written)}`, async () => {
    const options = { hostname, port, ...written };
    const response = await fetch(gateway.proxy, { method: "POST", body: JSON.stringify(options) });
    assert.deepEqual(await response.json(), await send(options));
  });
}
