// The commands that change many messages, while somebody else changes the queue too.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { request } from "node:http";
import { test } from "node:test";
import { promisify } from "node:util";
import { configured } from "./gateway.js";
import { binary, listen } from "./world.js";

test("a deletion spares the messages that changed or arrived after it listed them", async (t) => {
  const gateway = await configured({ resources: { collections: [{ name: "jobs", queue: true }] } });
  t.after(gateway.close);
  const put = (id, data) => gateway.api("PUT", `document/default/jobs/${id}`, { data, delivery: { dead: true } });
  for (const id of ["a", "changed", "gone", "last"]) await put(id, 1);
  const proxy = await listen(async (incoming, outgoing) => {
    const { method, url, headers } = incoming;
    if (method === "DELETE" && url.endsWith("/a")) {
      await put("changed", 2);
      await put("new", 1);
      await gateway.api("DELETE", "document/default/jobs/gone");
    }
    const relay = (response) => response.pipe(outgoing.writeHead(response.statusCode, response.headers));
    incoming.pipe(request(gateway.admin + url, { method, headers }, relay));
  });
  t.after(proxy.close);

  const command = ["delete", "documents", "--collection", "jobs", "--state", "dead", "--admin", proxy.url];
  const { stdout } = await promisify(execFile)(binary, command);
  assert.equal(stdout, "deleted 2 dead messages in default/jobs, skipping 2 that changed meanwhile\n");
  const { items } = await gateway.api("GET", "document?namespace=default&collection=jobs");
  assert.deepEqual(
    items.map(({ id }) => id),
    ["changed", "new"],
  );
});
