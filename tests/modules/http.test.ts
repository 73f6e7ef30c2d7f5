// The client side of `node:http` and `node:https`.
import { expect, gateway, mockFetch, test } from "dgate/test";

const url = "http://api.test/";

/** The result of some code in a module. `outcome(request)` describes a response or an error. */
async function run(url: string, code: string, net = ["api.test"]) {
  const source = `import http from "node:http";
    import https from "node:https";
    import { once } from "node:events";
    import { Readable } from "node:stream";
    import { text } from "node:stream/consumers";
    const url = "${url}";
    async function outcome(request) {
      const [response] = await once(request, "response");
      return { status: response.statusCode, headers: response.headers, body: await text(response) };
    }
    export async function requestHandler() {
      try { return await outcome(${code}); } catch ({ code, message }) { return { code, message }; }
    }`;
  const gw = gateway({ modules: [{ source }], permissions: { net }, limits: { cpu: "20s" } });
  return (await (await gw.fetch("/")).json()) as Record<string, unknown>;
}

test.each([
  "http.request(url, { method: 'PUT' }).end('ab')",
  "http.request(url).end('ab')",
  "Readable.from(['a', 'b']).pipe(http.request(url, { method: 'PUT' }))",
  "Readable.from(['a', 'b']).pipe(http.request(url, { method: 'PUT', headers: { 'Content-Length': 2 } }))",
])("sends the body of %s", async (code) => {
  mockFetch(url, async (request) => new Response(await request.text()));
  expect(await run(url, code)).toMatchObject({ status: 200, body: "ab" });
});

test("returns a redirect with its cookies", async () => {
  const headers = new Headers({ location: "/next", "set-cookie": "a=1" });
  headers.append("set-cookie", "b=2");
  const api = mockFetch("https://api.test/*", () => new Response(null, { status: 302, headers }));
  const result = await run("", "https.get({ hostname: 'api.test', path: '/a?b', auth: 'ann:pw' })");
  expect(result).toMatchObject({ status: 302, headers: { "set-cookie": ["a=1", "b=2"] } });
  expect(api.requests[0].url).toBe("https://api.test/a?b");
  expect(api.requests[0].headers.get("authorization")).toBe(`Basic ${btoa("ann:pw")}`);
});

test("a decoded body has no Content-Encoding, so that callers do not decode it again", async () => {
  const compressed = () => new Blob(["text"]).stream().pipeThrough(new CompressionStream("gzip"));
  mockFetch(url, () => new Response(compressed(), { headers: { "content-encoding": "gzip" } }));
  const result = await run(url, "http.get(url, { headers: { 'accept-encoding': 'gzip' } })");
  expect(result.body).toBe("text");
  expect(result.headers).not.toHaveProperty("content-encoding");
});

test("errors have the codes of Node", async () => {
  mockFetch(url, () => new Promise(() => {}));
  const timesOut = "http.get(url, { timeout: 5 }).on('timeout', function () { this.destroy(); })";
  expect((await run(url, timesOut)).code).toBe("ECONNRESET");
  expect((await run(url, "http.get(url, { signal: AbortSignal.timeout(5) })")).code).toBe("ABORT_ERR");
  expect((await run(url, "http.get(url)", [])).code).toBe("ERR_ACCESS_DENIED");
  expect((await run(url, "https.get(url)")).code).toBe("ERR_INVALID_PROTOCOL");
});

test.each([
  ["{ ca: 'pem' }", "`ca`"],
  ["{ agent: new https.Agent({ rejectUnauthorized: false }) }", "`rejectUnauthorized`"],
  ["{ path: '/files/a#b' }", "percent-encode"],
  ["{ path: '/?name=é' }", "percent-encode"],
  ["{ path: '/?q=<a>' }", "percent-encode"],
  ["{ method: 'CONNECT' }", "CONNECT"],
  ["{ headers: { 'transfer-encoding': 'gzip' } }", "chunked"],
  ["{ headers: { host: 'other.test@api.test' } }", "Host header"],
  ["{ agent: { addRequest() {} } }", "proxy agents"],
  ["{ headers: { host: 'other.test' } }", "Host header"],
])("rejects %s instead of ignoring it", async (options, message) => {
  expect((await run("https://api.test", `https.get(url, ${options})`)).message).toContain(message);
});

test.each([
  "http.request(url, { method: 'PUT', headers: { 'content-length': 1 } }).end('ab')",
  "http.request(url, { method: 'PUT', headers: { 'content-length': 3 } }).end('ab')",
  "http.request(url, { method: 'PUT', headers: { 'content-length': 3 } }).end()",
  "Readable.from(['a', 'b']).pipe(http.request(url, { method: 'PUT', headers: { 'content-length': 3 } }))",
  "((request) => (request.flushHeaders(), request.end('ab')))(http.request(url))",
])("fails instead of sending another body than %s", async (code) => {
  mockFetch(url, () => new Promise(() => {}));
  expect((await run(url, code)).message).toContain("Content-Length");
});
