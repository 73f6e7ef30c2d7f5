// Runs the CI script of `examples/saas-edge`, as its team would, against a real gateway.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { cpSync, readFileSync, rmSync } from "node:fs";
import { createServer, get } from "node:http";
import { join, resolve } from "node:path";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";
import { configured } from "./gateway.js";
import { project } from "./project.js";
import { binary } from "./world.js";

/** A copy of the example, in which `ci` runs the script. */
function repository(t) {
  const app = project(t, {}, []);
  cpSync(join(import.meta.dirname, "../../examples/saas-edge"), app.root, { recursive: true });
  app.link("bin/dgate", resolve(binary));
  app.env.PATH = `${join(app.root, "bin")}:${process.env.PATH}`;
  return {
    ...app,
    async ci(...words) {
      const { stdout } = await promisify(execFile)(join(app.root, "ci.sh"), words, { env: app.env });
      return stdout;
    },
    edit(file, from, to) {
      app.write({ [file]: readFileSync(join(app.root, file), "utf8").replace(from, to) });
    },
  };
}

test("the example's tests pass, and notice a missing plugin", async (t) => {
  const app = repository(t);
  await app.ci("test");
  app.edit("gateway/api.yaml", "      - module/tenant\n", "");
  await assert.rejects(app.ci("test"), { stdout: /FAIL +the API needs a key/ });
});

test("a second deployment rolls out, deletes what the files have lost, and keeps a customer", async (t) => {
  const app = repository(t);
  const gateway = await configured({ resources: { namespaces: [{ name: "saas" }] } });
  t.after(() => gateway.close());
  const api = createServer((request, response) => response.end(request.headers["x-tenant"]));
  await once(api.listen(0, "127.0.0.1"), "listening");
  t.after(() => api.close());
  app.edit("overlays/production.yaml", "api.internal:8080", `127.0.0.1:${api.address().port}`);
  app.edit("overlays/production.yaml", /\w+\.internal:8080/g, "127.0.0.1:1");
  app.env.DGATE_ADMIN_API = gateway.admin;
  app.env.LOGIN_ISSUER = "http://127.0.0.1:1";
  assert.match(await app.ci("review"), /\+ route saas\/api/);
  Object.assign(app.env, { LOGIN_SECRET: "login", STRIPE_WEBHOOK_SECRET: "whsec_stripe" });
  assert.doesNotMatch(await app.ci("deploy"), /rollout 1/);

  app.dgate("put", "consumer", "saas/ann", "groups=pro", "metadata.tenant=acme");
  const apikey = app.dgate("credential", "add", "saas/ann").stdout.trim();
  const open = async (path) => {
    const request = get(gateway.proxy + path, { headers: { host: "saas.example.com", apikey }, agent: false });
    const [response] = await once(request, "response");
    return `${response.statusCode} ${await text(response)}`;
  };
  assert.equal(await open("/v1/reports/sales"), "200 acme");

  app.edit("gateway/tenant.ts", '"x-tenant", tenant', '"x-tenant", tenant.toUpperCase()');
  rmSync(join(app.root, "gateway/console.yaml"));
  app.edit("overlays/production.yaml", /.*name: console.*\n/, "");
  assert.match(await app.ci("review"), /- route saas\/console/);
  const deployed = app.ci(
    "deploy",
    "--steps",
    "100%",
    "--interval",
    "1s",
    "--guard",
    "min_requests=3,latency_p99=none",
  );
  let isRunning = true;
  const ended = Promise.allSettled([deployed]).then(() => {
    isRunning = false;
  });
  while (isRunning) await Promise.race([ended, setTimeout(100).then(() => open("/v1/items"))]);
  assert.match(await deployed, /rollout 1 completed/);
  assert.equal(await open("/v1/items"), "200 ACME");
  assert.match(await open("/console/"), /^404/);
  assert.match(await app.ci("deploy"), /nothing to change/);
});
