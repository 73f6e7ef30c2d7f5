// The debugger of `dgate dev --inspect` and `dgate module test --inspect`, over its protocol and in Chromium's DevTools.

import assert from "node:assert/strict";
import { once } from "node:events";
import { request } from "node:http";
import { join } from "node:path";
import { test } from "node:test";
import { WebSocket } from "ws";
import { inspected, inspectedDev } from "./inspector.js";
import { pack, project } from "./project.js";
import * as world from "./world.js";

const PRICE = `export interface Line {
  quantity: number;
  cents: number;
}

export function taxed(rate: number) {
  return (cents: number): number => {
    const tax = Math.round(cents * rate); // tax
    return cents + tax; // sum
  };
}
`;

const APP = `import { type Line, taxed as withRate } from "./lib/price";

const withTax = withRate(0.25); // top

async function load(id: string): Promise<Line> {
  const quantity = id.length; // load
  await new Promise((done) => setTimeout(done, 20)); // wait
  if (id === "bad") throw new RangeError("no such order"); // throw
  return { quantity, cents: 100 }; // loaded
}

export async function requestHandler({ request }) {
  const id = request.url.split("/").pop()!;
  const line = await load(id); // call
  let net = line.quantity * line.cents; // net
  const total = withTax(net); // total
  console.log("total", total); // log
  return String(total); // answer
}
`;

const SHOP = { "app.ts": APP, "lib/price.ts": PRICE };

async function debug(t, files, linked) {
  const folder = project(t, files, linked);
  const dev = await inspectedDev(t, folder);
  return { folder, dev, client: await dev.connect() };
}

test("a pause shows scopes and callers, and the client can change variables", async (t) => {
  const { dev, client } = await debug(t, SHOP);
  const id = await client.breakAt("lib/price.ts", "tax");
  const body = dev.get("/app/ab");
  await client.paused();
  assert.deepEqual(client.pause.hitBreakpoints, [id]);
  assert.deepEqual(client.stack(), ["tax", "total"]);
  assert.equal(client.pause.callFrames[1].functionName, "requestHandler");
  assert.deepEqual(await client.variables("local"), { cents: 200, tax: undefined });
  assert.deepEqual(await client.variables("closure"), { rate: 0.25 });
  assert.deepEqual(await client.variables("module"), { taxed: "Function" });

  const { callFrameId, scopeChain } = client.pause.callFrames[0];
  const change = { callFrameId, scopeNumber: 0, variableName: "cents", newValue: { value: 400 } };
  await client.call("Debugger.setVariableValue", change);
  assert.equal(await client.evaluate("rate = 0.5"), 0.5);
  assert.match(await client.evaluate("missing"), /^ReferenceError/);
  assert.equal(await client.evaluate("cents", { throwOnSideEffect: true }), 400);
  assert.match(await client.evaluate("cents++", { throwOnSideEffect: true }), /^EvalError/);

  assert.deepEqual(await client.steps("Out"), ["log"]);
  assert.deepEqual(Object.keys(await client.variables("module")).sort(), [
    "load",
    "requestHandler",
    "withRate",
    "withTax",
  ]);
  await assert.rejects(client.call("Runtime.getProperties", scopeChain[0].object), /does not belong to this pause/);
  await client.resume();
  assert.equal(await body, "600");
  assert.equal((await client.event("Runtime.consoleAPICalled")).args[0].value, "total 600");
  await assert.rejects(client.resume(), /no module is paused/);
});

test("requests wait for a paused module, and cannot take over a step", async (t) => {
  const { dev, client } = await debug(t, { ...SHOP, "other.ts": 'export const requestHandler = () => "other";' });
  await client.breakAt("app.ts", "call", { condition: 'id === "a"' });
  const first = dev.get("/app/a");
  await client.paused();
  const others = ["bb", "ccc", "dddd"].map((id) => dev.get(`/app/${id}`));
  assert.equal(await dev.get("/other/"), "other");
  assert.equal((await fetch(`${dev.admin}/healthz`)).status, 200);
  for (const [kind, marker] of [
    ["Into", "load"],
    ["Over", "wait"],
    ["Over", "throw"],
    ["Out", "net"],
  ]) {
    assert.deepEqual(await client.steps(kind), [marker]);
    assert.equal(await client.evaluate("id"), "a");
  }
  client.socket.close();
  assert.deepEqual(await Promise.all([first, ...others]), ["125", "250", "375", "500"]);
});

test("an exception pauses once, where it is thrown", async (t) => {
  const app = `async function fail(id: string) {
  try {
    await null;
    throw new Error(id); // throw
  } finally {
    id = "cleaned up";
  }
}
export async function requestHandler({ request }) {
  if (request.url.endsWith("uncaught")) await fail("uncaught");
  try {
    await fail("caught");
  } catch {
    return "recovered";
  }
}
`;
  const { dev, client } = await debug(t, { "app.ts": app });
  for (const [state, path] of [
    ["uncaught", "uncaught"],
    ["all", "caught"],
  ]) {
    await client.call("Debugger.setPauseOnExceptions", { state });
    if (state === "uncaught") assert.equal(await dev.get("/app/caught"), "recovered");
    const body = dev.get(`/app/${path}`);
    assert.equal(await client.paused(), "throw");
    assert.equal(client.pause.data.uncaught, path === "uncaught");
    assert.equal(await client.evaluate("id"), path);
    await client.resume();
    await body;
  }
});

test("a value that is thrown again pauses again", async (t) => {
  const app = `const error = new Error("shared");
export function requestHandler() {
  for (const round of [1, 2]) {
    try {
      throw error; // throw
    } catch {}
  }
  return "done";
}
`;
  const { dev, client } = await debug(t, { "app.ts": app });
  await client.call("Debugger.setPauseOnExceptions", { state: "caught" });
  const body = dev.get("/app/");
  for (const round of [1, 2]) {
    assert.equal(await client.paused(), "throw");
    assert.equal(await client.evaluate("round"), round);
    await client.resume();
  }
  assert.equal(await body, "done");
});

test("a pause at a stack overflow keeps the module's exception", async (t) => {
  const app = `function recurse() {
  recurse(); // recurse
}
export function requestHandler() {
  try {
    recurse();
  } catch (error) {
    return error.stack;
  }
}
`;
  const { dev, client } = await debug(t, { "app.ts": app });
  await client.call("Debugger.setPauseOnExceptions", { state: "all" });
  const body = dev.get("/app/");
  assert.equal(await client.paused(), "recurse");
  await client.resume();
  assert.match(await body, /^RangeError.*\n {4}at recurse \(app\.ts:2:/);
});

test("a reload resumes the engine, and breakpoints apply to the new code, including its top level", async (t) => {
  const { folder, dev, client } = await debug(t, SHOP);
  await client.breakAt("app.ts", "top");
  await client.breakAt("app.ts", "answer");
  const before = dev.get("/app/ab");
  assert.equal(await client.paused(), "answer");
  folder.write({ "app.ts": APP.replace("0.25", "0.5") });
  assert.equal(await before, "250");
  await dev.printed(/revision \d+: .*revision \d+: /s);
  const after = dev.get("/app/ab");
  assert.equal(await client.paused(), "top");
  await client.resume();
  assert.equal(await client.paused(), "answer");
  assert.equal(await client.evaluate("total"), 300);
  dev.child.kill("SIGINT");
  assert.equal(await after, "300");
  assert.equal(await dev.exited, 0);
});

test("steps pass through packages", async (t) => {
  const app = `import { Hono } from "hono";
import { later } from "later";
const app = new Hono();
app.use(async (c, next) => {
  debugger; // start
  await later(next); // next
  c.header("x-done", "yes"); // after
});
app.get("*", (c) => {
  return c.text("hello"); // handler
});
export default app;
`;
  const later = pack("later", { "index.js": "exports.later = async (next) => { await null; await next(); };" });
  const { dev, client } = await debug(t, { "app.ts": app, ...later }, [".bin", "hono"]);
  const body = dev.get("/app/");
  assert.equal(await client.paused(), "start");
  assert.equal(await client.evaluate("typeof later"), "function");
  assert.deepEqual(await client.steps("Over", "Into", "Out"), ["next", "handler", "after"]);
  await client.resume();
  assert.equal(await body, "hello");
});

test("breakpoints work in a configured project, for each isolation and in scheduled jobs", async (t) => {
  const source = (name) => `export function requestHandler() {\n  return "${name}"; // ${name}\n}\n`;
  const isolations = ["request", "thread"];
  const config = {
    version: 1,
    resources: {
      modules: [
        ...isolations.map((name) => ({
          name,
          source_file: `src/${name}.ts`,
          isolation: name,
          limits: { wall: "1ms" },
        })),
        { name: "job", source_file: "src/job.ts", schedule: ["* * * * * *"] },
      ],
      routes: isolations.map((name) => ({ name, paths: [`/${name}`], modules: [name] })),
    },
  };
  const { dev, client } = await debug(t, {
    "dgate.yaml": JSON.stringify(config),
    "src/job.ts": "export function scheduled() {\n  return; // job\n}\n",
    ...Object.fromEntries(isolations.map((name) => [`src/${name}.ts`, source(name)])),
  });
  for (const name of isolations) {
    await client.breakAt(`src/${name}.ts`, name);
    const body = dev.get(`/${name}`);
    assert.equal(await client.paused(), name);
    assert.equal((await fetch(`${dev.admin}/healthz`)).status, 200);
    await client.resume();
    assert.equal(await body, name);
  }
  await client.breakAt("src/job.ts", "job");
  assert.equal(await client.paused(), "job");
  assert.equal((await fetch(`${dev.admin}/healthz`)).status, 200);
});

test("a Cloudflare Worker shows its classes, blocks and imports under their own names", async (t) => {
  const worker = `import * as prices from "./lib/price";
import label, { config as theirs } from "./lib/other";
enum Size { Small = 1 }
const config = "mine";
class Cart {
  constructor(private items: Map<string, number>) {}
  total(): number {
    for (const [config, count] of this.items) {
      switch (count) {
        case Size.Small:
          const emoji = "🙂", note = config + emoji;
          return prices.taxed(0)(note.length); // inner
      }
    }
    return 0;
  }
}
export default {
  fetch: () => new Response([new Cart(new Map([["tea", 1]])).total(), config, theirs, label].join()), // fetch
};
`;
  const { dev, client } = await debug(t, {
    "wrangler.json": '{"name": "shop", "main": "src/index.ts", "compatibility_date": "2025-01-01"}',
    "src/index.ts": worker,
    "src/lib/price.ts": PRICE,
    "src/lib/other.ts": 'export const config = "theirs";\nexport default "label";',
  });
  await client.breakAt("src/index.ts", "inner");
  const body = dev.get("/");
  await client.paused();
  assert.deepEqual(client.stack(), ["inner", "fetch"]);
  assert.deepEqual(
    client.pause.callFrames.map((frame) => frame.functionName),
    ["total", "fetch"],
  );
  assert.deepEqual(await client.variables("block"), { emoji: "🙂", note: "tea🙂", config: "tea", count: 1 });
  assert.deepEqual(await client.variables("module"), {
    config: "mine",
    theirs: "theirs",
    label: "label",
    Cart: "Function",
  });
  assert.equal(await client.evaluate("this.items.get(config)"), 1);
  await client.resume();
  assert.equal(await body, "5,mine,theirs,label");
});

test("the client can pause an endless loop", async (t) => {
  const app = `export function requestHandler() {
  let isDone = false;
  console.log("started");
  while (!isDone) {} // loop
  return "done";
}
`;
  const { dev, client } = await debug(t, { "app.ts": app });
  const body = dev.get("/app/");
  await client.event("Runtime.consoleAPICalled");
  await client.call("Debugger.pause");
  assert.equal(await client.paused(), "loop");
  await client.evaluate("isDone = true");
  await client.resume();
  assert.equal(await body, "done");
});

test("probes change neither results nor stack traces", async (t) => {
  const app = `function twice() { var f = 1; function f() {} function g() {} function g() { return f } return g() }
function strict() { "use strict"
  return this }
function* numbers() { const sent = yield
  yield* [sent, 2] }
function* unterminated() { yield
  (log) }
async function* slow() { try { yield 1; yield 2 } finally { log.push("closed") } return 3 }
class Base { static #count = 0; static { Base.#count++ } get count() { return Base.#count } }
class Child extends Base { constructor(a = () => 1) { super(); this.a = a() } }
const log = []
export async function requestHandler() {
  outer: for (let i = 0; i < 3; i++) for (const j in [0, 1]) if (j > 0) continue outer; else if (i) log.push(() => i); else ;
  switch (log.length) { case 2: let a = 1; log.push(a); default: log.push(a) }
  let n = 0; do n++; while (n < 3) log.push(n)
  for await (const x of slow()) { log.push(x); break }
  { await using held = { async [Symbol.asyncDispose]() { log.push("disposed") } } }
  const generator = numbers(); generator.next()
  log.push([...unterminated()], generator.next(7).value, twice(), strict(), new Child(), new Child().count, ((a)=>(b)=>({a,b}))(1)(2))
  try { (()=>{ null.x })() } catch ({ stack }) { log.push(stack) }
  log.push(String(twice), String(Child), String([()=>1,()=>2][1]), Object.getOwnPropertyNames(globalThis).length)
  return JSON.stringify(log.map((entry) => typeof entry === "function" ? entry() : entry))
}`;
  const { folder, dev } = await debug(t, { "plain.js": app, "typed.ts": app });
  assert.equal(await dev.get("/plain/"), folder.run("plain.js").trimEnd());
  assert.equal(await dev.get("/typed/"), folder.run("typed.ts").trimEnd());
});

test("probes keep the hoisting of functions outside strict mode", async (t) => {
  const app = `function parameter(a) { function a() {} return typeof arguments[0] }
function nested() { function f() { return 1 } { function f() { return 2 } } return f() }
addEventListener("fetch", (event) => event.respondWith(new Response([parameter(1), nested()].join())))`;
  const { dev } = await debug(t, { "app.js": app });
  assert.equal(await dev.get("/app/"), "function,2");
});

test("only one local client can connect", async (t) => {
  const { folder, dev } = await debug(t, { "app.ts": 'export const requestHandler = () => "";' });
  const status = async (url, options) => (await once(new WebSocket(url, options), "unexpected-response"))[1].statusCode;
  const { host } = new URL(dev.socketUrl);
  assert.equal(await status(dev.socketUrl), 409);
  assert.equal(await status(dev.socketUrl, { origin: `http://${host}` }), 403);
  assert.equal(await status(`ws://${host}/other`), 404);
  const [target] = await (await fetch(`http://${host}/json/list`)).json();
  assert.equal(target.webSocketDebuggerUrl, dev.socketUrl);
  const [rebound] = await once(
    request(`http://${host}/json/list`, { headers: { host: "site.test" } }).end(),
    "response",
  );
  assert.equal(rebound.statusCode, 403);

  assert.match(folder.dgate("module", "test", "--inspect=0.0.0.0:0").text, /use a loopback address/);
  assert.match(folder.dgate("module", "test", `--inspect=${host}`).text, /the debugger cannot listen/);
  assert.match(folder.dgate("serve", "--inspect").text, /unexpected argument/);
});

test("`module test` waits for a client, and stops in tests and in their modules", async (t) => {
  const spec = `import { expect, gateway, test } from "dgate/test";
test("total", async () => {
  const expected = "250";
  const response = await gateway({ modules: ["./app.ts"] }).fetch("/ab"); // fetch
  await new Promise((done) => setTimeout(done, 50));
  expect(await response.text()).toBe(expected);
}, { timeout: "1ms" });
`;
  const command = await inspected(t, project(t, { ...SHOP, "app.test.ts": spec }), "module", "test");
  const client = await command.connect();
  await client.breakAt("app.test.ts", "fetch");
  await client.breakAt("lib/price.ts", "sum");
  await client.call("Runtime.runIfWaitingForDebugger");
  assert.equal(await client.paused(), "fetch");
  assert.equal(await client.evaluate("expected"), "250");
  await client.resume();
  assert.equal(await client.paused(), "sum");
  await client.resume();
  assert.equal(await command.exited, 0, command.output());
});

test("the tests in tests/modules pass with probes", async (t) => {
  const { env } = project(t, {});
  const command = await inspected(t, { root: join(import.meta.dirname, "../modules"), env }, "module", "test");
  const client = await command.connect();
  await client.call("Runtime.runIfWaitingForDebugger");
  client.socket.close();
  assert.equal(await command.exited, 0, command.output().replace(/^ {2}ok .*\n/gm, ""));
});

test("Chromium's DevTools stops at a breakpoint", async (t) => {
  const folder = project(t, { "app.ts": APP.replace(/ \/\/ \w+$/gm, ""), "lib/price.ts": PRICE });
  const dev = await inspectedDev(t, folder);
  const browser = await world.browser();
  t.after(() => browser.close());
  const page = await browser.newPage({ viewport: { width: 1280, height: 640 } });
  const [target] = await (await fetch(`http://${new URL(dev.socketUrl).host}/json/list`)).json();
  await page.goto(`${target.devtoolsFrontendUrl}&panel=sources`);

  await page.getByText("Open file", { exact: true }).click();
  await page.getByRole("option", { name: /app\.ts/ }).click();
  await page.locator(".cm-lineNumbers .cm-gutterElement").getByText("17", { exact: true }).click();
  await page.locator(".cm-breakpoint").waitFor();

  const body = dev.get("/app/ab");
  await page.getByText("Paused on breakpoint").waitFor();
  await page.getByRole("treeitem", { name: /total.*250/ }).waitFor();
  if (process.env.SCREENSHOTS) await page.screenshot({ path: join(process.env.SCREENSHOTS, "debugger.png") });
  await page.getByRole("button", { name: /Resume script execution/ }).click();
  assert.equal(await body, "250");
});
