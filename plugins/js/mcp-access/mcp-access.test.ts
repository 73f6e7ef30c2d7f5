import { eventStream, events } from "dgate/events";
import { expect, gateway, test, upstream } from "dgate/test";

const TOOLS = { support: ["search", "get_*"], admins: ["*"], "scope:tickets:write": ["delete"] };
const ORIGIN = "https://app.example.com";
const PAGES = [["search", "delete"], ["drop"], ["get_ticket"]];
const JSON_TYPE = { "content-type": "application/json" };

function page(cursor = 0): string {
  const nextCursor = cursor < 2 ? cursor + 1 : undefined;
  const result = { tools: PAGES[cursor].map((name) => ({ name })), nextCursor, cacheScope: "public" };
  return JSON.stringify({ jsonrpc: "2.0", id: 1, result });
}

const FORMATS: Record<string, (text: string) => Response> = {
  json: (text) => new Response(text, { headers: JSON_TYPE }),
  events: (data) =>
    eventStream([
      { id: "0", data: "" },
      { event: "message", data },
    ]),
  gzip: (text) => {
    const body = new Response(`data: ${text}\n\n`).body!.pipeThrough(new CompressionStream("gzip"));
    return new Response(body, { headers: { "content-type": "text/event-stream", "content-encoding": "gzip" } });
  },
};

function setUp(groups: string[], format = FORMATS.json, metadata = {}, settings = {}) {
  const server = upstream(async (request) => format(page(JSON.parse((await request.text()) || "{}").params?.cursor)));
  const gw = gateway({
    plugins: [{ name: "module/mcp-access", config: { tools: TOOLS, origins: [ORIGIN], ...settings } }],
    service: server,
    consumer: { name: "ann", groups, metadata },
  });
  const post = (message: object | string, headers = {}) => {
    const body = typeof message === "string" ? message : JSON.stringify(message);
    return gw.fetch("/mcp", { method: "POST", body, headers: { ...JSON_TYPE, ...headers } });
  };
  return { gw, post, server };
}

async function readResult(response: Response): Promise<any> {
  if (response.headers.get("content-type") === "application/json") return ((await response.json()) as any).result;
  for await (const { data } of events(response)) if (data) return JSON.parse(data).result;
}

const call = (name: unknown, id: unknown = 1) => ({ jsonrpc: "2.0", id, method: "tools/call", params: { name } });

test.each(Object.keys(FORMATS))("each group sees its tools on all pages, as %s", async (format) => {
  const visible = { support: [["search"], [], ["get_ticket"]], admins: PAGES, others: [[], [], []] };
  for (const [group, pages] of Object.entries(visible)) {
    const { post } = setUp([group], FORMATS[format]);
    const seen = [];
    for (let cursor = 0; cursor !== undefined;) {
      const result = await readResult(await post({ id: 1, method: "tools/list", params: { cursor } }));
      expect(result.cacheScope).toBe("private");
      seen.push(result.tools.map((tool: { name: string }) => tool.name));
      cursor = result.nextCursor;
    }
    expect(seen).toEqual(pages);
  }
});

test("a resumed stream is filtered too", async () => {
  const response = await setUp(["support"], FORMATS.events).gw.fetch("/mcp", { headers: { "last-event-id": "0" } });
  expect((await readResult(response)).tools).toEqual([{ name: "search" }]);
});

test("an unparsable tool list is not forwarded", async () => {
  const { post } = setUp(["support"], (text) => new Response(`${text}${text}`));
  const response = await post({ id: 1, method: "tools/list" });
  expect(response.status).toBe(502);
  expect(await response.json()).toMatchObject({ id: 1, error: { code: -32603 } });
});

test.each([0, "a"])("a rejected call gets an error with its id %j, and the next call works", async (id) => {
  const { gw, post, server } = setUp(["support"]);
  for (const headers of [{}, { "mcp-method": "tools/call", "mcp-name": "delete" }]) {
    const response = await post(call("delete", id), headers);
    expect(response.status).toBe(200);
    expect(await response.json()).toEqual({
      jsonrpc: "2.0",
      id,
      error: { code: -32602, message: 'Unknown tool: "delete"' },
    });
  }
  expect([server.requests.length, gw.counted("tool_calls_refused"), gw.logFields.tool]).toEqual([0, 2, "delete"]);
  await post(call("get_ticket"));
  await post(call("get_é"), { "mcp-name": "=?base64?Z2V0X8Op?=" });
  expect(server.requests).toHaveLength(2);
});

test("a disguised tool call never reaches the server", async () => {
  const { gw, post, server } = setUp(["support"]);
  const hidden = call("delete");
  for (const message of [
    [hidden],
    call(["search"]),
    { ...hidden, params: ["delete"] },
    { ...hidden, method: "Tools/Call" },
    { ...hidden, method: "tools/call " },
    { ...hidden, method: ["tools/call"] },
    { ...hidden, method: "ping", Method: "tools/call" },
    { ...hidden, params: { name: "search", NAME: "delete" } },
    `${JSON.stringify(call("search"))}\n${JSON.stringify(hidden)}`,
  ]) {
    expect(await (await post(message)).json()).toHaveProperty("error");
  }
  expect((await post(call("search"), { "mcp-name": "delete" })).status).toBe(400);
  expect((await post({ method: "ping" }, { "mcp-method": "tools/call" })).status).toBe(400);
  expect((await gw.fetch("/mcp", { method: "PUT", body: JSON.stringify(hidden) })).status).toBe(400);
  await post('{"id":12345678901234567890,"method":"tools/call","params":{"name":"delete","name":"search"}}');
  const bodies = await Promise.all(server.requests.map((request) => request.text()));
  expect(bodies).toEqual(['{"id":12345678901234567890,"method":"tools/call","params":{"name":"search"}}']);
});

const VERSIONED = { _meta: { "io.modelcontextprotocol/protocolVersion": "2026-07-28" } };

test.each([
  [call("search", 7), { "mcp-name": "other" }, -32020],
  [call("search", 7), { "mcp-name": "=?base64?b3RoZXI=?=" }, -32020],
  [call("search", 7), { "mcp-method": "ping" }, -32020],
  [{ id: 7, method: "prompts/get", params: { name: "a" } }, { "mcp-name": "b" }, -32020],
  [{ id: 7, method: "resources/read", params: { uri: "file:///a" } }, { "mcp-name": "file:///b" }, -32020],
  [{ id: 7, method: "ping", params: VERSIONED }, { "mcp-protocol-version": "2025-11-25" }, -32020],
  [{ id: 7, method: "Tools/Call" }, {}, -32600],
])("%j with the headers %j gets its ID and the code %d", async (message, headers, code) => {
  const response = await setUp(["admins"]).post(message, headers);
  expect(response.status).toBe(400);
  expect(await response.json()).toMatchObject({ id: 7, error: { code } });
});

test("an error repeats a 64-bit ID exactly", async () => {
  const response = await setUp([]).post('{"id":12345678901234567890,"method":"ping"}', { "mcp-method": "other" });
  expect(await response.text()).toContain('"id":12345678901234567890,');
});

test.each([
  ["{", -32700],
  ['[{"id":1,"method":"ping"}]', -32600],
  ['{"id":{},"method":1}', -32600],
])("%s has no readable ID, and gets the code %d", async (body, code) => {
  expect(await (await setUp([]).post(body)).json()).toMatchObject({ id: null, error: { code } });
});

test("only the listed origins reach the server, with any method", async () => {
  const { gw, post, server } = setUp(["admins"]);
  for (const origin of ["https://other.example.com", `${ORIGIN}.example.net`, `${ORIGIN}, ${ORIGIN}`, "null", ""]) {
    expect((await post(call("search"), { origin })).status).toBe(403);
    for (const method of ["GET", "DELETE"]) {
      expect((await gw.fetch("/mcp", { method, headers: { origin } })).status).toBe(403);
    }
  }
  expect(server.requests).toHaveLength(0);
  expect((await post(call("search"), { origin: ORIGIN })).status).toBe(200);
});

test.each([
  [{ scope: "openid tickets:write" }, ["delete"]],
  [{ scp: ["tickets:write"] }, ["delete"]],
  [{ scope: "tickets:writer admins" }, []],
])("the claims %j grant the tools %j", async (claims, names) => {
  const response = await setUp([], FORMATS.json, claims).post({ id: 1, method: "tools/list" });
  expect((await readResult(response)).tools).toEqual(names.map((name) => ({ name })));
});

test.each([{ tools: { support: ["*_ticket"] } }, { tools: TOOLS, origins: [`${ORIGIN}/`] }, { tool: TOOLS }])(
  "the configuration %j is rejected",
  async (config) => {
    await expect(gateway({ plugins: [{ name: "module/mcp-access", config }] }).fetch("/")).rejects.toThrow("config");
  },
);

test("in a route's `modules`, the tools come from `env`", async () => {
  const gw = gateway({
    modules: ["./mcp-access"],
    env: { TOOLS: { json: TOOLS } },
    service: upstream(() => FORMATS.json(page())),
    consumer: { name: "ann", groups: ["support"] },
  });
  expect((await readResult(await gw.fetch("/mcp"))).tools).toEqual([{ name: "search" }]);
});

const STEP_UP = { step_up: { resource_metadata: "https://mcp.example.com/.well-known/oauth-protected-resource" } };

test("with `step_up`, a tool is listed if a scope would allow it, but not if only a group would", async () => {
  const { post } = setUp([], FORMATS.json, { scope: "openid" }, STEP_UP);
  expect((await readResult(await post({ id: 1, method: "tools/list" }))).tools).toEqual([{ name: "delete" }]);
  expect(await (await post(call("search"))).json()).toMatchObject({ error: { code: -32602 } });
});

test("with `step_up`, a call asks for the token's scopes and the most specific missing one", async () => {
  const tools = { "scope:admin": ["*"], ...TOOLS };
  const { post, server } = setUp([], FORMATS.json, { scope: "openid tickets:read" }, { ...STEP_UP, tools });
  const response = await post(call("delete"));
  expect(response.status).toBe(403);
  expect(response.headers.get("www-authenticate")).toBe(
    `Bearer error="insufficient_scope", scope="openid tickets:read tickets:write", resource_metadata="${STEP_UP.step_up.resource_metadata}"`,
  );
  expect(server.requests.length).toBe(0);
});

test.each(["9007199254740993", "1.0", "-0", "1e3", "1E400", "0.10", "0.0000001", "0.5", "-12"])(
  "the number %s keeps its digits as the only one in a message",
  async (number) => {
    const { post, server } = setUp(["support"]);
    const message = (value: string) => `{"method":"tools/call","params":{"name":"search","arguments":${value}}}`;
    for (const value of [`{"a": ${number}}`, `[\n${number}]`, `["a,",${number}]`]) {
      await post(message(value));
      expect(await server.requests.at(-1)?.text()).toBe(message(value.replace(/\s/, "")));
    }
  },
);
