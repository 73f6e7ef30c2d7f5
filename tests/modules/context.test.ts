// `ctx` has the same properties in every module.
import { describe, expect, gateway, test, upstream } from "dgate/test";

const limits = { cpu: "20s" } as const;

const handler = (body: string) =>
  gateway({
    modules: [{ source: `export async function requestHandler(ctx) { ${body} }` }],
    service: upstream(() => new Response("service")),
    limits,
  });

const answer = async (body: string) => await (await handler(body).fetch("/")).text();

describe.each(["endpoints", "env", "log", "next", "passThroughOnException", "setPersonal"])("ctx.%s", (name) => {
  test.each(["ctx.NAME = own;", "Object.assign(ctx, { NAME: own });"])("is replaced by `%s`", async (statement) => {
    const body = `const own = []; ${statement} return String(ctx.NAME === own);`;
    expect(await answer(body.replaceAll("NAME", name))).toBe("true");
  });

  test.each(["ctx.NAME ??= own;", "if (!('NAME' in ctx)) ctx.NAME = own;"])("stays after `%s`", async (statement) => {
    const body = `const own = []; ${statement} return String(ctx.NAME === own);`;
    expect(await answer(body.replaceAll("NAME", name))).toBe("false");
  });
});

test("fields reach the access log after a default for ctx.log", async () => {
  const gw = handler("ctx.log ??= {}; ctx.log.plan = 'free'; return 'ok';");
  expect(await (await gw.fetch("/")).text()).toBe("ok");
  expect(gw.logFields).toEqual({ plan: "free" });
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
