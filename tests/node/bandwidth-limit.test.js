// The `bandwidth-limit` plugin with curl.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { get } from "node:http";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { configured } from "./gateway.js";
import { project } from "./project.js";
import { install, publish, SECRET } from "./ready-made.js";
import { listen } from "./world.js";

const FILE = randomBytes(400_000);
const limit = (config) => ({ name: "module/bandwidth-limit", config: { limit: "400KB", burst: 0, ...config } });

async function start(t, plugins) {
  const { root, write } = project(t, { "file.bin": FILE }, []);
  const files = { name: "files", config: { root, cache_control: "public, max-age=600" } };
  const origin = await configured({ resources: { routes: [{ name: "files", paths: ["/**"], plugins: [files] }] } });
  const gateway = await configured({ proxy: { workers: 2 } });
  t.after(() => Promise.all([origin.close(), gateway.close()]));
  await install(gateway, "bandwidth-limit");
  await install(gateway, "upstream-jwt");
  await gateway.api("PUT", "consumer/default/ann", { credentials: [{ key: "the-key-of-ann" }] });
  await publish(gateway, origin.proxy, plugins);
  async function curl(output, ...options) {
    const words = ["-sS", "-H", "apikey: the-key-of-ann", "-o", output, "-w", "[%{json},%{header_json}]", ...options];
    const { stdout } = await promisify(execFile)("curl", [...words, `${gateway.proxy}/file.bin`], { cwd: root });
    const [result, headers] = JSON.parse(stdout.replace(/"http_connect":000/, '"http_connect":0'));
    return { ...result, headers };
  }
  return { curl, gateway, origin, read: (name) => readFileSync(join(root, name)), write };
}

for (const [title, plugins] of Object.entries({
  alone: [limit()],
  "with authentication, the cache and compression": ["key-auth", limit({ by: "consumer" }), "cache", "compress"],
  "before other modules": [
    limit(),
    limit({ limit: "1MB" }),
    { name: "module/upstream-jwt", config: { secret: SECRET } },
  ],
})) {
  test(`a download keeps its headers and can be resumed, ${title}`, async (t) => {
    const { curl, gateway, origin, read, write } = await start(t, plugins);
    const original = (await fetch(`${origin.proxy}/file.bin`, { method: "HEAD" })).headers;
    const whole = await curl("whole", "--compressed");
    assert.ok(whole.time_total > 0.95, `${whole.time_total} s`);
    assert.ok(read("whole").equals(FILE));
    for (const { headers } of [whole, await curl("head", "--head")]) {
      for (const name of ["content-length", "etag", "last-modified", "accept-ranges"]) {
        assert.deepEqual(headers[name], [original.get(name)], name);
      }
    }

    await gateway.restart();
    write({ resumed: FILE.subarray(0, 200_000) });
    const rest = await curl("resumed", "--continue-at", "-", "-H", `if-range: ${original.get("etag")}`);
    assert.deepEqual([rest.http_code, rest.headers["content-length"]], [206, ["200000"]]);
    assert.deepEqual(rest.headers["content-range"], ["bytes 200000-399999/400000"]);
    assert.ok(rest.time_total > 0.45, `${rest.time_total} s`);
    assert.ok(read("resumed").equals(FILE));
  });
}

test("parallel ranges share the client's limit", async (t) => {
  const { curl } = await start(t, [limit()]);
  const startedAt = performance.now();
  await Promise.all([0, 1, 2, 3].map((part) => curl(`part-${part}`, "--range", `${part}00000-${part}99999`)));
  // Separate limits would take 250 ms. Downloads that start together can each gain one slice of 50 ms.
  assert.ok(performance.now() - startedAt > 750);
});

test("a client that disconnects ends the upstream's response", async (t) => {
  const { gateway } = await start(t, []);
  const app = await listen((_, response) => response.write(FILE));
  t.after(app.close);
  await publish(gateway, app.url, [limit({ limit: 1000 })]);
  const client = get(gateway.proxy);
  const [[, served], [received]] = await Promise.all([once(app.server, "request"), once(client, "response")]);
  await once(received, "data");
  client.destroy();
  await once(served, "close");
  assert.equal(served.writableEnded, false);
});

test("clients that disconnect while they wait give their turns back", async (t) => {
  const { gateway } = await start(t, []);
  const app = await listen((_, response) => response.end("a"));
  t.after(app.close);
  await publish(gateway, app.url, [limit({ limit: 1 })]);
  // Each byte takes a second, so without refunds the last request would exceed `limits.wall`.
  for (let count = 0; count < 60; count++) {
    const client = get(gateway.proxy);
    await once(client, "response");
    client.destroy();
  }
  assert.equal(await (await fetch(gateway.proxy)).text(), "a");
});
