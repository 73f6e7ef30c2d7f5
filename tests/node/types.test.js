// Runs `tsc` on projects with the files of `dgate module types` and `dgate module new`.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { project } from "./project.js";

const HONO = `import { Hono } from "hono";
import { html } from "hono/html";
import type { FC } from "hono/jsx";
import { testClient } from "hono/testing";

const app = new Hono<{ Bindings: { LINKS: KVNamespace } }>()
  .get("/links/:id", async (c) => c.json({ url: await c.env.LINKS.get(c.req.param("id")) }))
  .get("/page", (c) => c.html(html\`<p>\${c.req.raw.cf?.country}</p>\`))
  .get("/text", (c) => c.body(new TextEncoder().encode("a")))
  .post("/echo", async (c) => c.body(await c.req.raw.bytes()));

const response = await testClient(app).links[":id"].$get({ param: { id: "a" } });
export const url: string | null = (await response.json()).url;
export const request = (input: RequestInfo) => app.request(input);
export const Page: FC = () => null;
export default { fetch: (request, env, ctx) => app.fetch(request, env, ctx) } satisfies ExportedHandler;
`;

function assertPasses(root, ...options) {
  const tsc = join(import.meta.dirname, "node_modules/.bin/tsc");
  const { status, stdout } = spawnSync(tsc, ["-p", root, ...options], { encoding: "utf8" });
  assert.equal(status, 0, stdout);
}

test("a Hono application passes tsc", (t) => {
  const { root, dgate } = project(t, { "app.ts": HONO }, ["hono"]);
  assert.equal(dgate("module", "types", "--out", ".").status, 0);
  assertPasses(root);
});

test("a new module, the tests of dgate/test and the declarations themselves pass tsc", (t) => {
  const read = (name) => [name, readFileSync(join(import.meta.dirname, "../modules", name))];
  const { root, dgate } = project(t, Object.fromEntries(["expect.test.ts", "spies.test.ts"].map(read)), []);
  assert.equal(dgate("module", "new", "hello").status, 0);
  assertPasses(root, "--skipLibCheck", "false");
});

const CONTEXTS = `import type { Context, ErrorHandler, Module, RequestModifier } from "dgate";
import type { HandlerContext, RequestContext, ResponseContext, UpstreamContext } from "dgate";

interface WithUser extends Context { user?: string }
const helper = (ctx: WithUser) => ctx.user;
const annotated: RequestModifier = (ctx: Context) => void helper(ctx);
interface WithPlan extends RequestContext { plan: string }
export const inferred: RequestModifier = (ctx) => void (ctx as WithPlan).plan;
// @ts-expect-error
export const tooEarly: RequestModifier = (ctx) => void ctx.response.status;
export const fromAnyHook = (ctx: Context) => annotated(ctx);
export const errorHandler: ErrorHandler = (ctx) => ctx.next("http://pages/error", { service: "pages" });

export function authenticate(ctx: RequestContext<{ service: string }>) {
  // @ts-expect-error
  ctx.response.status;
  return ctx.next(ctx.url, ctx.config);
}

export default {
  requestModifier(ctx: RequestContext) {
    helper(ctx);
    // @ts-expect-error
    ctx.response.headers.set("a", "b");
    // @ts-expect-error
    ctx.response = new Response();
    // @ts-expect-error
    ctx.next();
  },
  fetchUpstream(ctx: UpstreamContext) {
    // @ts-expect-error
    ctx.response.ok;
  },
  async requestHandler(ctx: HandlerContext) {
    await annotated(ctx);
    // @ts-expect-error
    ctx.response.ok;
    return (await ctx.next()).trailers?.get("grpc-status") ?? null;
  },
  responseModifier(ctx: ResponseContext) {
    helper(ctx);
    ctx.response.status = 201;
    // @ts-expect-error
    ctx.next(ctx.request);
  },
} satisfies Module;
`;

test("each hook has its own context, which any helper accepts", (t) => {
  const { root, dgate } = project(t, { "app.ts": CONTEXTS }, []);
  assert.equal(dgate("module", "types", "--out", ".").status, 0);
  assertPasses(root);
});

const QUEUES = `import { WorkerEntrypoint } from "cloudflare:workers";
import { collection } from "dgate/state";

type Job = { order: number };
export default {
  async fetch(_, env) {
    const { metadata } = await env.JOBS.send({ order: 1 }, { contentType: "v8", delaySeconds: 5 });
    // @ts-expect-error
    await env.JOBS.send("text");
    await collection<Job>("jobs").sendBatch(new Set([{ body: { order: 2 } }]));
    await collection("orders").put("1", {}, { if_version: 0, send: [{ queue: "jobs", body: 1 }] });
    // @ts-expect-error
    await collection("orders").delete("1", { send: [{ body: 1 }] });
    return Response.json(metadata.metrics.oldestMessageTimestamp?.getTime());
  },
  queue(batch) {
    for (const message of batch.messages) message.retry({ delaySeconds: message.body.order * message.attempts });
  },
} satisfies ExportedHandler<{ JOBS: Queue<Job> }, Job>;

export class Worker extends WorkerEntrypoint {
  override async queue(batch: MessageBatch<Job>) {
    batch.ackAll();
  }
}
addEventListener("queue", (event) => event.waitUntil(Promise.resolve(event.messages[0].id)));
`;

test("a queue's producer and consumer have the type of its messages", (t) => {
  const tests = readFileSync(join(import.meta.dirname, "../modules/gateway-jobs.test.ts"));
  const { root, dgate } = project(t, { "app.ts": QUEUES, "jobs.test.ts": tests }, []);
  assert.equal(dgate("module", "types", "--out", ".").status, 0);
  assertPasses(root);
});

const WRANGLER = JSON.stringify({
  main: "app.ts",
  vars: { REGION: "eu", SIZE: { max: 3, tags: ["a"] }, "with-dash": true },
  kv_namespaces: [{ binding: "CART" }],
  assets: { directory: "not-built", binding: "ASSETS" },
  d1_databases: [{ binding: "DB" }],
  env: { staging: { services: [{ binding: "PRICES", service: "prices" }] } },
});

test("Env has the types of the wrangler file, and any other name", (t) => {
  const source = `type Same<A, B> = (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false;
    export const same: true = null as unknown as Same<
      Env["REGION" | "KEY" | "with-dash" | "CART" | "ASSETS" | "PRICES"] | Env["SIZE"]["max"] | Env["SIZE"]["tags"],
      string | boolean | KVNamespace | Fetcher | number | string[]
    >;
    export const rest = (env: Env) => [env.DB.prepare(), env.UNKNOWN.anything];`;
  const { root, dgate } = project(t, { "wrangler.json": WRANGLER, ".dev.vars": "KEY=hunter2", "app.ts": source }, []);
  for (const _run of ["first", "again"]) assert.equal(dgate("module", "types", "--out", ".").status, 0);
  assertPasses(root);
  assert.doesNotMatch(readFileSync(join(root, "dgate.d.ts"), "utf8"), /hunter2/);
});

test("a project keeps its own Env, and the `any` of its earlier types", (t) => {
  const files = { "wrangler.json": WRANGLER, "src/env.ts": "declare global { interface Env { REGION?: number } }" };
  const own = project(t, files, []);
  assert.match(own.dgate("module", "types", "--out", ".").text, /kept the `Env` of src\/env\.ts/);
  assertPasses(own.root, "--skipLibCheck", "false");

  const earlier = project(t, { "app.ts": "export const env: Env = { REGION: 1 };" }, []);
  earlier.dgate("module", "types", "--out", ".");
  earlier.write({ "wrangler.json": WRANGLER });
  assert.match(earlier.dgate("module", "types", "--out", ".").text, /kept `any`/);
  assertPasses(earlier.root);
});
