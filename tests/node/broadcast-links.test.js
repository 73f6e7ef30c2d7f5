// `BroadcastChannel` between gateways: a chat room in a browser across a cluster, and stateless gateways with Redis.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { converge, leaderOf, startCluster, until } from "./cluster.js";
import { certificate, Redis } from "./databases.js";
import { configured } from "./gateway.js";
import { conditions, dropped, join, publish, ROOMS, serving } from "./rooms.js";
import { browser } from "./world.js";

const manual = (page) => readFileSync(new URL(`../../docs/${page}`, import.meta.url), "utf8");
const isFailing = async (gateway) => (await conditions(gateway)).includes("broadcast_failing");

/** Runs in the browser. Like a real client, it reconnects when its socket closes. */
function enterRoom() {
  Object.assign(globalThis, { heard: [], closes: [] });
  const connect = () => {
    const socket = new WebSocket(`ws://${location.host}/rooms/lobby`);
    socket.onmessage = ({ data }) => globalThis.heard.push(data);
    socket.onclose = ({ code }) => {
      globalThis.closes.push(code);
      setTimeout(connect, 100);
    };
    globalThis.socket = socket;
  };
  connect();
}

test("the manual's chat room spans a cluster, through a deployment and the loss of a node", async (t) => {
  const [, source] = manual("functions/broadcasts.md").match(/```ts\n\/\/ chat\.ts\n(.*?)```/s);
  const nodes = await startCluster(t);
  await nodes[0].api("PUT", "module/default/chat", { source });
  await nodes[0].api("PUT", "route/default/chat", { paths: ["/rooms/*"], plugins: ["module/chat"] });
  const html = { name: "mock", config: { body: "<title>Chat</title>", headers: { "content-type": "text/html" } } };
  await nodes[0].api("PUT", "route/default/page", { paths: ["/"], plugins: [html] });
  await converge(nodes);
  const chromium = await browser();
  t.after(() => chromium.close());
  const pages = [];
  for (const node of nodes) {
    const page = await chromium.newPage();
    await page.goto(`${node.proxy}/`);
    await page.evaluate(enterRoom);
    pages.push(page);
  }
  const say = async (text, [speaker, ...listeners], closes) => {
    for (const page of [speaker, ...listeners]) {
      await page.waitForFunction((count) => closes.length === count && socket.readyState === 1, closes.length);
      assert.deepEqual(await page.evaluate("closes"), closes);
    }
    await speaker.evaluate((text) => socket.send(text), text);
    for (const page of listeners) await page.waitForFunction((text) => heard.includes(text), text);
  };

  await say("hello", pages, []);
  await nodes[1].api("PUT", "module/default/chat", { source: `${source}// second` });
  await say("after the deployment", pages.toReversed(), [1012]);

  const lost = nodes.indexOf(await leaderOf(nodes));
  await nodes[lost].stop();
  await say("after the loss", pages.toSpliced(lost, 1), [1012]);
  const [speaker] = nodes.toSpliced(lost, 1);
  await until("the failure", () => isFailing(speaker));
  assert.equal(await dropped(speaker), 1);

  await nodes[lost].restart();
  await until("the recovery", async () => !(await isFailing(speaker)));
  await pages[lost].waitForFunction("socket.readyState === 1");
  await pages.toSpliced(lost, 1)[0].evaluate("socket.send('welcome back')");
  await pages[lost].waitForFunction("heard.includes('welcome back')");
});

test("stateless gateways share channels through Redis, with the manual's permissions, and reconnect", async (t) => {
  const redis = new Redis(await certificate());
  await redis.open();
  t.after(() => redis.close());
  const [acl] = manual("operate/redis.md").match(/^ACL SETUSER .*/m);
  const start = async (database) => {
    const counters = { redis: `redis://dgate:PASSWORD@127.0.0.1:${redis.port}/${database}` };
    const gateway = await configured({ storage: "none", counters, resources: serving(ROOMS) });
    t.after(gateway.close);
    return gateway;
  };
  const waitForSubscribers = (count) =>
    until("the subscriptions", async () => (await redis.ask("PUBSUB NUMSUB dgate:broadcast:0")).endsWith(`\n${count}`));

  await redis.ask(`${acl} -publish`);
  const gateways = await Promise.all([0, 0, 1].map(start));
  const [first, , otherDatabase] = gateways;
  assert.equal(await redis.ask("PUBSUB CHANNELS"), "");
  const members = await Promise.all(gateways.map((gateway) => join(t, gateway)));
  await until("the rejection", () => isFailing(first));
  assert.match(JSON.stringify(await first.api("GET", "status")), /needs `&dgate:broadcast:0 \+publish/);

  for (const text of ["first", "after a restart of Redis"]) {
    await redis.ask(acl);
    for (const gateway of gateways) await until("the link", async () => !(await isFailing(gateway)));
    await waitForSubscribers(2);
    await publish(first, [text]);
    assert.deepEqual([await members[0].take(1), await members[1].take(1)], [[text], [text]]);
    await redis.ask("CLIENT KILL TYPE normal");
    await publish(first, ["after an idle timeout"]);
    for (const member of members.slice(0, 2)) assert.deepEqual(await member.take(1), ["after an idle timeout"]);

    await redis.stop();
    for (const gateway of gateways) await until("the failure", () => isFailing(gateway));
    const before = await dropped(first);
    await publish(first, ["local"]);
    assert.deepEqual(await members[0].take(1), ["local"]);
    await until("the loss", async () => (await dropped(first)) === before + 1);
    await redis.start();
  }
  await publish(otherDatabase, ["own"]);
  assert.deepEqual(await members[2].take(1), ["own"]);
  assert.ok(!(await conditions(first)).includes("broadcast_local"));
});
