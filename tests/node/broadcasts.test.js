// `BroadcastChannel` in one gateway, with real WebSocket clients and event streams.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { until } from "./cluster.js";
import { configured } from "./gateway.js";
import { project } from "./project.js";
import { conditions, dropped, join, publish, ROOMS, serving, subscribe } from "./rooms.js";
import { range } from "./traffic.js";
import { listen } from "./world.js";

async function start(t, resources, config = {}) {
  const gateway = await configured({ proxy: { workers: 3 }, ...config });
  t.after(gateway.close);
  for (const [kinds, items] of Object.entries(resources)) {
    for (const item of items) await put(gateway, kinds.slice(0, -1), item);
  }
  return gateway;
}

function put(gateway, kind, resource) {
  const namespace = kind === "namespace" ? "" : `${resource.namespace ?? "default"}/`;
  return gateway.api("PUT", `${kind}/${namespace}${resource.name}`, resource);
}

const json = async (gateway, path) => (await fetch(gateway.proxy + path)).json();

test("every member of a large room receives each message in order", async (t) => {
  const gateway = await start(t, serving(ROOMS));
  const sockets = await Promise.all(range(110).map(() => join(t, gateway)));
  const streams = await Promise.all(
    ["", "?transform", "?type=text/plain"].map((query) => subscribe(t, gateway, `/room${query}`)),
  );
  const elsewhere = await join(t, gateway, "/hall");
  const lines = range(40).map((n) => `line ${n} \u{1F600}`);
  const [speaker, ...others] = sockets;
  for (const line of lines) speaker.socket.send(line);
  for (const member of [...others, ...streams]) assert.deepEqual(await member.take(lines.length), lines);
  await publish(gateway, ["no echo"]);
  await publish(gateway, ["hall"], "/hall");
  assert.deepEqual([await speaker.take(1), await elsewhere.take(1)], [["no echo"], ["hall"]]);
  assert.equal(await dropped(gateway), 0);
});

test("a channel follows the standard, and has limits", async (t) => {
  const source = `
    const thrown = (action) => { try { action(); } catch (error) { return error.name; } };
    const atTopLevel = thrown(() => new BroadcastChannel("a").postMessage(1));
    export async function requestHandler() {
      const [a, b, c] = ["a", "a", "a"].map((name) => new BroadcastChannel(name));
      const heard = [];
      const { promise, resolve } = Promise.withResolvers();
      a.postMessage(1n);
      const late = new BroadcastChannel("a");
      for (const [name, channel] of Object.entries({ late, c, b, a })) {
        channel.onmessage = ({ data, isTrusted }) => heard.push(name + data + (isTrusted ? "" : "?"));
      }
      b.addEventListener("message", () => { throw new Error("only logged"); }, { once: true });
      b.addEventListener("message", ({ data }) => data === 2 && c.close());
      a.postMessage(2);
      a.postMessage(3);
      late.addEventListener("message", ({ data }) => data === 3 && resolve());
      await promise;
      const errors = [
        atTopLevel,
        thrown(() => a.postMessage("x".repeat(2 ** 20))),
        thrown(() => new BroadcastChannel("x".repeat(1025))),
        thrown(() => a.postMessage()),
      ];
      return Response.json({ heard, errors });
    }`;
  const gateway = await start(t, serving(source));
  assert.deepEqual(await json(gateway, "/"), {
    heard: ["b1", "c1", "b2", "late2", "b3", "late3"],
    errors: ["TypeError", "QuotaExceededError", "RangeError", "TypeError"],
  });
});

test("no message crosses a namespace, or enters a private module", async (t) => {
  const route = (name, more) => ({ name, paths: [`/${name}/**`], plugins: [`module/${name}`], ...more });
  const source = ROOMS.replace("BroadcastChannel(pathname)", 'BroadcastChannel("room")');
  const gateway = await start(t, {
    namespaces: [{ name: "other" }],
    domains: [
      { name: "other", namespace: "other", patterns: ["localhost"] },
      { name: "own", namespace: "default", patterns: ["127.0.0.1"] },
    ],
    modules: [
      { name: "a", source },
      { name: "b", source },
      { name: "secret", source, private: true },
      { name: "a", namespace: "other", source },
    ],
    routes: [route("a"), route("b"), route("secret"), route("a", { namespace: "other" })],
  });
  const other = { proxy: gateway.proxy.replace("127.0.0.1", "localhost") };
  const places = [
    [gateway, "/b/"],
    [gateway, "/secret/"],
    [other, "/a/"],
  ];
  const members = await Promise.all(places.map((place) => subscribe(t, ...place)));
  await publish(gateway, ["shared"], "/a/");
  for (const [index, [site, path]] of places.entries()) await publish(site, [`own ${index}`], path);
  await publish(gateway, ["last"], "/a/");
  assert.deepEqual(await members[0].take(3), ["shared", "own 0", "last"]);
  assert.deepEqual([await members[1].take(1), await members[2].take(1)], [["own 1"], ["own 2"]]);
});

test("a listener runs for its request, and then finishes its work as the module", async (t) => {
  const source = `
    import { AsyncLocalStorage } from "node:async_hooks";
    import { collection } from "dgate/state";
    const user = new AsyncLocalStorage();
    const record = (who) => async ({ data }) => {
      const store = user.getStore() ?? "nobody";
      await scheduler.wait(20);
      await collection("heard").put(who + "-" + data, store);
    };
    new BroadcastChannel("news").onmessage = record("top");
    export async function requestHandler({ url }) {
      if (url.pathname === "/post") return String(new BroadcastChannel("news").postMessage("later"));
      await user.run("ann", async () => {
        const channel = new BroadcastChannel("news");
        await new Promise((resolve) => {
          channel.onmessage = (event) => record("own")(event).then(resolve);
          user.exit(() => new BroadcastChannel("news").postMessage("now"));
        });
      });
      return "done";
    }`;
  const gateway = await start(t, { collections: [{ name: "heard" }], ...serving(source) }, { proxy: { workers: 1 } });
  for (const path of ["/listen", "/post"]) assert.equal((await fetch(gateway.proxy + path)).status, 200);
  const heard = await until("four records", async () => {
    const { items } = await gateway.api("GET", "document?namespace=default&collection=heard");
    return items.length === 4 && Object.fromEntries(items.map(({ id, data }) => [id, data]));
  });
  assert.deepEqual(heard, { "own-now": "ann", "own-later": "nobody", "top-now": "nobody", "top-later": "nobody" });
});

test("each message resets the limits, and an endless listener ends only its own request", async (t) => {
  const service = await listen((_, response) => response.end("fetched"));
  t.after(service.close);
  const source = ROOMS.replace(
    "({ data }) => server.send(data)",
    `async ({ data }) => {
      while (searchParams.has("endless"));
      server.send(await (await fetch("${service.url}")).text());
    }`,
  );
  const module = { limits: { fetches: 1, cpu: "300ms" }, permissions: { net: ["127.0.0.1"] } };
  const gateway = await start(t, serving(source, module), { proxy: { workers: 1 } });
  const endless = await join(t, gateway, "/room?endless");
  const member = await join(t, gateway);
  await publish(gateway, ["a", "b", "c"]);
  assert.equal(await endless.closed, 1011);
  assert.deepEqual(await member.take(3), ["fetched", "fetched", "fetched"]);
});

test("silence ends no socket or stream of a listening module, but a silent service does", async (t) => {
  const service = await listen(() => {});
  t.after(service.close);
  const module = { limits: { wall: "300ms" }, permissions: { net: ["127.0.0.1"] } };
  const gateway = await start(t, serving(ROOMS, module));
  await until("a warm engine", () => publish(gateway, []).then(() => true));
  const members = [await join(t, gateway), await subscribe(t, gateway), await subscribe(t, gateway, "/room?timer")];
  const waiting = await subscribe(t, gateway, `/room?fetch=${service.url}`);
  // A socket's idle timeout is ten times `wall`.
  await sleep(3500);
  assert.deepEqual([await waiting.rest(), await waiting.ended], [[], false]);
  await publish(gateway, ["still here"]);
  for (const member of members) assert.deepEqual(await member.take(1), ["still here"]);
});

test("slow clients are disconnected without a gap, and delay nobody", async (t) => {
  const gateway = await start(t, serving(ROOMS, { limits: { memory: "16MiB" } }), { proxy: { workers: 1 } });
  const sockets = await Promise.all(range(3).map(() => join(t, gateway)));
  for (const { socket } of sockets) socket.pause();
  const queries = ["", "?transform", "?transform&type=text/plain"];
  const streams = await Promise.all(queries.map((query) => subscribe(t, gateway, `/room${query}`)));
  const healthy = [await join(t, gateway), await subscribe(t, gateway)];
  const items = range(100).map((n) => String(n).padStart(4));
  for (const item of items) {
    await publish(gateway, [item], "/room?repeat=50000");
    for (const member of healthy) assert.ok((await member.take(1))[0] === item.repeat(50_000), item);
  }
  for (const { socket } of sockets) socket.resume();
  for (const member of [...sockets, ...streams]) {
    const received = (await member.rest()).map((text) => text.slice(0, 4));
    assert.ok(received.length < items.length);
    assert.deepEqual(received, items.slice(0, received.length));
  }
  assert.deepEqual(await Promise.all(streams.map(({ ended }) => ended)), [false, false, false]);
});

test("an engine that cannot keep up disconnects its clients, and recovers", async (t) => {
  const gateway = await start(t, serving(ROOMS), { proxy: { workers: 1 } });
  const socket = await join(t, gateway);
  const stream = await subscribe(t, gateway);
  await publish(gateway, Array(17).fill("x"), "/room?repeat=1000000");
  assert.deepEqual([await socket.rest(), await socket.closed], [[], 1013]);
  assert.deepEqual([await stream.rest(), await stream.ended], [[], false]);
  assert.equal(await dropped(gateway), 17);
  const next = await join(t, gateway);
  await publish(gateway, ["calm"]);
  assert.deepEqual(await next.take(1), ["calm"]);
});

test("an engine with a thousand forgotten listeners is replaced", async (t) => {
  const source = `
    let requests = 0;
    export function requestHandler() {
      for (let n = 0; n < 400; n++) {
        new BroadcastChannel("forgotten").onmessage = () => {};
        new BroadcastChannel("unused");
      }
      return Response.json(++requests);
    }`;
  const gateway = await start(t, serving(source), { proxy: { workers: 1 } });
  const warned = gateway.logged(/listening broadcast channels whose requests have ended/);
  const counts = [];
  for (const _ of range(5)) counts.push(await json(gateway, "/"));
  assert.deepEqual(counts, [1, 2, 3, 4, 1]);
  await warned;
});

test("a deployment closes sockets and keeps streams, and a deletion ends them", async (t) => {
  const gateway = await start(t, serving(ROOMS));
  const socket = await join(t, gateway);
  const streams = [await subscribe(t, gateway), await subscribe(t, gateway, "/room?type=text/plain")];
  await put(gateway, "module", { name: "app", source: `${ROOMS}// second` });
  assert.equal(await socket.closed, 1012);
  streams.push(await subscribe(t, gateway));
  await publish(gateway, ["from the new version"]);
  for (const stream of streams) assert.deepEqual(await stream.take(1), ["from the new version"]);
  await gateway.api("DELETE", "route/default/app");
  await gateway.api("DELETE", "module/default/app");
  for (const stream of streams) assert.deepEqual(await stream.rest(), []);
  assert.deepEqual(await Promise.all(streams.map(({ ended }) => ended)), [true, false, true]);
});

test("a rollout's versions share channels, and an abort ends the candidate's streams", async (t) => {
  const gateway = await start(t, serving(ROOMS));
  const live = await subscribe(t, gateway);
  const candidate = { name: "app", source: ROOMS.replace('"data: " +', '"data: new " +') };
  const { dgate } = project(t, { "next.yaml": JSON.stringify({ modules: [candidate] }) });
  const run = (...words) => {
    const { status, text } = dgate(...words, "--admin", gateway.admin);
    assert.equal(status, 0, text);
  };
  run("apply", "-f", "next.yaml", "--rollout", "--steps", "100%,hold");
  const next = await subscribe(t, gateway);
  await publish(gateway, ["both"]);
  assert.deepEqual([await live.take(1), await next.take(1)], [["both"], ["new both"]]);
  run("rollout", "abort");
  assert.deepEqual([await next.rest(), await next.ended], [[], true]);
  await publish(gateway, ["live"]);
  assert.deepEqual(await live.take(1), ["live"]);
});

test("a shutdown ends event streams instead of waiting for them", async (t) => {
  const gateway = await start(t, serving(ROOMS));
  const stream = await subscribe(t, gateway);
  const socket = await join(t, gateway);
  gateway.terminate();
  assert.deepEqual([await stream.rest(), await stream.ended, await socket.closed], [[], true, 1001]);
});

test("a shutdown lets paced streams finish, and does not wait for a generator that waits for a message", {
  timeout: 120_000,
}, async (t) => {
  const source = `
    import { eventStream } from "dgate/events";
    new BroadcastChannel("unrelated").onmessage = () => {};
    async function* paced() {
      yield { data: "first" };
      await scheduler.wait(1000);
      yield { data: "last" };
    }
    async function* waiting() {
      const channel = new BroadcastChannel("quiet");
      yield { data: "first" };
      try { await new Promise((resolve) => (channel.onmessage = resolve)); } finally { channel.close(); }
    }
    export const requestHandler = ({ request }) => eventStream(request.url.endsWith("/paced") ? paced() : waiting());`;
  const config = { proxy: { workers: 1, shutdown_timeout: "5m" } };
  const gateway = await start(t, serving(source, { limits: { wall: "5m" } }), config);
  const streams = [await subscribe(t, gateway, "/paced"), await subscribe(t, gateway, "/waiting")];
  for (const stream of streams) assert.deepEqual(await stream.take(1), ["first"]);
  await gateway.terminate();
  for (const [index, rest] of [["last"], []].entries()) {
    assert.deepEqual([await streams[index].rest(), await streams[index].ended], [rest, true]);
  }
});

test("a listener leaves the backpressure of other event streams alone", async (t) => {
  const source = `
    new BroadcastChannel("unrelated").onmessage = () => {};
    const chunk = new TextEncoder().encode("data: " + "x".repeat(500_000) + "\\n\\n");
    export function requestHandler() {
      let left = 100;
      const pull = (controller) => (left-- > 0 ? controller.enqueue(chunk) : controller.close());
      return new Response(new ReadableStream({ pull }), { headers: { "content-type": "text/event-stream" } });
    }`;
  const stream = await subscribe(t, await start(t, serving(source)));
  assert.deepEqual([(await stream.rest()).length, await stream.ended], [100, true]);
});

test("each message of a burst has a top-level listener's full limits, even after an endless one", async (t) => {
  const service = await listen((_, response) => response.end());
  t.after(service.close);
  const source = `
    const clients = new Set();
    new BroadcastChannel("/room").onmessage = async ({ data }) => {
      while (data === "endless");
      for (let turn = 0; turn < 50_000; turn++);
      await scheduler.wait(1);
      await fetch("${service.url}");
      for (const client of clients) client.enqueue(new TextEncoder().encode("data: " + data + "\\n\\n"));
    };
    export async function requestHandler({ request }) {
      if (request.method === "POST") {
        const channel = new BroadcastChannel("/room");
        for (const item of await request.json()) channel.postMessage(item);
        return new Response(null, { status: 204 });
      }
      const start = (client) => clients.add(client) && client.enqueue(new TextEncoder().encode(": open\\n\\n"));
      return new Response(new ReadableStream({ start }), { headers: { "content-type": "text/event-stream" } });
    }`;
  const module = { limits: { cpu: "500ms", fetches: 1 }, permissions: { net: ["127.0.0.1"] } };
  const gateway = await start(t, serving(source, module), { proxy: { workers: 1 } });
  const stream = await subscribe(t, gateway);
  const numbers = range(30).map(String);
  await publish(gateway, ["endless", ...numbers]);
  assert.deepEqual(new Set(await stream.take(numbers.length)), new Set(numbers));
});

test("a queue's consumer reaches the clients, and a stateless gateway reports its reach", async (t) => {
  const consumer = `export function queue({ messages }) {
    for (const { body } of messages) new BroadcastChannel("/room").postMessage(body);
  }`;
  const { modules, routes } = serving(ROOMS);
  modules.push({ name: "consumer", source: consumer, consumes: [{ queue: "jobs" }] });
  const collections = [{ name: "jobs", queue: true, durable: false }];
  const gateway = await start(t, { collections, modules, routes }, { storage: "none" });
  assert.ok(!(await conditions(gateway)).includes("broadcast_local"));
  const member = await join(t, gateway);
  await gateway.api("PUT", "document/default/jobs/1", { data: "done" });
  assert.deepEqual(await member.take(1), ["done"]);
  assert.ok((await conditions(gateway)).includes("broadcast_local"));
});

test("a test opens channels in its own gateway", (t) => {
  const { dgate } = project(t, {
    "app.js": ROOMS,
    "app.test.js": `
      import { expect, gateway, test } from "dgate/test";
      const [gw, other] = [0, 1].map(() => gateway({ plugins: ["module/app"] }));
      const heard = [];
      other.channel("/room").onmessage = ({ data }) => heard.push("other " + data);
      test("both directions", async () => {
        const channel = gw.channel("/room");
        channel.onmessage = ({ data }) => heard.push(data);
        await gw.fetch("/room", { method: "POST", body: '["posted"]' });
        const reader = (await gw.fetch("/room")).body.pipeThrough(new TextDecoderStream()).getReader();
        await reader.read();
        channel.postMessage("from the test");
        await gw.settled();
        expect([heard, (await reader.read()).value]).toEqual([["posted"], "data: from the test\\n\\n"]);
      });`,
  });
  const { status, text } = dgate("module", "test");
  assert.equal(status, 0, text);
  assert.match(text, /1 passed/);
});
