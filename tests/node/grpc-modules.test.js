// A gRPC response keeps its trailers when a module replaces its body, and the module can read them.

import assert from "node:assert/strict";
import { once } from "node:events";
import { connect, constants, createServer } from "node:http2";
import { text } from "node:stream/consumers";
import { after, test } from "node:test";
import { configured } from "./gateway.js";

const MESSAGE = "\0\0\0\0\x03abc";
const PIPE = "new Response(response.body?.pipeThrough(new TransformStream()), response)";
const BUFFER = "new Response(await response.bytes(), response)";
const modifier = (code) => `export const responseModifier = async ({ response }) => ${code};`;
const handler = (code) => `export const position = "listed";
export async function requestHandler(ctx) {
  const body = ctx.request.body.pipeThrough(new TransformStream());
  const response = await ctx.next(new Request(ctx.request, { body }));
  return ${code};
}`;
const COPIES = {
  pipe: modifier(PIPE),
  buffer: modifier(BUFFER),
  clone: modifier("new Response(await response.clone().blob(), response)"),
  "next-pipe": handler(PIPE),
  "next-buffer": handler(BUFFER),
};
/** Reads a second call to its end after the client's call. Its status is the opposite one. */
const withSideCall = (options) => `export async function requestHandler(ctx) {
  const response = await ctx.next(ctx.request.clone());
  const body = await response.bytes();
  const side = new Request(ctx.request);
  side.headers.set("x-status", side.headers.get("x-status") === "0" ? "8" : "0");
  await (await ctx.next(side)).bytes();
  return new Response(body, ${options});
}`;
/** Responds with the status and a custom field of the trailers, which `read` makes available. */
const report = (read) => `{
  await ${read};
  return Response.json([response.trailers?.get("grpc-status"), response.trailers?.get("x-cost")]);
}`;
const READERS = {
  "read-buffer": modifier(report("response.arrayBuffer()")),
  "read-stream": modifier(report("response.body?.pipeTo(new WritableStream())")),
  "read-clone": modifier(report("response.clone().blob()")),
  "read-next": `export async function requestHandler(ctx) { const response = await ctx.next(); ${report("response.text()")} }`,
  "read-side": `export async function requestModifier(ctx) {
    const response = await ctx.next(ctx.request, { service: "echo" });
    ${report("response.text()")}
  }`,
};
/** Changes the status, and deletes a custom field through a second `trailers` object. */
const EDIT = `const first = response.trailers; response.trailers.delete("x-cost"); first.set("grpc-status", "9");`;
const EDITORS = {
  "edit-buffer": modifier(`{ const body = await response.bytes(); ${EDIT} return new Response(body, response); }`),
  "edit-stream": modifier(
    `new Response(response.body.pipeThrough(new TransformStream({ flush() { ${EDIT} } })), response)`,
  ),
  "edit-clone": modifier(`{ await response.clone().bytes(); ${EDIT} }`),
  "edit-next": handler(`response.clone().bytes().then(() => { ${EDIT} return response; })`),
  "edit-unknown": modifier(`{
    const body = await response.bytes(); ${EDIT}
    return new Response(body, { headers: { "content-type": "application/grpc" } });
  }`),
};
const SOURCES = {
  ...READERS,
  ...EDITORS,
  replace: modifier("{ await response.clone().bytes(); response.trailers = new Headers(); }"),
  unread: modifier(report("null")),
  custom: modifier("Response.json(Object.assign(response, { trailers: 1 }).trailers)"),
  side: withSideCall("response"),
  "side-copy": withSideCall("new Response(null, response)"),
  "side-headers": withSideCall("{ headers: response.headers }"),
  "side-headers-copy": withSideCall("{ headers: new Headers(response.headers) }"),
  "side-unknown": withSideCall(`{ headers: { "content-type": "application/grpc" } }`),
  ...COPIES,
  own: modifier(
    `new Response(await response.bytes(), { headers: { "content-type": "application/grpc", "grpc-status": "7" } })`,
  ),
  fails: modifier(
    "new Response(response.body.pipeThrough(new TransformStream({ flush() { throw new Error() } })), response)",
  ),
  plain: modifier("new Response(await response.text())"),
};

const server = createServer().listen(0, "127.0.0.1");
server.on("stream", async (stream, headers) => {
  const head = { ":status": 200, "content-type": "application/grpc" };
  const status = { "grpc-status": headers["x-status"], "x-cost": "3" };
  const body = await new Promise((resolve) => stream.once("data", resolve));
  if (headers["x-shape"] === "trailers-only") return stream.respond({ ...head, ...status }, { endStream: true });
  stream.respond(head, { waitForTrailers: true });
  stream.on("wantTrailers", () => stream.sendTrailers(status));
  stream.end(headers["x-shape"] === "empty" ? undefined : body);
});
await once(server, "listening");
const route = (name, modules) => ({ name, paths: [`/${name}/Call`], service: "echo", modules });
const gateway = await configured({
  resources: {
    services: [{ name: "echo", urls: [`h2c://127.0.0.1:${server.address().port}`] }],
    modules: Object.entries(SOURCES).map(([name, source]) => ({ name, source })),
    routes: [...Object.keys(SOURCES).map((name) => route(name, [name])), route("all", Object.keys(COPIES))],
  },
});
const session = connect(gateway.proxy);
after(async () => {
  session.destroy();
  await gateway.close();
  server.close();
});

/** The body, and the fields of the frame that ends the call. */
async function call(name, status, shape = "message") {
  const stream = session.request({
    ":method": "POST",
    ":path": `/${name}/Call`,
    "content-type": "application/grpc",
    te: "trailers",
    "x-status": status,
    "x-shape": shape,
  });
  let last = {};
  stream.on("response", (headers, flags) => {
    if (flags & constants.NGHTTP2_FLAG_END_STREAM) last = headers;
  });
  stream.on("trailers", (trailers) => {
    last = trailers;
  });
  const body = await text(stream.end(MESSAGE));
  return { body, status: last["grpc-status"], cost: last["x-cost"] };
}

for (const name of [...Object.keys(COPIES), "all"]) {
  test(`concurrent calls keep their own status and metadata: ${name}`, async () => {
    const calls = [call(name, "0"), call(name, "10"), call(name, "0", "empty"), call(name, "5", "trailers-only")];
    assert.deepEqual(await Promise.all(calls), [
      { body: MESSAGE, status: "0", cost: "3" },
      { body: MESSAGE, status: "10", cost: "3" },
      { body: "", status: "0", cost: "3" },
      { body: "", status: "5", cost: "3" },
    ]);
  });
}

for (const name of Object.keys(READERS)) {
  test(`a module reads the trailers after the body: ${name}`, async () => {
    for (const shape of ["message", "empty", "trailers-only"]) {
      assert.equal((await call(name, "13", shape)).body, '["13","3"]', shape);
    }
    assert.equal((await call(name, "0")).body, '["0","3"]');
  });
}

test("there are no trailers before the body has been read", async () => {
  assert.equal((await call("unread", "0")).body, "[null,null]");
});

test("the client receives changes to the trailers", async () => {
  for (const name of Object.keys(EDITORS)) {
    assert.deepEqual(await call(name, "0"), { body: MESSAGE, status: "9", cost: undefined }, name);
  }
  for (const name of ["edit-buffer", "edit-clone"]) {
    assert.deepEqual(await call(name, "5", "trailers-only"), { body: "", status: "9", cost: undefined }, name);
  }
});

test("replacing the trailers fails the call", async () => {
  assert.deepEqual(await call("replace", "0"), { body: "", status: "13", cost: undefined });
});

test("a module can assign its own property `trailers`", async () => {
  assert.equal((await call("custom", "0")).body, "1");
});

test("a side call does not change the status of the response that is returned", async () => {
  for (const name of ["side", "side-copy", "side-headers", "side-headers-copy"]) {
    for (const status of ["0", "15"]) assert.deepEqual(await call(name, status), { body: MESSAGE, status, cost: "3" });
  }
});

test("a response without a known source gets the status of a call that has failed", async () => {
  assert.equal((await call("side-unknown", "15")).status, "15");
});

test("a module's own status replaces the trailers", async () => {
  assert.deepEqual(await call("own", "0"), { body: MESSAGE, status: "7", cost: undefined });
});

test("a stream that fails after the upstream's trailers is not a success", async () => {
  assert.equal((await call("fails", "0")).status, "13");
});

test("a response of another type gets no trailers", async () => {
  assert.deepEqual(await call("plain", "0"), { body: MESSAGE, status: undefined, cost: undefined });
});
