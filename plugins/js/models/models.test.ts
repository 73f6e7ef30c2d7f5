import { events } from "dgate/events";
import { expect, type GatewayOptions, gateway, test, type Upstream, upstream } from "dgate/test";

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
    plugins: [{ name: "module/models", config: { models: MODELS } }],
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

test.each([401, 402, 403, 408, 429, 500, 503])(
  "after %d, the next provider gets the whole body and its own model",
  async (status) => {
    const first = upstream(() => new Response("busy", { status, headers: { "x-first": "1" } }));
    const { gw, post, second } = setUp(first);
    const response = await post('{"model":"open","seed":12345678901234567890}');
    expect([await response.text(), response.headers.get("x-first")]).toEqual([contentEvent("second"), null]);
    expect(await first.requests[0].text()).toBe('{"model":"one","seed":12345678901234567890}');
    expect(await second.requests[0].text()).toBe('{"model":"two","seed":12345678901234567890}');
    expect(gw.logFields).toEqual({ requested_model: "open" });
    expect(gw.counted("model_fallbacks", { service: "first" })).toBe(1);
  },
);

test.each([400, 404, 422])("%d passes unchanged", async (status) => {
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
  const gw = gateway({ plugins: [{ name: "module/models", config: { models: MODELS } }] });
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

/** A provider that responds with its name. */
const named = (name: string) => upstream(() => new Response(name));
const failing = (status: number, headers = {}) => upstream(() => new Response("failed", { status, headers }));
const A_THEN_B = { providers: [{ service: "a" }, { service: "b" }] };

/** Clients are told apart by their IP address, because they are not authenticated. */
function withConfig(config: object, services: GatewayOptions["services"], more: GatewayOptions = {}) {
  const gw = gateway({ plugins: [{ name: "module/models", config }], services, ...more });
  const post = (model: string, client = 1, path = "/v1/chat/completions") =>
    gw.fetch(path, {
      method: "POST",
      body: JSON.stringify({ model }),
      headers: { "content-type": "application/json" },
      client: { ip: `192.0.2.${client}` },
    });
  const ask = async (model: string, client?: number) => (await post(model, client)).text();
  return { gw, post, ask };
}

test("the longest matching name wins, and only names without a wildcard are listed", async () => {
  const a = named("a");
  const models = {
    "gpt-*": { providers: [{ service: "a" }] },
    "gpt-*-mini": { providers: [{ service: "b" }] },
    "gpt-5*": { providers: [{ service: "a" }] },
    "gpt-5": { providers: [{ service: "b" }] },
  };
  const { gw, post, ask } = withConfig({ models }, { a, b: named("b") });
  expect([await ask("gpt-4.1"), await ask("gpt-5-mini"), await ask("gpt-5"), await ask("gpt-mini")]).toEqual([
    ..."abba",
  ]);
  expect(await a.requests[0].json()).toEqual({ model: "gpt-4.1" });
  expect([(await post("my-gpt-5")).status, (await gw.fetch("/v1/models/gpt-4.1")).status]).toEqual([404, 200]);
  expect(await (await gw.fetch("/v1/models")).json()).toMatchObject({ first_id: "gpt-5", last_id: "gpt-5" });
});

test("a wildcard does not grant a model that a longer name restricts", async () => {
  const { providers } = A_THEN_B;
  const models = { "*": { providers }, "big-1": { groups: ["red"], providers } };
  const { post } = withConfig({ models }, { a: named("a") });
  for (const model of ["big-1", "BIG-1", "big-1 ", "", "x".repeat(201)]) expect((await post(model)).status).toBe(404);
  expect((await post("small")).status).toBe(200);
});

test("a prefix replaces /v1 for its provider only", async () => {
  const a = failing(500);
  const b = named("b");
  const providers = [{ service: "a", prefix: "/v1beta/openai" }, { service: "b" }];
  await withConfig({ models: { m: { providers } } }, { a, b }).post("m", 1, "/v1/responses/compact?beta=true");
  expect(a.requests[0].url).toMatch(/\d\/v1beta\/openai\/responses\/compact\?beta=true$/);
  expect(b.requests[0].url).toMatch(/\d\/v1\/responses\/compact\?beta=true$/);
});

test(
  "weights divide the clients, and each client keeps its provider",
  async () => {
    const providers = [
      { service: "spare" },
      { service: "drained", weight: 0 },
      { service: "a", weight: 3 },
      { service: "b", weight: 1 },
    ];
    const services = Object.fromEntries(providers.map(({ service }) => [service, named(service)]));
    const { ask } = withConfig({ models: { m: { providers } } }, services);
    const chosen = [];
    for (let client = 0; client < 100; client++) chosen.push(await ask("m", client));
    expect(new Set(chosen)).toEqual(new Set(["a", "b"]));
    expect(Math.abs(chosen.filter((name) => name === "a").length - 75)).toBeLessThan(10);
    for (let client = 0; client < 10; client++) expect(await ask("m", client)).toBe(chosen[client]);
  },
  { timeout: "30s" },
);

test.each([
  [{ "retry-after": "60" }, 1],
  [{ "retry-after": "Fri, 01 Jan 2100 00:00:00 GMT" }, 1],
  [{ "retry-after": "-1" }, 1],
  [{}, 1],
  [{ "retry-after": "0" }, 3],
  [{ "retry-after": "Sat, 01 Jan 2000 00:00:00 GMT" }, 3],
  [{ "retry-after": "60", "retry-after-ms": "0" }, 3],
])("a provider that fails with %j gets %d of 3 requests", async (headers, expected) => {
  const a = failing(429, headers);
  const { ask } = withConfig({ models: { m: A_THEN_B } }, { a, b: named("b") });
  expect([await ask("m", 1), await ask("m", 2), await ask("m", 3)]).toEqual([..."bbb"]);
  expect(a.requests).toHaveLength(expected);
});

test("a provider is preferred again after its cooldown", async () => {
  const a = upstream(() =>
    a.requests.length > 1
      ? new Response("a")
      : new Response(null, { status: 429, headers: { "retry-after-ms": "30" } }),
  );
  const { ask } = withConfig({ models: { m: A_THEN_B } }, { a, b: named("b") });
  expect(await ask("m")).toBe("b");
  while ((await ask("m")) !== "a");
});

test("an unreachable provider cools down for one model only", async () => {
  const { gw, ask } = withConfig({ models: { "*": A_THEN_B } }, { a: upstream.down(), b: named("b") });
  for (const model of ["one", "one", "two", "two"]) expect(await ask(model)).toBe("b");
  expect(gw.counted("model_fallbacks", { model: "*", service: "a" })).toBe(2);
});

test("providers are still tried while all of them cool down", async () => {
  const b = upstream(() => new Response("b", { status: b.requests.length > 1 ? 200 : 503 }));
  const { post } = withConfig({ models: { m: A_THEN_B } }, { a: failing(503), b });
  expect([(await post("m")).status, (await post("m")).status]).toEqual([503, 200]);
});

test("one client's rate limit does not move the other clients", async () => {
  const limit = { name: "rate-limit", config: { limit: 1, window: "1h", by: "client_ip" } };
  const { ask } = withConfig(
    { models: { m: A_THEN_B } },
    { a: { urls: [named("a")], plugins: [limit] }, b: named("b") },
  );
  expect([await ask("m", 1), await ask("m", 1), await ask("m", 2)]).toEqual([..."aba"]);
});

test("if all providers are rate limited, the client gets the shortest pause", async () => {
  const services = {
    a: failing(429, { "retry-after": "9" }),
    b: failing(429, { "retry-after": "60" }),
    c: failing(429),
  };
  const providers = Object.keys(services).map((service) => ({ service }));
  const response = await withConfig({ models: { m: { providers } } }, services).post("m");
  expect([response.status, response.headers.get("retry-after"), await response.text()]).toEqual([429, "9", "failed"]);
});

test.each([
  [[404], 404, 200],
  [["4xx"], 400, 200],
  [[429], 500, 500],
])("with fallback_on %j, a provider's %d becomes %d", async (fallback_on, status, expected) => {
  const { post } = withConfig({ models: { m: A_THEN_B }, fallback_on }, { a: failing(status), b: named("b") });
  expect((await post("m")).status).toBe(expected);
});

test.each([
  { models: { m: { group: ["red"], ...A_THEN_B } } },
  { models: { m: { providers: [] } } },
  { models: { m: { providers: [{ service: "a", prefix: "v1" }] } } },
  { models: { m: A_THEN_B }, fallback_on: ["5XX"] },
])("the configuration %j is rejected", async (config) => {
  await expect(withConfig(config, {}).post("m")).rejects.toThrow("config");
});

test("in a route's `modules`, the models come from `env`", async () => {
  const services = { a: upstream(() => new Response(null, { status: 401 })), b: named("b") };
  const options = { plugins: [], modules: ["./models"], env: { MODELS: { json: { m: A_THEN_B } } } };
  expect((await withConfig({}, services, options).post("m")).status).toBe(401);
});

test("Gemini's own API gets the provider's model in its path, and in a batch", async () => {
  const first = upstream(() => Response.json({}));
  const { post } = setUp(first);
  await post(
    '{"model":"models/other","requests":[{"model":"models/other"}]}',
    "/v1beta/models/open:batchEmbedContents",
  );
  expect(new URL(first.requests[0].url).pathname).toBe("/v1beta/models/one:batchEmbedContents");
  expect(await first.requests[0].text()).toBe('{"requests":[{"model":"models/one"}]}');
});

test.each([
  ["/v1beta/models/both:generateContent", '{"model":"open"}', 404],
  ["/v1/models/both:generateContent", '{"model":"open"}', 404],
  ["/v1beta/models/open:predictLongRunning", "{}", 404],
  ["/v1beta/files", '{"model":"open"}', 404],
  ["/v1beta/interactions", '{"model":"open","agent":"deep-research"}', 400],
])("%s does not bypass the allowlist", async (path, body, status) => {
  const first = upstream(() => Response.json({}));
  const { post, second } = setUp(first);
  expect((await post(body, path)).status).toBe(status);
  expect(first.requests.length + second.requests.length).toBe(0);
});

test.each(["tools", "fallbacks"])("the allowlist applies to the models in `%s`", async (field) => {
  const first = upstream(() => Response.json({}));
  const { post } = setUp(first);
  const ask = (model: string) =>
    post(JSON.stringify({ model: "open", [field]: [{ name: "search" }, { model }] }), "/v1/messages");
  const denied = await ask("both");
  expect(denied.status).toBe(404);
  expect(await denied.text()).toContain(field);
  expect(first.requests.length).toBe(0);
  expect((await ask("open")).status).toBe(200);
});

test("extra_paths serves further paths, with the allowlist and the provider's prefix", async () => {
  const provider = upstream();
  const models = { open: { providers: [{ service: "provider", prefix: "/openai" }] } };
  const config = { models, extra_paths: ["/v1/rerank"] };
  const gw = gateway({ plugins: [{ name: "module/models", config }], services: { provider } });
  const status = async (path: string, model: string) => {
    const headers = { "content-type": "application/json" };
    return (await gw.fetch(path, { method: "POST", body: JSON.stringify({ model }), headers })).status;
  };
  expect(await status("/v1/rerank", "open")).toBe(200);
  expect([await status("/v1/rerank", "other"), await status("/v1/files", "open")]).toEqual([404, 404]);
  expect(new URL(provider.requests[0].url).pathname).toBe("/openai/rerank");
});

test("a number keeps its digits, wherever the previous request had one", async () => {
  const first = upstream();
  const { post } = setUp(first);
  await post('{"model":"open","top_p":0.5,"temperature":1.0}');
  await post('{"temperature":1.0,"model":"open"}');
  expect(await first.requests[0].text()).toBe('{"model":"one","top_p":0.5,"temperature":1.0}');
  expect(await first.requests[1].text()).toBe('{"temperature":1.0,"model":"one"}');
});
