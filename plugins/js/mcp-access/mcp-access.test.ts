import { eventStream, events } from "dgate/events";
import { expect, gateway, test, upstream } from "dgate/test";

const TOOLS = { support: ["search", "get_*"], admins: ["*"] };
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

function setUp(groups: string[], format = FORMATS.json) {
  const server = upstream(async (request) => format(page(JSON.parse((await request.text()) || "{}").params?.cursor)));
  const gw = gateway({
    modules: ["./mcp-access"],
    env: { TOOLS: { json: TOOLS } },
    service: server,
    consumer: { name: "ann", groups },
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
    for (let cursor = 0; cursor !== undefined; ) {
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
  expect((await post({ id: 1, method: "tools/list" })).status).toBe(502);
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
