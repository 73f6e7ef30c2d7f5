// Manages a namespace with the types that openapi-typescript generates. clients.test.js runs it.

import assert from "node:assert/strict";
import createClient from "openapi-fetch";
import type { components, paths } from "./api.js";

type Schemas = components["schemas"];

const clientOf = (key = "") =>
  createClient<paths>({ baseUrl: process.env.DGATE_ADMIN, headers: { authorization: `Bearer ${key}` } });
const client = clientOf(process.env.EDITOR_KEY);
const viewer = clientOf(process.env.VIEWER_KEY);

const SERVICE = "/api/v1/service/{namespace}/{name}";
const ROUTE = "/api/v1/route/{namespace}/{name}";
const path = { namespace: "shop", name: "cart" };

// Fields with a default are optional, and the fields of plugins have types.
const cors: Schemas["CorsPluginConfig"] = { allow_origins: ["*"] };
const body: Schemas["Service"] = {
  urls: ["http://127.0.0.1:9", { url: "http://127.0.0.1:10", weight: 3 }],
  protocol: "h2c",
  retry: { attempts: 1 },
  plugins: [{ name: "cors", config: cors }, { name: "request-id" }],
};
// @ts-expect-error: a misspelt field of a plugin
({ alow_origins: ["*"] }) satisfies Schemas["CorsPluginConfig"];
// @ts-expect-error: an unknown choice
({ urls: [], protocol: "h3" }) satisfies Schemas["Service"];
({ name: "own", config: { any: 1 } }) satisfies Schemas["PluginUse"];

const tried = await viewer.PUT(SERVICE, { params: { path, query: { dry_run: true } }, body });
assert(tried.data && "changes" in tried.data);
assert.equal(tried.data.changes[0].after?.protocol, "h2c");
assert.equal((await viewer.PUT(SERVICE, { params: { path }, body })).error?.code, "forbidden");
const stored = await client.PUT(SERVICE, { params: { path }, body });
assert(stored.data && !("changes" in stored.data));
assert.equal(stored.data.updated_by, "shop");
assert.deepEqual(stored.data.plugins?.[0].config, cors);

// What was read can be sent back, and is not sent again while it is unchanged.
const read = await client.GET(SERVICE, { params: { path } });
assert(read.data);
assert.equal((await client.PUT(SERVICE, { params: { path }, body: read.data })).response.status, 200);
const header = { "If-None-Match": read.response.headers.get("etag") ?? "" };
assert.equal((await client.GET(SERVICE, { params: { path, header } })).response.status, 304);

// A bundle with an owner, a patch, and its undo.
const routes = [{ ...path, paths: ["/cart"], service: "cart" }];
const applied = await client.POST("/api/v1/apply", { params: { query: { owner: "shop-cart" } }, body: { routes } });
assert.equal(applied.data?.changes[0].key, "shop/cart");
await client.PATCH(ROUTE, { params: { path, query: { message: "a tag" } }, body: { tags: ["new"] } });
const revision = (await client.GET("/api/v1/revision")).data?.items[0];
assert.equal(revision?.message, "a tag");
assert((await client.POST("/api/v1/rollback", { body: { undo: revision?.id } })).data);
const list = await client.GET("/api/v1/route", { params: { query: { namespace: "shop" } } });
assert.deepEqual(
  list.data?.items.map(({ name, owner, tags }) => [name, owner, tags]),
  [["cart", "shop-cart", undefined]],
);
assert.equal((await client.DELETE(SERVICE, { params: { path } })).error?.referrers?.[0].kind, "route");
