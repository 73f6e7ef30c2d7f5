// A Fastify application with @fastify/swagger. Each operation validates its input and returns it.

import swagger from "@fastify/swagger";
import Fastify from "fastify";

const app = Fastify({ routerOptions: { ignoreTrailingSlash: true } });
await app.register(swagger, { openapi: { openapi: "3.0.3", info: { title: "Shop", version: "1" } } });

const text = (format: string) => ({ type: "string", format });
const object = (properties: object, required: string[] = []) => ({ type: "object", properties, required });
const anything = { type: "object", additionalProperties: true };
const error = object({ statusCode: { type: "integer" }, message: { type: "string" } }, ["statusCode", "message"]);

const order = object(
  {
    name: { type: "string", minLength: 1 },
    id: text("uuid"),
    email: text("email"),
    homepage: text("uri"),
    address: text("ipv4"),
    day: { ...text("date"), nullable: true },
    placed: text("date-time"),
    opens: text("time"),
    steep: text("duration"),
    price: { type: "number", minimum: 0 },
    lines: { type: "array", items: object({ tea: { type: "string" }, grams: { type: "integer", minimum: 1 } }) },
    labels: { type: "object", additionalProperties: { type: "integer" } },
  },
  ["name"],
);
app.post(
  "/orders",
  { schema: { operationId: "create_order", body: order, response: { 200: order, "4xx": error } } },
  async (request) => request.body,
);

const filters = object({
  limit: { type: "integer", minimum: 1, maximum: 100 },
  search: { type: "string" },
  color: { type: "string", enum: ["green", "black"] },
  ids: { type: "array", items: { type: "integer" } },
  organic: { type: "boolean" },
  since: text("date-time"),
});
const headers = object({ tenant: { type: "string", pattern: "^\\d+$" } });
app.get(
  "/teas",
  { schema: { operationId: "list_teas", querystring: filters, headers, response: { 200: anything, 400: error } } },
  async (request) => request.query,
);

const post = object({ id: { type: "integer" }, slug: { type: "string" } }, ["id", "slug"]);
app.get(
  "/posts/:id(^\\d+)-:slug",
  { schema: { operationId: "show_post", params: post, response: { 200: anything } } },
  async (request) => request.params,
);

app.get(
  "/files/*",
  { schema: { operationId: "read_file", params: object({ "*": { type: "string" } }), response: { 200: anything } } },
  async (request) => request.params,
);

app.get("/openapi.json", { schema: { hide: true } }, async () => app.swagger());
await app.listen({ host: "127.0.0.1", port: Number(process.argv[2]) });
