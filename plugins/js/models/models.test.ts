import { events } from "dgate/events";
import { expect, gateway, test, type Upstream, upstream } from "dgate/test";

const MODELS = {
  open: {
    providers: [
      { service: "first", model: "one" },
      { service: "second", model: "two" },
    ],
  },
  "team/red": { groups: ["red"], providers: [{ service: "second", model: "two" }] },
  both: { groups: ["red", "blue"], providers: [{ service: "second", model: "two" }] },
};
const STREAM = { headers: { "content-type": "text/event-stream" } };
const ROLE = 'data: {"choices":[{"delta":{"role":"assistant","content":""}}]}\n\n';
const contentEvent = (text: string) => `data: {"choices":[{"delta":{"content":"${text}"}}]}\n\n`;

function setUp(
  first: Upstream,
  second = upstream(() => new Response(contentEvent("second"), STREAM)),
  groups: string[] = [],
) {
  const gw = gateway({
    modules: ["./models"],
    env: { MODELS: { json: MODELS } },
    services: { first: { urls: [first], timeouts: { idle: "500ms" } }, second },
    consumer: { name: "ann", groups },
  });
  const post = (body = '{"model":"open"}', path = "/v1/chat/completions") =>
    gw.fetch(path, { method: "POST", body, headers: { "content-type": "application/json" } });
  return { gw, post, second };
}

/** Creates a stream that sends `text` and then stalls, unless `then` continues or ends it. */
function openStream(
  text: string,
  then?: (controller: ReadableStreamDefaultController<Uint8Array>) => unknown,
): Response {
  const start = (controller: ReadableStreamDefaultController<Uint8Array>) => {
    controller.enqueue(new TextEncoder().encode(text));
    then?.(controller);
  };
  return new Response(new ReadableStream({ start }), STREAM);
}

test.each([429, 500, 503])("after %d, the next provider gets the whole body and its own model", async (status) => {
  const first = upstream(() => new Response("busy", { status, headers: { "x-first": "1" } }));
  const { gw, post, second } = setUp(first);
  const response = await post('{"model":"open","seed":12345678901234567890}');
  expect([await response.text(), response.headers.get("x-first")]).toEqual([contentEvent("second"), null]);
  expect(await first.requests[0].text()).toBe('{"model":"one","seed":12345678901234567890}');
  expect(await second.requests[0].text()).toBe('{"model":"two","seed":12345678901234567890}');
  expect(gw.logFields).toEqual({ requested_model: "open" });
  expect(gw.counted("model_fallbacks", { service: "first" })).toBe(1);
});

test.each([400, 401, 402])("%d passes unchanged", async (status) => {
  const { post, second } = setUp(upstream(() => new Response("why", { status })));
  const response = await post();
  expect([response.status, await response.text(), second.requests.length]).toEqual([status, "why", 0]);
});

test("the last provider's error is forwarded with its body and Retry-After", async () => {
  const last = upstream(() => new Response("later", { status: 429, headers: { "retry-after": "7" } }));
  const response = await setUp(upstream.down(), last).post();
  expect([response.status, await response.text(), response.headers.get("retry-after")]).toEqual([429, "later", "7"]);
});

test.each([
  ["an error after a comment", ': wait\n\ndata: {"error":{"message":"quota"}}\n\n'],
  ["an error after a role", `${ROLE}data: {"error":{}}\n\n`],
  ["an error after `response.created`", 'data: {"type":"response.created"}\n\ndata: {"type":"response.failed"}\n\n'],
  ["an error after `message_start`", 'data: {"type":"message_start"}\n\nevent: error\ndata: {}\n\n'],
  ["silence", ROLE],
])("a stream that begins with %s falls back to the next provider", async (_, text) => {
  const response = await setUp(upstream(() => openStream(text))).post();
  expect(await response.text()).toBe(contentEvent("second"));
});

test("a stream is forwarded unchanged", async () => {
  const text = `: wait\n\n${ROLE}${contentEvent("first")}data: [DONE]\n\n`;
  const response = await setUp(upstream(() => new Response(text, STREAM))).post();
  expect(await response.text()).toBe(text);
});

test("a stream that fails after its first content does not fall back", async () => {
  let source!: ReadableStreamDefaultController<Uint8Array>;
  const { post, second } = setUp(
    upstream(() => openStream(contentEvent("first"), (controller) => (source = controller))),
  );
  const stream = events(await post());
  expect((await stream.next()).value.data).toContain("first");
  source.error(new Error("cut"));
  await expect(stream.next()).rejects.toThrow();
  expect(second.requests).toHaveLength(0);
});

test.each([
  [[], ["open"]],
  [["blue"], ["both", "open"]],
  [
    ["red", "blue"],
    ["both", "open", "team/red"],
  ],
])("the groups %j can list, get and call only %j", async (groups, names) => {
  const { gw, post } = setUp(upstream.down(), undefined, groups);
  const list = (await (await gw.fetch("/v1/models")).json()) as { data: { id: string }[] };
  expect(list.data.map((model) => model.id)).toEqual(names);
  for (const model of [...Object.keys(MODELS), "two", "constructor"]) {
    const status = names.includes(model) ? 200 : 404;
    expect((await gw.fetch(`/v1/models/${encodeURIComponent(model)}`)).status).toBe(status);
    expect((await post(JSON.stringify({ model }))).status).toBe(status);
  }
});

test("a name is found however a library encodes it", async () => {
  const MODELS = { "@cf/llava:13b": { providers: [{ service: "first", model: "llava" }] } };
  const gw = gateway({ modules: ["./models"], env: { MODELS: { json: MODELS } } });
  for (const name of ["@cf%2Fllava:13b", "%40cf%2fllava%3A13b", "@cf/llava:13b"]) {
    expect((await gw.fetch(`/v1/models/${name}`)).status).toBe(200);
  }
  expect((await gw.fetch("/v1/models/%ff")).status).toBe(404);
});

test("no other model or endpoint reaches a provider", async () => {
  const first = upstream();
  const { post } = setUp(first);
  for (const body of [
    "{",
    "[]",
    "null",
    '{"model":1}',
    '{"model":"open","Model":"big"}',
    '{"model":"open","models":["big"]}',
  ]) {
    expect((await post(body)).status).toBe(400);
  }
  for (const path of ["/v1/batches", "/v1/files/v1/messages", "/V1/messages", "/v1/messages/"]) {
    expect((await post(undefined, path)).status).toBe(404);
  }
  await post('{"model":"big","model":"open"}');
  expect(await Promise.all(first.requests.map((request) => request.text()))).toEqual(['{"model":"one"}']);
});
