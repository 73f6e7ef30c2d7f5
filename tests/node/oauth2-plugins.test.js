// The OAuth 2.0 plugins of `plugins/js` against a real provider. The route `/out` gets a token, and calls the route `/in`,
// which introspects it.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { configured } from "./gateway.js";
import { application, listen, provider } from "./world.js";

const SECRET = "a secret: with+special%characters";
const AUDIENCE = "https://orders.test";

async function start(t) {
  const id = await provider("http://127.0.0.1", SECRET, {
    client: { grant_types: ["client_credentials"], response_types: [], redirect_uris: [] },
    ttl: { ClientCredentials: 600 },
    features: {
      clientCredentials: { enabled: true },
      introspection: { enabled: true, allowedPolicy: () => true },
      revocation: { enabled: true },
      resourceIndicators: { getResourceServerInfo: (_, audience) => ({ audience, scope: "read write" }) },
    },
  });
  const app = await application();
  const gateway = await configured({ proxy: { workers: 1 } });
  // The gateway would detect a direct call to itself as a loop.
  const api = await listen(async ({ headers: { authorization } }, res) => {
    const response = await fetch(`${gateway.proxy}/in/`, { headers: { authorization } });
    res.writeHead(response.status).end(await response.text());
  });
  t.after(() => Promise.all([gateway.close(), api.close(), app.close(), id.close()]));
  const put = (kind, name, fields) => gateway.api("PUT", `${kind}/default/${name}`, fields);
  await put("secret", "id", { data: SECRET });
  for (const name of ["oauth2-introspection", "oauth2-client-credentials"]) {
    const source = readFileSync(join(import.meta.dirname, `../../plugins/js/${name}/${name}.ts`), "utf8");
    await put("module", name, { source, permissions: { net: ["127.0.0.1"] }, limits: { cpu: "20s" } });
  }
  const client = { client_id: "app", client_secret: `\${secret:id}`, scopes: ["read"], timeout_ms: 20_000 };
  const introspection = (settings) => ({
    name: "module/oauth2-introspection",
    config: { ...client, url: `${id.url}/token/introspection`, audience: AUDIENCE, ...settings },
  });
  const config = { ...client, url: `${id.url}/token`, parameters: { resource: AUDIENCE } };
  await put("service", "app", { urls: [app.url] });
  await put("service", "api", {
    urls: [api.url],
    plugins: [{ name: "module/oauth2-client-credentials", config }],
  });
  await put("route", "out", { paths: ["/out"], service: "api" });
  for (const [name, plugins] of Object.entries({
    in: [introspection({ cache_seconds: 0, forward_token: true })],
    cached: [introspection({ cache_seconds: 600 })],
    writers: [introspection({ cache_seconds: 600 }), { name: "acl", config: { allow: ["write"] } }],
    lenient: [introspection({ allow_missing_audience: true, scopes: [] })],
    other: [introspection({ cache_seconds: 600, audience: "https://other.test" })],
  })) {
    await put("route", name, { paths: [`/${name}/**`], service: "app", plugins });
  }
  const authorization = `Basic ${btoa(`app:${encodeURIComponent(SECRET)}`)}`;
  const post = (path, form) =>
    fetch(id.url + path, { method: "POST", headers: { authorization }, body: new URLSearchParams(form) });
  return { app, config, id, gateway, introspection, post, put };
}

test("introspection checks audience and scopes, and returns 503 while the provider is down", async (t) => {
  const { app, id, gateway, introspection, post, put } = await start(t);
  const issue = async (scope) =>
    (await (await post("/token", { grant_type: "client_credentials", resource: AUDIENCE, scope })).json()).access_token;
  const status = async (route, token) =>
    (await fetch(`${gateway.proxy}/${route}/`, { headers: { authorization: `Bearer ${token}` } })).status;
  const reader = await issue("read");
  assert.equal(await status("cached", reader), 200);
  assert.equal(await status("other", reader), 401);
  assert.equal(await status("writers", reader), 403);
  assert.equal(await status("writers", await issue("read write")), 200);
  assert.equal(await status("cached", await issue("write")), 403);
  assert.equal(await status("cached", "unknown"), 401);
  const withoutAudience = (await (await post("/token", { grant_type: "client_credentials" })).json()).access_token;
  assert.equal(await status("cached", withoutAudience), 401);
  assert.equal(await status("lenient", withoutAudience), 200);
  await put("service", "checked", { urls: [app.url], require_auth: true, plugins: [introspection()] });
  await put("route", "both", {
    paths: ["/both/**"],
    service: "checked",
    plugins: [introspection({ scopes: ["write"] })],
  });
  assert.equal(await status("both", reader), 403);
  assert.equal(await status("both", await issue("read write")), 200);
  id.close();
  assert.equal(await status("cached", reader), 200);
  assert.equal(await status("in", reader), 503);
});

test("shadow copies use the live token, and are discarded if they need another one", async (t) => {
  const { config, id, gateway, put } = await start(t);
  const entry = (scopes) => ({ name: "module/oauth2-client-credentials", config: { ...config, scopes } });
  const route = { name: "out", paths: ["/out"], service: "app" };
  await put("route", "out", { ...route, plugins: [entry(["read"])] });
  for (const [scope, expected] of [
    ["read", [3, 0]],
    ["write", [0, 3]],
  ]) {
    const changes = { routes: [{ ...route, plugins: ["request-id", entry([scope])] }] };
    const rollout = await gateway.api("POST", "rollout", { steps: ["shadow", "hold", "50%"], changes });
    for (let count = 0; count < 3; count++) await (await fetch(`${gateway.proxy}/out`)).json();
    let diff;
    do [diff] = (await gateway.api("GET", `rollout/${rollout.id}/diff`)).routes;
    while (!diff || diff.compared + diff.discarded < 3);
    assert.deepEqual([diff.compared, diff.discarded, ...diff.statuses], expected);
    await gateway.api("POST", `rollout/${rollout.id}/abort`);
  }
  assert.equal(id.grants.length, 1);
});

test("20 concurrent requests share one token, and one more after it is revoked", async (t) => {
  const { id, gateway, post } = await start(t);
  async function tokenOfBurst() {
    const seen = await Promise.all(
      Array.from({ length: 20 }, async () => (await fetch(`${gateway.proxy}/out`)).json()),
    );
    for (const request of seen) assert.equal(request.headers?.["x-consumer-username"], "app", JSON.stringify(request));
    return seen[0].headers.authorization.slice("Bearer ".length);
  }
  const token = await tokenOfBurst();
  assert.deepEqual(id.grants, ["client_credentials"]);
  await post("/token/revocation", { token });
  assert.notEqual(await tokenOfBurst(), token);
  assert.equal(id.grants.length, 2);
  await gateway.restart();
  await tokenOfBurst();
  assert.equal(id.grants.length, 3);
});
