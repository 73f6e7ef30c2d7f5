import { createHmac } from "dgate/crypto";
import { expect, type Gateway, gateway, test } from "dgate/test";

const SECRET = "a secret of the test";
const QUEUE = "webhook-relay-queue";
const STATE = "webhook-relay-state";
const COLLECTIONS = [{ name: QUEUE, queue: true }, STATE];

function relay(env: Record<string, string> = {}, collections = COLLECTIONS): Gateway {
  return gateway({
    plugins: ["module/webhook-relay"],
    collections,
    env: { PROVIDER: "github", SECRET, SERVICE: "app", ...env },
  });
}

async function send(gw: Gateway, id: string, body = "{}", secret = SECRET): Promise<number> {
  const signature = createHmac("sha256", secret).update(body).digest("hex");
  const headers = { "x-github-delivery": id, "x-hub-signature-256": `sha256=${signature}` };
  return (await gw.fetch("/", { method: "POST", body, headers })).status;
}

const queued = async (gw: Gateway) => (await gw.collection(QUEUE).list()).items.length;

test("stores concurrent and later duplicates once", async () => {
  const gw = relay();
  expect((await Promise.all([send(gw, "a"), send(gw, "a")])).sort()).toEqual([200, 202]);
  expect(await send(gw, "a")).toBe(200);
  expect(await queued(gw)).toBe(1);
});

test("an entry's `sender` selects the secret", async () => {
  const gw = gateway({
    plugins: [{ name: "module/webhook-relay", config: { sender: "SHOP" } }],
    collections: COLLECTIONS,
    env: { PROVIDER: "github", SECRET, SERVICE: "app", SHOP_SECRET: "shop" },
  });
  expect(await send(gw, "a")).toBe(401);
  expect(await send(gw, "a", "{}", "shop")).toBe(202);
});

test("accepts only the current and the previous secret", async () => {
  const gw = relay({ PREVIOUS_SECRET: "old" });
  expect(await send(gw, "a", "{}", "wrong")).toBe(401);
  expect(await send(gw, "a", "{}", "old")).toBe(202);
});

test("rejects new events while the backlog is full", async () => {
  const gw = relay({ MAX_BACKLOG: "1" });
  expect([await send(gw, "a"), await send(gw, "b"), await send(gw, "a")]).toEqual([202, 503, 200]);
  expect(await queued(gw)).toBe(1);
});

test("stores up to 700 KiB", async () => {
  const gw = relay();
  expect(await send(gw, "a", "x".repeat(700 * 1024 + 1))).toBe(413);
  expect(await send(gw, "a", "x".repeat(700 * 1024))).toBe(202);
});

test("never acknowledges an event that it could not store", async () => {
  const gw = relay({}, [STATE]);
  expect([await send(gw, "a"), await send(gw, "a")]).toEqual([503, 503]);
});

test("warns without persistent storage", async () => {
  const gw = relay();
  await send(gw, "a");
  expect(gw.logs[0].message).toMatch("storage.path");
});

test("a misspelled setting is invalid, instead of selecting the default sender", async () => {
  const gw = gateway({ plugins: [{ name: "module/webhook-relay", config: { sendr: "SHOP" } }] });
  await expect(send(gw, "a")).rejects.toThrow(/sendr/);
});
