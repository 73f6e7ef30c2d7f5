// Serves the starters of frameworks, and a Worker with large packages. `just frameworks` runs this; CI does not.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readdirSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { built, serve } from "./projects.ts";

const starters = join(import.meta.dirname, "starters");

async function body(url: string, init?: RequestInit): Promise<string> {
  const response = await fetch(url, init);
  const content = await response.text();
  assert.equal(response.status, 200, content);
  return content;
}

for (const name of readdirSync(starters)) {
  test(`${name} serves a page, an API route and a file`, async (t) => {
    const url = await serve(t, built(join(starters, name)));
    for (const visitor of ["Ann", "Zoë"]) {
      assert.match(await body(`${url}/?name=${visitor}`), new RegExp(`<h1>Hello, ${visitor}</h1>`));
    }
    const order = { method: "POST", headers: { "content-type": "application/json" }, body: '{"cups":2}' };
    assert.deepEqual(JSON.parse(await body(`${url}/api/order`, order)), { shop: "Tea", order: { cups: 2 } });
    assert.equal(await body(`${url}/robots.txt`), "User-agent: *\n");
    assert.equal((await fetch(`${url}/nowhere`)).status, 404);
  });
}

test("packages call Slack and Twilio, and export their traces", { timeout: 600_000 }, async (t) => {
  const received = new Map<string, string>();
  const mock = createServer(async (request, response) => {
    const path = request.url ?? "";
    received.set(path, await text(request));
    response.setHeader("content-type", "application/json").end('{"ok": true, "ts": "1.5", "sid": "SM1"}');
    mock.emit(path);
  });
  await once(mock.listen(0, "127.0.0.1"), "listening");
  t.after(() => mock.close());
  const traced = once(mock, "/traces");
  const folder = built(join(import.meta.dirname, "packages"));
  writeFileSync(join(folder, ".dev.vars"), `MOCK=http://127.0.0.1:${(mock.address() as AddressInfo).port}`);
  const url = await serve(t, folder);

  assert.equal(await body(`${url}/slack`), "1.5");
  assert.match(received.get("/slack/chat.postMessage") ?? "", /channel=orders&text=tea/);
  assert.equal(await body(`${url}/sms`), "SM1");
  assert.match(received.get("/twilio/2010-04-01/Accounts/AC1/Messages.json") ?? "", /Body=tea/);
  await traced;
  assert.match(received.get("/traces") ?? "", /"stringValue":"packages"/);
});
