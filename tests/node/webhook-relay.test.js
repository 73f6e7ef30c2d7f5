// The `webhook-relay` template, deployed as the manual says, with events signed by the providers' libraries.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { sign, verify } from "@octokit/webhooks-methods";
import { Webhook } from "standardwebhooks";
import Stripe from "stripe";
import { converge, leaderOf, startCluster, until } from "./cluster.js";
import { configured } from "./gateway.js";
import { recordingService } from "./recording-service.js";
import { listen } from "./world.js";

const binary = process.env.DGATE_BIN ?? join(import.meta.dirname, "../../target/debug/dgate");
const SECRET = `whsec_${btoa("a secret of the test sender")}`;
const OTHER_SECRET = `whsec_${btoa("a secret of somebody else")}`;

/** Returns a function that runs the CLI. */
async function deploy(t, gateway, target) {
  const cwd = mkdtempSync(join(tmpdir(), "dgate-"));
  t.after(() => rmSync(cwd, { recursive: true }));
  const env = {
    DGATE_ADMIN_API: gateway.admin,
    DGATE_BACKUP_PASSPHRASE: "a passphrase for the relay test",
    WEBHOOK_SECRET: SECRET,
    WEBHOOK_TARGET: target,
  };
  const dgate = async (line) => (await promisify(execFile)(binary, line.split(" "), { cwd, env })).stdout;
  await dgate("module new hooks --template webhook-relay");
  await until("the deployment", () => dgate("apply -f hooks.yaml"));
  return dgate;
}

const QUEUE = "--collection hooks-queue";

/** A single gateway that delivers only during `run`, which ends when no event is due. */
async function relay(t, target, env = {}, settings = {}) {
  const gateway = await configured({ proxy: { workers: 1 } });
  t.after(gateway.close);
  const dgate = await deploy(t, gateway, target);
  const [declared] = (await gateway.api("GET", "module/default/hooks")).consumes;
  await gateway.api("PATCH", "module/default/hooks", { consumes: [], env });
  async function run() {
    await gateway.api("PATCH", "module/default/hooks", { consumes: [{ ...declared, ...settings }] });
    await until("the attempts", async () => (await backlog(gateway)).ready === 0);
    await gateway.api("PATCH", "module/default/hooks", { consumes: [] });
  }
  return { gateway, dgate, run };
}

const backlog = async (gateway) => (await gateway.api("GET", "collection/default/hooks-queue")).backlog;

// Parsing and serializing this JSON would change its bytes.
const payload = (id) => `{ "id": "${id}",\r\n "amount": 1.0, "name": "Zoë \\u00e9 🍵" }`;

const signers = {
  github: async (id, secret = SECRET) => ({
    "x-github-delivery": id,
    "x-github-event": "push",
    "x-hub-signature-256": await sign(secret, payload(id)),
  }),
  async stripe(id, secret = SECRET, date = new Date()) {
    const timestamp = Math.floor(date.getTime() / 1000);
    const header = Stripe.webhooks.generateTestHeaderString({ payload: payload(id), secret, timestamp });
    // During a rotation, there is one signature for each secret.
    return { "stripe-signature": header.replace(",", `,v1=${"0".repeat(64)},`) };
  },
  standard: async (id, secret = SECRET, date = new Date()) => ({
    "webhook-id": id,
    "webhook-timestamp": String(Math.floor(date.getTime() / 1000)),
    "webhook-signature": [OTHER_SECRET, secret].map((key) => new Webhook(key).sign(id, date, payload(id))).join(" "),
  }),
};

signers.svix = async (...args) => {
  const headers = Object.entries(await signers.standard(...args));
  return Object.fromEntries(headers.map(([name, value]) => [name.replace("webhook-", "svix-"), value]));
};

/** Each throws unless the provider's library accepts the request, with a signature of at most five minutes. */
const verifiers = {
  github: async ({ headers, body }, secret) =>
    assert.ok(await verify(secret, body.toString(), headers["x-hub-signature-256"])),
  stripe: ({ headers, body }, secret) => Stripe.webhooks.constructEvent(body, headers["stripe-signature"], secret),
  standard: ({ headers, body }, secret) => new Webhook(secret).verify(body, headers),
  svix({ headers, body }, secret) {
    const renamed = ["id", "timestamp", "signature"].map((name) => [`webhook-${name}`, headers[`svix-${name}`]]);
    new Webhook(secret).verify(body, Object.fromEntries(renamed));
  },
};

async function documents(gateway, collection) {
  return (await gateway.api("GET", `document?namespace=default&collection=${collection}`)).items;
}

const deliveredIds = (service) => service.requests.map(({ headers }) => headers["x-relay-event-id"]);

async function post(gateway, id, headers, body = payload(id)) {
  headers ??= await signers.github(id);
  const response = await fetch(`${gateway.proxy}/hooks?shop=1`, { method: "POST", headers, body });
  await response.text();
  return response.status;
}

test("each provider's events are verified, survive a restart, and arrive with their bytes and a valid signature", async (t) => {
  const service = await recordingService(t);
  const { gateway, run } = await relay(t, service.url);
  for (const [id, signer] of Object.entries(signers)) {
    const env = { PROVIDER: id === "svix" ? "standard" : id };
    await gateway.api("PATCH", "route/default/hooks", { plugins: null, modules: [{ name: "hooks", env }] });
    const headers = await signer(id);
    assert.equal(await post(gateway, id, {}), 401);
    assert.equal(await post(gateway, id, await signer(id, OTHER_SECRET)), 401);
    assert.equal(await post(gateway, id, headers, `${payload(id)} `), 401);
    for (const offset of id === "github" ? [] : [-600_000, 600_000]) {
      assert.equal(await post(gateway, id, await signer(id, SECRET, new Date(Date.now() + offset))), 401);
    }
    assert.equal(await post(gateway, id, { ...headers, cookie: "a=1" }), 202);
    assert.equal(await post(gateway, id, await signer(id)), 200);
  }
  await gateway.restart();
  await run();
  assert.equal(service.requests.length, 4);
  for (const { url, headers, body } of service.requests) {
    const id = String(headers["x-relay-event-id"]);
    assert.deepEqual([url, body.toString(), headers.cookie], ["/hooks?shop=1", payload(id), undefined]);
    assert.equal(headers["x-github-event"], id === "github" ? "push" : undefined);
    await verifiers[id]({ headers, body }, SECRET);
  }
});

test("events that the template of 3.4 stored a day ago are signed again, and follow a renamed service", async (t) => {
  const service = await recordingService(t);
  const { gateway, run } = await relay(t, service.url);
  const receivedAt = Date.now() - 86_400_000;
  async function store(id, provider, secret, service) {
    const headers = Object.entries(await signers[provider](id, secret, new Date(receivedAt)));
    const base64 = Buffer.from(payload(id)).toString("base64");
    const data = { id, service, url: "http://localhost/hooks", headers, base64, receivedAt, attempts: 3 };
    await gateway.api("PUT", `document/default/hooks-queue/${receivedAt}-${id}`, { data });
  }
  await store("github", "github", SECRET, "hooks");
  await store("stripe", "stripe", SECRET, "hooks");
  await store("standard", "standard", SECRET, "typo");
  // The module does not have the secret of this event's route, so it must not pass the event off as its own.
  await store("foreign", "stripe", OTHER_SECRET, "typo");
  await run();
  assert.deepEqual(deliveredIds(service).sort(), ["github", "standard", "stripe"]);
  for (const request of service.requests) await verifiers[request.headers["x-relay-event-id"]](request, SECRET);
});

for (const provider of ["github", "stripe", "standard"]) {
  test(`an event from ${provider} is accepted after the secret was replaced during an outage`, async (t) => {
    let status = 503;
    const service = await recordingService(t, () => status);
    const { gateway, dgate, run } = await relay(t, service.url, { PROVIDER: provider });
    assert.equal(await post(gateway, "a", await signers[provider]("a")), 202);
    await run();
    await gateway.api("PATCH", "module/default/hooks", { env: { SECRET: OTHER_SECRET } });
    status = 200;
    await dgate(`patch documents ${QUEUE} --state delayed delivery:=null`);
    await run();
    await verifiers[provider](service.requests.at(-1), OTHER_SECRET);
  });
}

test("during a rotation, the service can verify with either secret", async (t) => {
  const service = await recordingService(t);
  const { gateway, run } = await relay(t, service.url, { PROVIDER: "stripe", PREVIOUS_SECRET: OTHER_SECRET });
  assert.equal(await post(gateway, "a", await signers.stripe("a")), 202);
  await run();
  for (const secret of [SECRET, OTHER_SECRET]) verifiers.stripe(service.requests[0], secret);
});

test("a named sender has its own secret, and a correction of its service applies to stored events", async (t) => {
  const usual = await recordingService(t);
  const billing = await recordingService(t);
  const env = { SHOP_PROVIDER: "stripe", SHOP_SECRET: OTHER_SECRET, SHOP_SERVICE: "hooks" };
  const { gateway, dgate, run } = await relay(t, usual.url, env);
  await dgate(`put service billing urls=${billing.url}`);
  const plugins = [{ name: "module/hooks", config: { sender: "SHOP" } }];
  await gateway.api("PATCH", "route/default/hooks", { plugins });
  assert.equal(await post(gateway, "a", await signers.stripe("a")), 401);
  assert.equal(await post(gateway, "a", await signers.stripe("a", OTHER_SECRET)), 202);
  await gateway.api("PATCH", "module/default/hooks", { env: { SHOP_SERVICE: "billing" } });
  assert.equal(await post(gateway, "a", await signers.stripe("a", OTHER_SECRET)), 200);
  await run();
  assert.deepEqual([deliveredIds(usual), deliveredIds(billing)], [[], ["a"]]);
  verifiers.stripe(billing.requests[0], OTHER_SECRET);
});

test("a route's own secret and service still apply to its events", async (t) => {
  const usual = await recordingService(t);
  const billing = await recordingService(t);
  const { gateway, dgate, run } = await relay(t, usual.url);
  await dgate(`put service billing urls=${billing.url}`);
  const env = { SECRET: OTHER_SECRET, SERVICE: "billing" };
  await gateway.api("PATCH", "route/default/hooks", { plugins: null, modules: [{ name: "hooks", env }] });
  assert.equal(await post(gateway, "a", await signers.github("a", OTHER_SECRET)), 202);
  await run();
  assert.deepEqual(deliveredIds(usual), []);
  await verifiers.github(billing.requests[0], OTHER_SECRET);
});

test("an operator retries waiting events now, and each keeps its attempts", async (t) => {
  const service = await recordingService(t, () => 503);
  const { gateway, dgate, run } = await relay(t, service.url);
  const delivery = { due: new Date(Date.now() + 3_600_000).toISOString(), attempts: 20 };
  for (const id of ["a", "b"]) {
    const data = { id, service: "hooks", url: "http://localhost/", headers: [], base64: "", receivedAt: Date.now() };
    await gateway.api("PUT", `document/default/hooks-queue/${id}`, { data, delivery });
  }
  await dgate(`patch documents ${QUEUE} --state delayed delivery.due:=null`);
  await run();
  assert.deepEqual(deliveredIds(service).sort(), ["a", "b"]);
  const attempts = (await documents(gateway, "hooks-queue")).map(({ delivery }) => delivery.attempts);
  assert.deepEqual(attempts, [21, 21]);
});

test("Retry-After postpones the next attempt, by an hour at most", async (t) => {
  const delays = { seconds: "600", date: new Date(Date.now() + 1_800_000).toUTCString(), week: "604800" };
  const service = await listen(({ headers }, response) => {
    response.writeHead(429, { "retry-after": delays[headers["x-relay-event-id"]] }).end();
  });
  t.after(service.close);
  const { gateway, run } = await relay(t, service.url);
  for (const id of Object.keys(delays)) assert.equal(await post(gateway, id), 202);
  const before = Date.now();
  await run();
  const after = Date.now();
  const queue = await documents(gateway, "hooks-queue");
  const due = Object.fromEntries(queue.map(({ data, delivery }) => [data.id, Date.parse(delivery.due)]));
  const isDueIn = (time, delay) => time >= before + delay - 1000 && time <= after + delay + 1000;
  assert.ok(isDueIn(due.seconds, 600_000), JSON.stringify(due));
  assert.ok(isDueIn(due.week, 3_600_000), JSON.stringify(due));
  assert.ok(Math.abs(due.date - Date.parse(delays.date)) <= after - before + 1000, JSON.stringify(due));
});

test("a failing service does not hold up another sender's events", async (t) => {
  const failing = await recordingService(t, () => 410);
  const billing = await recordingService(t);
  const { gateway, dgate, run } = await relay(t, failing.url, { SHOP_SECRET: SECRET, SHOP_SERVICE: "billing" });
  await dgate(`put service billing urls=${billing.url}`);
  for (let n = 0; n < 40; n++) assert.equal(await post(gateway, `e${n}`), 202);
  const modules = [{ name: "hooks", env: { SENDER: "SHOP" } }];
  await gateway.api("PATCH", "route/default/hooks", { plugins: null, modules });
  assert.equal(await post(gateway, "paid"), 202);
  await run();
  assert.deepEqual([new Set(deliveredIds(failing)).size, deliveredIds(billing)], [40, ["paid"]]);
});

test("a restore keeps dead letters discarded and duplicates dropped, and a new gateway gets everything", async (t) => {
  const service = await recordingService(t, () => 500);
  const { gateway, dgate, run } = await relay(t, service.url, {}, { max_retries: 0 });
  for (const id of ["a", "b"]) assert.equal(await post(gateway, id), 202);
  await run();
  await dgate("backup relay.backup");
  const [discarded, kept] = await documents(gateway, "hooks-queue");
  await dgate(`delete document hooks-queue/${discarded.id}`);
  assert.equal(await post(gateway, "c"), 202);
  const dead = async (target) => (await documents(target, "hooks-queue&state=dead")).map(({ id }) => id);

  await dgate("restore relay.backup");
  assert.deepEqual(await dead(gateway), [kept.id]);
  assert.deepEqual([await post(gateway, "a"), await post(gateway, "c")], [200, 200]);

  const replacement = await configured({ proxy: { workers: 1 } });
  t.after(replacement.close);
  await dgate(`restore relay.backup --admin ${replacement.admin}`);
  assert.deepEqual(await dead(replacement), [discarded.id, kept.id]);
  assert.equal(await post(replacement, "a"), 200);
});

test("an operator lists and replays dead letters", async (t) => {
  let status = 500;
  const service = await recordingService(t, () => status);
  const { gateway, dgate, run } = await relay(t, service.url, {}, { max_retries: 0 });
  for (const id of ["a", "b", "c"]) assert.equal(await post(gateway, id), 202);
  await run();
  const table = await dgate(`list documents ${QUEUE} --state dead --columns id,data.id,data.received,delivery.error`);
  const [, id] = table.match(/^(\S+) +b +\d{4}-\S+ +status 500 from the service hooks$/m) ?? assert.fail(table);
  status = 200;
  await dgate(`patch document hooks-queue/${id} delivery:=null`);
  await run();
  assert.deepEqual(deliveredIds(service).slice(3), ["b"]);
  await dgate(`patch documents ${QUEUE} --state dead delivery:=null`);
  await run();
  assert.deepEqual([await documents(gateway, "hooks-queue"), service.requests.length], [[], 6]);
});

test("dead letters leave the backlog, and a queue that is full of them rejects new events", async (t) => {
  const service = await recordingService(t, () => 500);
  const { gateway, run } = await relay(t, service.url, { MAX_BACKLOG: "1" }, { max_retries: 0 });
  await gateway.api("PATCH", "collection/default/hooks-queue", { max_messages: 2 });
  for (const id of ["a", "b"]) {
    assert.equal(await post(gateway, id), 202);
    await run();
  }
  assert.equal(await post(gateway, "c"), 503);
  await gateway.api("PATCH", "collection/default/hooks-queue", { max_messages: 3 });
  assert.equal(await post(gateway, "c"), 202);
});

test("every acknowledged event arrives, through an outage and a killed leader", async (t) => {
  const nodes = await startCluster(t);
  const delivered = [];
  let isDown = true;
  let killed;
  const service = await recordingService(t, async ({ headers }) => {
    if (isDown) return 503;
    delivered.push(headers["x-relay-event-id"]);
    // The worst moment: the service has accepted events, but the leader has not recorded that.
    killed ??= leaderOf(nodes).then((leader) => leader.stop().then(() => leader));
    await killed;
    return 200;
  });
  await deploy(t, nodes[0], service.url);
  await converge(nodes);

  const acknowledged = [];
  let turn = 0;
  async function send(count) {
    for (let i = 0; i < count; i++) {
      const id = `event-${acknowledged.length}`;
      await until(id, async () => (await post(nodes[turn++ % 3], id)) < 300);
      acknowledged.push(id);
    }
  }
  await send(40);
  await until("a failed delivery", () => service.requests.length);
  isDown = false;
  const leader = await until("the kill", () => killed);
  await send(20);
  await leader.restart();
  await until("an empty queue", async () => {
    const queue = await leader.api("GET", "document?namespace=default&collection=hooks-queue&consistent=true");
    return queue.items.length === 0;
  });
  assert.deepEqual(new Set(delivered), new Set(acknowledged));
  t.diagnostic(`${acknowledged.length} events arrived, with ${delivered.length - acknowledged.length} duplicates`);
});
