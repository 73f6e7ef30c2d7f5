// `dgate module test` runs this file only if it is passed explicitly, because it requires `npm install`.

import { expect, gateway, test } from "dgate/test";

const gw = gateway({
  plugins: ["module/hono-app"],
  collections: ["notes"],
  secrets: { "api-token": "token-of-the-test" },
  env: { API_TOKEN: { secret: "api-token" }, NOTES: { collection: "notes" } },
  limits: { cpu: "1s" },
});

async function write(method: string, path: string, body?: string, token = "token-of-the-test"): Promise<number> {
  return (await gw.fetch(path, { method, body, headers: { authorization: `Bearer ${token}` } })).status;
}

test("stores, lists and deletes a note", async () => {
  expect(await write("PUT", "/notes/tea", '{"text":"buy tea"}')).toBe(204);
  expect(await (await gw.fetch("/notes/tea")).json()).toEqual({ text: "buy tea" });
  expect(await (await gw.fetch("/notes")).json()).toEqual(["tea"]);
  expect(await write("DELETE", "/notes/tea")).toBe(204);
  expect((await gw.fetch("/notes/tea")).status).toBe(404);
});

test("writing needs the token", async () => {
  expect(await write("PUT", "/notes/tea", '{"text":"x"}', "wrong")).toBe(401);
  expect((await gw.fetch("/notes/tea", { method: "DELETE" })).status).toBe(401);
});

test("rejects an invalid note", async () => {
  for (const body of ["{", "null", '{"text":1}']) expect(await write("PUT", "/notes/tea", body)).toBe(400);
});
