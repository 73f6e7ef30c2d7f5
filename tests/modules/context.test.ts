// A name that a release adds to `ctx` must not break modules that use it for a value of their own.
import { describe, expect, gateway, type ModuleOptions, test, upstream } from "dgate/test";

const limits = { cpu: "20s" } as const;

/** The names of the first release. Never add one here: add it to `NEWER_PROPERTIES` in `compile/custom_properties.rs`. */
const FIRST_NAMES =
  "attempt client consumer id module namespace params query request response route service state url waitUntil";

const handler = (body: string, options: ModuleOptions = {}) =>
  gateway({
    modules: [{ source: `export async function requestHandler(ctx) { ${body} }`, ...options }],
    service: upstream(() => new Response("service")),
    limits,
  });

const answer = async (body: string, options?: ModuleOptions) => await (await handler(body, options).fetch("/")).text();

async function laterNames() {
  const all = await answer(`const names = Object.getOwnPropertyNames(ctx);
    for (let part = Object.getPrototypeOf(ctx); part !== Object.prototype; part = Object.getPrototypeOf(part))
      names.push(...Object.getOwnPropertyNames(part));
    return names.join(" ");`);
  const later = all.split(" ").filter((name) => name !== "constructor" && !FIRST_NAMES.split(" ").includes(name));
  expect(later).toContain("log");
  return later;
}

describe("each later name of ctx", () => {
  test.each([
    "ctx.NAME = [];",
    "Object.assign(ctx, { NAME: [] });",
    "ctx.NAME ??= [];",
    "ctx.NAME = ctx.NAME || [];",
    "if (!ctx.NAME) ctx.NAME = [];",
    "if (typeof ctx['NAME'] === 'undefined') ctx['NAME'] = [];",
    "if (!('NAME' in ctx)) ctx.NAME = [];",
  ])("is the module's own after `%s`", async (start) => {
    const names = await laterNames();
    const steps = names.map((name) => `${start} ctx.NAME.push("NAME"); own.push(ctx.NAME);`.replaceAll("NAME", name));
    expect(await answer(`const own = []; ${steps.join("\n")} return own.join();`)).toBe(names.join());
  });
});

describe("ctx.log of a module for 3.0.0", () => {
  test.each([
    "const note = (c, line) => (c.log ||= []).push(line); note(ctx, 'own'); return ctx.log.join();",
    "ctx.log?.('skipped'); ctx.log?.info('skipped'); return 'own';",
    "(ctx.log ?? console).info('logged'); return 'own';",
    "ctx.log ??= { lines: [] }; ctx.log.lines.push('own'); return ctx.log.lines[0];",
  ])("works in `%s`", async (body) => {
    expect(await answer(body)).toBe("own");
  });

  test("leaves the rest of ctx as it is for console", async () => {
    const gw = handler("ctx.log ??= []; console.log(ctx); return 'ok';");
    await gw.fetch("/shown");
    expect(gw.logs[0].message).toContain("/shown");
  });

  test("works in a module that it imports", async () => {
    const lines = { name: "lines", source: "export const note = (ctx, line) => (ctx.log ??= []).push(line);" };
    const source = "import { note } from './lines'; export const requestHandler = (ctx) => note(ctx, 'a');";
    expect(await (await gateway({ modules: [{ source }, lines], limits }).fetch("/")).json()).toBe(1);
  });

  test("holds any field after a default of {}, and logs the valid ones", async () => {
    const gw = handler(
      "ctx.log ??= {}; ctx.log.status = []; ctx.log.status.push(1); ctx.log.plan = 'free'; return ctx.log;",
    );
    expect(await (await gw.fetch("/")).json()).toEqual({ status: [1], plan: "free" });
    expect(gw.logFields).toEqual({ plan: "free" });
  });
});

describe("a built-in name stays", () => {
  test.each([
    "const options = {}; options.log ??= console; ctx.log.plan = 'free';",
    "const options = {}; options.log ??= console; Object.assign(ctx.log, { plan: 'free' });",
    "if (ctx.log) ctx.log.plan = 'free';",
    "ctx.log.plan = 'free'; ctx.log = console; ctx.log.debug('own');",
  ])("in `%s`", async (body) => {
    const gw = handler(`${body} return 'ok';`);
    expect(await (await gw.fetch("/")).text()).toBe("ok");
    expect(gw.logFields).toEqual({ plan: "free" });
  });

  test("beside other objects with that name", async () => {
    expect(await answer("const node = {}; node.next ??= null; return ctx.next();")).toBe("service");
  });

  test("for a module with an env, and for a stand-in of a method", async () => {
    expect(await answer("ctx.env ??= {}; return ctx.env.A;", { env: { A: "set" } })).toBe("set");
    const body = "const none = () => {}; ctx.setPersonal ??= none; ctx.setPersonal(); return ctx.setPersonal === none;";
    expect(await answer(body)).toBe("false");
  });
});

describe("the wording of a module has no effect:", () => {
  test.each([
    "const pageContext = {}; pageContext.next ??= '/home';",
    "const help = 'write ctx.next ??= 1';",
    "let a; /* ctx.next ??= 1 */",
    "{ const ctx = {}; ctx.next ??= 1; }",
    "const link = (ctx) => (ctx.next ??= null); link({});",
    "[{}].forEach((context) => (context.next ||= 1));",
  ])("ctx.next works after `%s`", async (body) => {
    expect(await answer(`${body} return ctx.next();`)).toBe("service");
  });

  const own = "{ [1].values().next(); return c.next ??= 'own'; }";
  test.each([
    `export function requestHandler(c) ${own}`,
    `export default { requestHandler(c) ${own} }`,
    `const a = (c) => ${own}; export { a as requestHandler };`,
    `const wrap = (hook) => hook; export const requestHandler = wrap((c) => ${own});`,
    `function target(_, c) ${own} export function requestHandler(a) { const b = a; return target(1, b); }`,
    "import { target } from './library'; export const requestHandler = (a) => target(a);",
  ])("ctx.next is the module's own in `%s`", async (source) => {
    const library = { name: "library", source: `export function target(c) ${own}` };
    const modules = source.startsWith("import") ? [{ source }, library] : [{ source }];
    expect(await (await gateway({ modules, limits }).fetch("/")).text()).toBe("own");
  });
});

describe("a destructured method", () => {
  test("works without its object", async () => {
    const body = `const { next, request, waitUntil, setPersonal, passThroughOnException } = ctx;
      waitUntil(Promise.resolve()); setPersonal(); passThroughOnException(); return next(request);`;
    expect(await answer(body)).toBe("service");
  });

  test("belongs to its own request when another request calls it", async () => {
    const source = `const waiting = [];
      export const requestHandler = ({ next }) => new Promise((resolve) => {
        if (waiting.push(() => resolve(next())) === 2) for (const send of waiting) send();
      });`;
    const service = upstream((request) => new Response(new URL(request.url).pathname));
    const gw = gateway({ modules: [{ source }], service, limits });
    const paths = ["/a", "/b"];
    expect(await Promise.all(paths.map(async (path) => (await gw.fetch(path)).text()))).toEqual(paths);
  });
});
