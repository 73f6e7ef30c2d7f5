import type { Context } from "dgate";
import { expect, gateway, test, upstream } from "dgate/test";
import { requestHandler } from "./developer-portal";
import { type Customer, customers as customerStore, hashKey, type KeyStatus, planOf } from "./developer-portal-keys";

const CUSTOMERS = "developer-portal-customers";
const OWNERS = "developer-portal-key-owners";
const KEYS = "developer-portal-keys";
const collections = [CUSTOMERS, OWNERS, KEYS];
const permissions = { usage: ["module/developer-portal-keys"] };
const headers = { "x-requested-with": "fetch" };

/** The portal's backend, with Ann logged in. */
function portal(iss = "https://id.example.com") {
  const consumer = { name: "ann", metadata: { iss } };
  const gw = gateway({ plugins: ["module/developer-portal"], collections, consumer, permissions });
  const customers = gw.collection<Customer>(CUSTOMERS);
  const service = upstream();
  const post = (name: unknown, expires_in_days?: unknown) =>
    gw.fetch("/keys", { method: "POST", headers, body: JSON.stringify({ name, expires_in_days }) });
  // A test gateway has one route, so the API has its own, with a copy of the documents.
  const api = gateway({ plugins: ["module/developer-portal-keys"], collections, service });
  async function replicate() {
    for (const name of [CUSTOMERS, KEYS, OWNERS]) {
      const { items } = await gw.collection(name).list();
      for (const { id, data } of items) await api.collection(name).put(id, data);
    }
  }
  return {
    gw,
    customers,
    service,
    post,
    create: async (): Promise<{ id: string; key: string }> => (await post("laptop")).json(),
    revoke: async (id: string) => (await gw.fetch(`/keys?id=${id}`, { method: "DELETE", headers })).status,
    async patch(fields: Partial<Customer>) {
      const stored = await customers.get("ann");
      await customers.put("ann", { ...(stored?.data as Customer), ...fields });
    },
    api,
    replicate,
    async call(key: string) {
      await replicate();
      return (await api.fetch("/", { headers: { "x-api-key": key } })).status;
    },
  };
}

test("a key identifies its customer and plan until it is revoked, and other keys keep working", async () => {
  const { call, create, revoke, service } = portal();
  const first = await create();
  const second = await create();
  expect(await call(first.key)).toBe(200);
  const sent = service.requests[0].headers;
  expect(sent.get("x-consumer-username")).toBe("ann");
  expect(sent.get("x-consumer-groups")).toBe("free");
  expect(sent.has("x-api-key")).toBe(false);
  expect(await revoke(first.id)).toBe(204);
  expect(await call(first.key)).toBe(401);
  expect(await call(second.key)).toBe(200);
});

test("a new key works on a node that receives it after the request", async () => {
  const { api, create, replicate } = portal();
  const { key } = await create();
  await api.fetch("/");
  const [response] = await Promise.all([
    api.fetch("/", { headers: { "x-api-key": key } }),
    new Promise((resolve) => setTimeout(resolve, 50)).then(replicate),
  ]);
  expect(response.status).toBe(200);
});

test("a key without a creation time or a status is accepted", async () => {
  const { call, customers, gw } = portal();
  const key = `key_${"ab".repeat(32)}`;
  const keys = [{ id: "1", name: "laptop", hash: hashKey(key), suffix: "abab", created: "" }];
  await customers.put("ann", { plan: "free", keys });
  await gw.collection(OWNERS).put(hashKey(key), "ann");
  expect(await call(key)).toBe(200);
});

test("an operator revokes one key, and the customer no longer sees it", async () => {
  const { call, create, gw } = portal();
  const revoked = await create();
  const active = await create();
  await gw.collection<Partial<KeyStatus>>(KEYS).put(revoked.id, { revoked: true });
  expect(await call(revoked.key)).toBe(401);
  expect(await call(active.key)).toBe(200);
  const { keys } = await (await gw.fetch("/keys")).json();
  expect(keys.map(({ id }: { id: string }) => id)).toEqual([active.id]);
});

test("deleting a key's status revokes the key", async () => {
  const { call, create, gw } = portal();
  const { id, key } = await create();
  await gw.collection(KEYS).delete(id);
  expect(await call(key)).toBe(401);
  expect((await (await gw.fetch("/keys")).json()).keys).toEqual([]);
});

test("a key works until it expires", async () => {
  const { call, customers, patch, post } = portal();
  for (const days of [0, 1.5, 3651, "30", null]) expect((await post("trial", days)).status).toBe(400);
  const { key } = await (await post("trial", 30)).json();
  expect(await call(key)).toBe(200);
  const [stored] = (await customers.get("ann"))?.data.keys ?? [];
  expect(Math.round((Date.parse(stored.expires ?? "") - Date.parse(stored.created)) / 86_400_000)).toBe(30);
  await patch({ keys: [{ ...stored, expires: stored.created }] });
  expect(await call(key)).toBe(401);
});

test("a customer can be suspended before their first visit", async () => {
  const { customers, post } = portal();
  await customers.put("ann", { suspended: true });
  expect((await post("laptop")).status).toBe(403);
});

test("the first visit stores the customer", async () => {
  const { customers, gw } = portal();
  await gw.fetch("/keys");
  expect((await customers.get("ann"))?.data.plan).toBe("free");
});

test("a customer has the limits of their plan, or of the first plan", () => {
  const PLANS = [{ const: "trial" }, { const: "team", limits: { monthly: 5 } }];
  expect(planOf({}, { PLANS }).name).toBe("trial");
  expect(planOf({ plan: "team" }, { PLANS }).limits).toEqual({ monthly: 5 });
});

test("a key is neither stored nor shown again, and its hash is not a key", async () => {
  const { call, create, customers, gw } = portal();
  const { key } = await create();
  const owners = await gw.collection(OWNERS).list();
  const listed = await (await gw.fetch("/keys")).text();
  expect(JSON.stringify([await customers.list(), owners, listed])).not.toContain(key);
  expect(listed).not.toContain(owners.items[0].id);
  expect(await call(owners.items[0].id)).toBe(401);
});

test("concurrent requests cannot exceed the key limit", async () => {
  const { gw, post } = portal();
  const responses = await Promise.all(Array.from({ length: 7 }, () => post("laptop")));
  expect(responses.map(({ status }) => status).sort()).toEqual([201, 201, 201, 201, 201, 409, 409]);
  expect((await gw.collection(KEYS).list()).items.length).toBe(5);
});

test("a suspended customer can only revoke keys", async () => {
  const { call, create, patch, post, revoke } = portal();
  const { id, key } = await create();
  await patch({ suspended: true });
  expect(await call(key)).toBe(403);
  expect(await revoke(id)).toBe(204);
  expect((await post("another")).status).toBe(403);
});

test("an operator can revoke all of a customer's keys", async () => {
  const { call, create, patch } = portal();
  const { key } = await create();
  await patch({ keys: [] });
  expect(await call(key)).toBe(401);
});

test("a customer cannot revoke another customer's key", async () => {
  const { customers, revoke } = portal();
  const keys = [{ id: "1", name: "laptop", hash: "0", suffix: "0", created: "" }];
  await customers.put("bob", { issuer: "https://id.example.com", plan: "free", keys });
  expect(await revoke("1")).toBe(404);
});

test("the same subject from another provider is rejected", async () => {
  const { customers, post } = portal("https://other.example.com");
  await customers.put("ann", { issuer: "https://id.example.com", plan: "pro", keys: [] });
  expect((await post("laptop")).status).toBe(403);
});

test("invalid names and cross-site forms create nothing", async () => {
  const { customers, gw, post } = portal();
  for (const name of [" ", "a".repeat(61), "a\nb", "\ud800", 7, null]) expect((await post(name)).status).toBe(400);
  expect((await gw.fetch("/keys", { method: "POST", body: '{"name":"form"}' })).status).toBe(403);
  expect(await customers.get("ann")).toBe(null);
});

test("a route without a login rejects every request", async () => {
  const gw = gateway({ plugins: ["module/developer-portal"], collections });
  expect((await gw.fetch("/")).status).toBe(401);
});

test("a storage outage returns 503", async () => {
  const consumer = { name: "ann", metadata: { iss: "https://id.example.com" } };
  const url = new URL("https://example.com/keys");
  const ctx = { consumer, url, request: new Request(url) } as unknown as Context;
  const { get } = customerStore;
  customerStore.get = () => Promise.reject(Object.assign(new Error("no quorum"), { code: "unavailable" }));
  const result = await requestHandler(ctx).catch((error) => error);
  customerStore.get = get;
  expect(result.status).toBe(503);
});
