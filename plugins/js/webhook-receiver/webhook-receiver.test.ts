import { createHmac } from "dgate/crypto";
import { expect, type Gateway, gateway, mockFetch, test } from "dgate/test";

const CHAT_URL = "https://chat.example.com/hook";
const SECRET = "a secret of the test";

function receiver(): Gateway {
  return gateway({
    plugins: ["module/webhook-receiver"],
    collections: ["deliveries"],
    secrets: { "webhook-secret": SECRET },
    env: { CHAT_URL, WEBHOOK_SECRET: { secret: "webhook-secret" }, DELIVERIES: { collection: "deliveries" } },
  });
}

const sign = (body: string, secret = SECRET) => `sha256=${createHmac("sha256", secret).update(body).digest("hex")}`;

async function deliver(gw: Gateway, body: string, signature = sign(body)): Promise<number> {
  const headers = { "x-hub-signature-256": signature, "x-github-event": "push" };
  const response = await gw.fetch("/", { method: "POST", body, headers });
  await response.text();
  await gw.settled();
  return response.status;
}

test("accepts a webhook and sends a chat notification", async () => {
  const chat = mockFetch(CHAT_URL, () => new Response("ok"));
  expect(await deliver(receiver(), '{"n":1}')).toBe(202);
  expect(await chat.requests[0].json()).toEqual({ text: "New event: push" });
});

test("handles a repeated delivery once", async () => {
  const chat = mockFetch(CHAT_URL, () => new Response("ok"));
  const gw = receiver();
  expect([await deliver(gw, "1"), await deliver(gw, "1"), await deliver(gw, "2")]).toEqual([202, 200, 202]);
  expect(chat.requests).toHaveLength(2);
});

test("rejects a missing or wrong signature, and stores nothing", async () => {
  const gw = receiver();
  for (const signature of ["", "sha256=00", sign("other"), sign("1", "another secret")]) {
    expect(await deliver(gw, "1", signature)).toBe(401);
  }
  expect((await gw.collection("deliveries").list()).items).toEqual([]);
});

test("rejects other methods", async () => {
  expect((await receiver().fetch("/")).status).toBe(405);
});

test("logs a failed notification, and keeps the delivery", async () => {
  mockFetch(CHAT_URL, () => new Response(null, { status: 500 }));
  const gw = receiver();
  expect(await deliver(gw, "1")).toBe(202);
  expect(gw.logs[0].message).toMatch("the chat responded with 500");
  expect((await gw.collection("deliveries").list()).items).toHaveLength(1);
});
