// A test runs the scheduled jobs of its gateway with `runJob`, and the consumers of its queues with `settled`.

import type { ConsumedQueue, Gateway, GatewayOptions } from "dgate/test";
import { afterEach, describe, expect, gateway, mockFetch, test, upstream, vi } from "dgate/test";

const START = Date.UTC(2030, 0, 1);
const IMPORTS = `import { sleep } from "dgate"; import { collection } from "dgate/state";`;

afterEach(() => void vi.useRealTimers());

const printed = (gw: Gateway) => gw.logs.filter(({ level }) => level === "info").map(({ message }) => message);
const stored = async (gw: Gateway, name: string) => (await gw.collection(name).list()).items.map(({ data }) => data);

describe("runJob", () => {
  /** A gateway whose module `job` has a `scheduled` handler with this body. */
  function scheduled(body: string, fields: object = {}, options: GatewayOptions = {}) {
    const source = `${IMPORTS} export default { async scheduled(event, env, ctx) { ${body} } };`;
    return gateway({ modules: [{ name: "job", source, ...fields }], ...options });
  }

  test("passes the cron expression and the fake time", async () => {
    vi.useFakeTimers({ now: START });
    const gw = scheduled("console.log(event.cron + ' ' + event.scheduledTime);", { schedule: ["0 6 * * *"] });
    await gw.runJob("job");
    await gw.runJob("job", { cron: "0 7 * * *" });
    expect(printed(gw)).toEqual([`0 6 * * * ${START}`, `0 7 * * * ${START}`]);
  });

  test("calls services, and waits for waitUntil", async () => {
    const mail = upstream();
    const body = `ctx.waitUntil(sleep(5).then(() => ctx.next("http://mail/", { service: "mail" })));`;
    await scheduled(body, {}, { services: { mail }, namespace: "shop" }).runJob("job");
    expect(mail.requests).toHaveLength(1);
  });

  test("rejects with the exception or the exceeded limit", async () => {
    const error = await scheduled("throw new RangeError('too far');")
      .runJob("job")
      .catch((error) => error);
    expect(error).toBeInstanceOf(RangeError);
    expect(error.message).toBe("too far");
    await expect(scheduled("throw 'plain';").runJob("job")).rejects.toThrow("plain");
    await expect(scheduled("for (;;);", { limits: { cpu: "20ms" } }).runJob("job")).rejects.toThrow("cpu");
  });

  test("follows fake timers, and respects `overlap: skip`", async () => {
    vi.useFakeTimers();
    const gw = scheduled("await sleep(10_000); console.log('done');", { schedule: ["0 6 * * *"], overlap: "skip" });
    const run = gw.runJob("job");
    await vi.advanceTimersByTimeAsync(9_999);
    await expect(gw.runJob("job")).rejects.toThrow("already running");
    await vi.advanceTimersByTimeAsync(1);
    await run;
    expect(printed(gw)).toEqual(["done"]);
  });

  test("explains bad input", async () => {
    const gw = gateway({ modules: [{ name: "handler", source: "export const requestHandler = () => 'hi';" }] });
    await expect(gw.runJob("handlr")).rejects.toThrow("does not exist: did you mean `handler`?");
    await expect(gw.runJob("handler")).rejects.toThrow("exports no function `scheduled`");
    await expect(gw.runJob("handler", { corn: "" } as object)).rejects.toThrow("unknown option `corn`");
    await expect(gw.runJob("handler", { cron: 6 } as object)).rejects.toThrow("`cron` must be a string");
  });
});

describe("queues", () => {
  const PRINT = `console.log(batch.messages.map((message) => message.body + "#" + message.attempts).join(" "));`;
  const POISON = `${PRINT} if (batch.messages.some(({ body }) => body === "bad")) throw new Error("poison");`;

  /** A gateway with a consumer of `jobs` that has this body, and a handler that sends the request's path. */
  function consuming(body: string, settings: Partial<ConsumedQueue> = {}) {
    const producer = `export const requestHandler = (ctx) => {
      ctx.waitUntil(ctx.env.JOBS.send(ctx.url.pathname.slice(1)));
      return "sent";
    };`;
    const consumer = `${IMPORTS} let batches = 0; export default { async queue(batch, env, ctx) { ${body} } };`;
    return gateway({
      modules: [{ source: producer }, { source: consumer, consumes: [{ queue: "jobs", ...settings }] }],
      collections: [{ name: "jobs", queue: true, max_messages: 5 }, { name: "failed", queue: true }, "orders"],
      env: { JOBS: { queue: "jobs" } },
      secrets: { token: "hunter2" },
    });
  }

  const batchOf = (...bodies: unknown[]) => bodies.map((body) => ({ body }));

  test("a consumer runs only during settled, without waiting for its batch to fill", async () => {
    const gw = consuming(PRINT, { max_batch_size: 2, max_batch_timeout: "60s" });
    await gw.collection("jobs").sendBatch(batchOf("a", "b"));
    expect(await stored(gw, "jobs")).toEqual(["a", "b"]);
    await gw.fetch("/c");
    expect(printed(gw)).toEqual([]);
    await Promise.all([gw.settled(), gw.settled()]);
    expect(printed(gw)).toEqual(["a#1 b#1", "c#1"]);
    expect(await stored(gw, "jobs")).toEqual([]);
  });

  test("settled follows the messages that a consumer sends, and the consumer keeps its globals", async () => {
    const gw = consuming("console.log(String(++batches)); if (batches < 3) await env.JOBS.send('next');");
    await gw.collection("jobs").send("first");
    await gw.settled();
    expect(printed(gw)).toEqual(["1", "2", "3"]);
  });

  test("a consumer has the test's mocks and secrets", async () => {
    const api = mockFetch("https://api.test/*", () => new Response());
    const secret = `await (await import("dgate/secrets")).get("token")`;
    const gw = consuming(`await fetch("https://api.test/" + ${secret});`);
    await gw.collection("jobs").send(1);
    await gw.settled();
    expect(api.requests.map(({ url }) => url)).toEqual(["https://api.test/hunter2"]);
  });

  test("delays and retries follow fake timers", async () => {
    vi.useFakeTimers({ now: START });
    const gw = consuming(POISON, { retry_delay: "1h" });
    await gw.collection("jobs").send("bad", { delaySeconds: 60 });
    const attempts = [];
    for (const time of [59_999, 1, 3_599_999, 1]) {
      vi.advanceTimersByTime(time);
      await gw.settled();
      attempts.push(printed(gw).length);
    }
    expect(attempts).toEqual([0, 1, 1, 2]);
  });

  test("a consumer's timer that follows a write waits for the fake clock", async () => {
    vi.useFakeTimers();
    const gw = consuming("for (const id of 'abc') { await collection('orders').put(id, id); await sleep(1000); }");
    await gw.collection("jobs").send(1);
    const settled = gw.settled();
    await vi.advanceTimersByTimeAsync(1);
    await vi.advanceTimersByTimeAsync(3000);
    await settled;
    expect(await stored(gw, "orders")).toEqual(["a", "b", "c"]);
  });

  test("the last retry is alone, and an exhausted message stays as a dead letter", async () => {
    const gw = consuming(POISON, { max_retries: 1, retry_delay: "0s" });
    await gw.collection("jobs").sendBatch(batchOf("bad", "good"));
    await gw.settled();
    expect(printed(gw)).toEqual(["bad#1 good#1", "bad#2", "good#2"]);
    expect(await stored(gw, "jobs")).toEqual(["bad"]);
    expect((await gw.collection("jobs").metrics()).backlogCount).toBe(0);
  });

  test("an exhausted message moves to the dead-letter queue", async () => {
    const gw = consuming(POISON, { max_retries: 0, dead_letter_queue: "failed" });
    await gw.collection("jobs").send("bad");
    await gw.settled();
    expect([await stored(gw, "jobs"), await stored(gw, "failed")]).toEqual([[], ["bad"]]);
  });

  test("a write and its messages commit together or not at all", async () => {
    const gw = consuming(PRINT);
    const orders = gw.collection("orders");
    const send = [{ queue: "jobs", body: "paid" }];
    await orders.put("1", "first", { send });
    await expect(orders.put("1", "second", { if_version: 0, send })).rejects.toMatchObject({ code: "conflict" });
    expect(await stored(gw, "jobs")).toEqual(["paid"]);

    await gw.collection("jobs").sendBatch(batchOf(2, 3, 4, 5));
    await expect(orders.delete("1", { send })).rejects.toMatchObject({ code: "unavailable", outcome: "not_applied" });
    expect(await stored(gw, "orders")).toEqual(["first"]);
  });

  test.each([false, true])("the other collections and secrets do not depend on a queue (%s)", async (queue) => {
    const source = `${IMPORTS} import { get } from "dgate/secrets";
      export const requestHandler = async () => (await collection("Users").put("a", await get("API_KEY")), "stored");`;
    const collections = ["Users", { name: "jobs", queue }];
    const gw = gateway({ modules: [{ source }], collections, secrets: { API_KEY: "hunter2" } });
    await gw.fetch("/");
    expect(await stored(gw, "Users")).toEqual(["hunter2"]);
  });

  test("gateways share no messages", async () => {
    await consuming(PRINT).collection("jobs").send("a");
    expect(await stored(consuming(PRINT), "jobs")).toEqual([]);
  });

  test("a queue must be declared as one", async () => {
    const modules = [{ source: "export default { queue() {} };", consumes: [{ queue: "jobs" }] }];
    await expect(gateway({ modules }).settled()).rejects.toThrow("does not exist");
    await expect(gateway({ modules, collections: ["jobs"] }).settled()).rejects.toThrow("give it `queue: true`");
    await expect(consuming("").collection("orders").send(1)).rejects.toThrow("give it `queue: true`");
  });
});
