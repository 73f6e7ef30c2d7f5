import { expect, gateway, test, upstream } from "dgate/test";

const SCRIPT = '<script src="/assets/consent.js" defer></script>';
const PAGE = "<html><head><title>é</title></head><body>hi</body></html>";
const REWRITTEN = PAGE.replace("</head>", `${SCRIPT}</head>`);

/** Passes an upstream response through the module, and returns the client's response. */
function proxyResponse(body: BodyInit | null, init: ResponseInit, request?: RequestInit): Promise<Response> {
  const up = upstream(() => new Response(body, init));
  return gateway({ plugins: ["module/html-rewrite"], service: up }).fetch("/", request);
}

test("adds the script and removes the old length", async () => {
  const headers = {
    "content-type": "text/html; charset=utf-8",
    etag: '"1"',
    "content-length": String(new TextEncoder().encode(PAGE).length),
  };
  const response = await proxyResponse(PAGE, { headers });
  expect(await response.text()).toBe(REWRITTEN);
  expect(response.headers.get("etag")).not.toBe('"1"');
  expect(Number(response.headers.get("content-length") ?? 0)).not.toBe(Number(headers["content-length"]));
});

for (const [what, body, init] of [
  ["JSON", '{"html":"<head></head>"}', { headers: { "content-type": "application/json" } }],
  ["a compressed page", "<head></head>", { headers: { "content-type": "text/html", "content-encoding": "x-test" } }],
  ["a page in UTF-16", "<head></head>", { headers: { "content-type": "text/html; charset=utf-16" } }],
  ["a page without a head", "<p>hi</p>", { headers: { "content-type": "text/html" } }],
] as const) {
  test(`${what} passes untouched`, async () => {
    expect(await (await proxyResponse(body, init)).text()).toBe(body);
  });
}

test("passes responses without a body", async () => {
  const response = await proxyResponse(null, { status: 304, headers: { "content-type": "text/html" } });
  expect(response.status).toBe(304);
});

test("requests the whole uncompressed page", async () => {
  const up = upstream();
  await gateway({ plugins: ["module/html-rewrite"], service: up }).fetch("/", {
    headers: { "accept-encoding": "gzip", range: "bytes=0-9" },
  });
  expect(up.requests[0].headers.get("accept-encoding")).toBe("identity");
  expect(up.requests[0].headers.get("range")).toBeNull();
});

/** Streams a page through the module in chunks of `size` bytes, and returns the result. */
async function rewriteInChunks(page: string, size: number): Promise<string> {
  const data = new TextEncoder().encode(page);
  const body = new ReadableStream<Uint8Array>({
    start(controller) {
      for (let at = 0; at < data.length; at += size) controller.enqueue(data.slice(at, at + size));
      controller.close();
    },
  });
  return (await proxyResponse(body, { headers: { "content-type": "text/html" } })).text();
}

test("finds the position across chunks", async () => {
  for (const size of [1, 2, 7]) expect(await rewriteInChunks(PAGE, size)).toBe(REWRITTEN);
});

test("ignores case, and inserts once", async () => {
  expect(await rewriteInChunks("<HEAD></HEAD ><head></head>", 3)).toBe(`<HEAD>${SCRIPT}</HEAD ><head></head>`);
});

test("ignores the end tag in a script or a comment", async () => {
  const start = '<head><script>"</head>"</script><!-- </head> -->';
  expect(await rewriteInChunks(`${start}</head>`, 100)).toBe(`${start}${SCRIPT}</head>`);
});

test("preserves text that resembles the end tag", async () => {
  for (const page of ["<head></hea", "<<<</", "<html><head></html>", ""])
    expect(await rewriteInChunks(page, 2)).toBe(page);
});
