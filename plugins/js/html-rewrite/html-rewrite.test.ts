import { expect, gateway, test, upstream } from "dgate/test";

const SCRIPT = '<script src="/assets/consent.js" defer></script>';
const PAGE = "<html><head><title>é</title></head><body>hi</body></html>";
const CHANGED = PAGE.replace("</head>", `${SCRIPT}</head>`);

/** The response that a client gets for this response of the upstream. */
function through(body: BodyInit | null, init: ResponseInit, request?: RequestInit): Promise<Response> {
  const up = upstream(() => new Response(body, init));
  return gateway({ modules: ["./html-rewrite"], service: up }).fetch("/", request);
}

test("adds the script and removes the old length", async () => {
  const headers = {
    "content-type": "text/html; charset=utf-8",
    etag: '"1"',
    "content-length": String(new TextEncoder().encode(PAGE).length),
  };
  const answer = await through(PAGE, { headers });
  expect(await answer.text()).toBe(CHANGED);
  expect(answer.headers.get("etag")).not.toBe('"1"');
  expect(Number(answer.headers.get("content-length") ?? 0)).not.toBe(Number(headers["content-length"]));
});

for (const [what, body, init] of [
  ["JSON", '{"html":"<head></head>"}', { headers: { "content-type": "application/json" } }],
  ["a compressed page", "<head></head>", { headers: { "content-type": "text/html", "content-encoding": "x-test" } }],
  ["a page in UTF-16", "<head></head>", { headers: { "content-type": "text/html; charset=utf-16" } }],
  ["a page without a head", "<p>hi</p>", { headers: { "content-type": "text/html" } }],
] as const) {
  test(`${what} passes untouched`, async () => {
    expect(await (await through(body, init)).text()).toBe(body);
  });
}

test("passes responses without a body", async () => {
  const answer = await through(null, { status: 304, headers: { "content-type": "text/html" } });
  expect(answer.status).toBe(304);
});

test("requests the whole uncompressed page", async () => {
  const up = upstream();
  await gateway({ modules: ["./html-rewrite"], service: up }).fetch("/", {
    headers: { "accept-encoding": "gzip", range: "bytes=0-9" },
  });
  expect(up.requests[0].headers.get("accept-encoding")).toBe("identity");
  expect(up.requests[0].headers.get("range")).toBeNull();
});

/** The page that a client gets for a page that arrives in chunks of a size. */
async function changed(page: string, size: number): Promise<string> {
  const data = new TextEncoder().encode(page);
  const body = new ReadableStream<Uint8Array>({
    start(controller) {
      for (let at = 0; at < data.length; at += size) controller.enqueue(data.slice(at, at + size));
      controller.close();
    },
  });
  return (await through(body, { headers: { "content-type": "text/html" } })).text();
}

test("finds the position across chunks", async () => {
  for (const size of [1, 2, 7]) expect(await changed(PAGE, size)).toBe(CHANGED);
});

test("ignores case, and inserts once", async () => {
  expect(await changed("<HEAD></HEAD ><head></head>", 3)).toBe(`<HEAD>${SCRIPT}</HEAD ><head></head>`);
});

test("ignores the end tag in a script or a comment", async () => {
  const start = '<head><script>"</head>"</script><!-- </head> -->';
  expect(await changed(`${start}</head>`, 100)).toBe(`${start}${SCRIPT}</head>`);
});

test("keeps similar text complete", async () => {
  for (const page of ["<head></hea", "<<<</", "<html><head></html>", ""]) expect(await changed(page, 2)).toBe(page);
});
