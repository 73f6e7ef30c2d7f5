// A change reaches everything that depends on it, and nothing else. The links are reports about other gateways.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { echoHeaders, finish, range, serve, upstream } from "./traffic.js";

const tagging = (tag) => ({
  name: "request-transform",
  config: { placeholders: true, set: { headers: { "x-tag": tag } } },
});
const route = (name, more) => ({ name, paths: [`/${name}`], service: "app", ...more });

/** Starts a gateway with the service `app`. `tag` returns the header `x-tag` at the upstream, or the status of an error. */
async function start(t, resources, plugins = []) {
  const { url } = await upstream(t, "http", echoHeaders);
  const { api, h1 } = await serve(t, { services: [{ name: "app", urls: [url], plugins }], ...resources });
  async function tag(path, headers) {
    const { status, body } = await finish(h1("GET", path, headers));
    return status === 200 ? JSON.parse(body)["x-tag"] : status;
  }
  return { api, tag, url };
}

// https://github.com/Kong/kong/issues/5374
test("concurrent changes among thousands of routes lose none", async (t) => {
  const routes = range(2000).map((n) => route(`r${n}`, { paths: [`/r${n}/{id}`] }));
  const { api, tag } = await start(t, { routes }, [tagging("found")]);
  const change = async (n) => {
    await api("PUT", `route/default/new${n}`, route(`new${n}`, { paths: [`/r${n}/x/new`] }));
    await api("DELETE", `route/default/r${n}`);
    await check(n);
  };
  const check = async (n) => {
    const paths = [`/r${n}/x`, `/r${n}/x/new`, `/r${n}0/x`, `/r${n}99/x`];
    assert.deepEqual(await Promise.all(paths.map((path) => tag(path))), [404, "found", "found", "found"], `r${n}`);
  };
  const changed = range(10).map((n) => n + 10);
  await Promise.all(changed.map(change));
  for (const n of changed) await check(n);
});

// https://github.com/apache/apisix/issues/12393
test("an unchanged key leads to the changed consumer, among thousands", async (t) => {
  const key = (n) => `the-key-of-consumer-${n}`;
  const consumers = range(2000).map((n) => ({
    name: `c${n}`,
    credentials: [{ key: key(n) }],
    metadata: { plan: "free" },
  }));
  const plugins = [{ name: "key-auth" }, tagging("{consumer.name} {consumer.metadata.plan}")];
  const { api, tag } = await start(t, { consumers, routes: [route("busy"), route("rare")] }, plugins);
  const as = (n, path = "/busy") => tag(path, { apikey: key(n) });
  assert.deepEqual([await as(700), await as(700, "/rare")], ["c700 free", "c700 free"]);
  for (const plan of ["gold", "free", "silver"]) {
    await api("PATCH", "consumer/default/c700", { metadata: { plan } });
    assert.deepEqual([await as(700), await as(701)], [`c700 ${plan}`, "c701 free"]);
  }
  assert.equal(await as(700, "/rare"), "c700 silver");
  await api("DELETE", "consumer/default/c700");
  assert.deepEqual([await as(700), await as(1999)], [401, "c1999 free"]);
});

// https://github.com/apache/apisix/issues/8481
test("a changed plugin of a service reaches the routes that it has now", async (t) => {
  const { api, tag, url } = await start(t, { routes: [route("stays"), route("leaves")] }, [tagging("first")]);
  await api("PUT", "service/default/other", { urls: [url], plugins: [tagging("first")] });
  await api("PUT", "route/default/joins", route("joins", { service: "other" }));
  const tags = () => Promise.all([tag("/stays"), tag("/joins"), tag("/leaves")]);
  assert.deepEqual(await tags(), ["first", "first", "first"]);
  await api("PATCH", "route/default/joins", { service: "app" });
  await api("PATCH", "route/default/leaves", { service: "other" });
  for (const value of ["second", "first", "third"]) {
    await api("PATCH", "service/default/app", { plugins: [tagging(value)] });
    assert.deepEqual(await tags(), [value, value, "first"]);
  }
});

// https://github.com/apache/apisix/issues/10084
test("a removed limit ends, and an equal limit of another route keeps its own count", async (t) => {
  const plugins = [{ name: "rate-limit", config: { limit: 1, window: "24h" } }];
  const { api, tag } = await start(t, { routes: [route("a", { plugins }), route("b", { plugins })] }, [
    tagging("passed"),
  ]);
  const both = async () => [await tag("/a"), await tag("/b")];
  assert.deepEqual(await both(), ["passed", "passed"]);
  assert.deepEqual(await both(), [429, 429]);
  await api("PATCH", "route/default/a", { plugins: [] });
  for (const _ of range(2)) assert.deepEqual(await both(), ["passed", 429]);
});

// https://github.com/apache/apisix/issues/7610
test("no route uses the old address of a service, although its connections are open", async (t) => {
  const names = range(8).map((n) => `r${n}`);
  const { api, tag, url } = await start(t, { routes: names.map((name) => route(name)) }, [tagging("old")]);
  const moved = await upstream(t, "http", (_, res) => res.end(JSON.stringify({ "x-tag": "new" })));
  const urls = { old: url, new: moved.url };
  for (const place of ["old", "new", "old", "new"]) {
    await api("PATCH", "service/default/app", { urls: [urls[place]] });
    assert.deepEqual(await Promise.all(names.map((name) => tag(`/${name}`))), Array(8).fill(place));
  }
});

test("a rotated secret reaches each kind of user, and none can be deleted", async (t) => {
  const names = ["service", "route", "module", "env", "namespace"];
  const tagged = (name) => [tagging(`\${secret:${name}}`)];
  const source = `export default { fetch: (_, env) => Response.json({ "x-tag": env.TAG }) };`;
  const { url } = await upstream(t, "http", echoHeaders);
  const home = (name) => (name === "namespace" ? "shop" : "default");
  const { api, tag } = await start(t, {
    namespaces: [{ name: "default" }, { name: "shop", plugins: tagged("namespace") }],
    domains: [{ namespace: "shop", name: "shop", patterns: ["shop.test"] }],
    secrets: names.map((name) => ({ namespace: home(name), name, data: "old" })),
    services: [
      { name: "app", urls: [url] },
      { name: "tagged", urls: [url], plugins: tagged("service") },
      { namespace: "shop", name: "app", urls: [url] },
    ],
    modules: [{ name: "m", source, env: { TAG: { secret: "module" } } }],
    routes: [
      route("service", { service: "tagged" }),
      route("route", { plugins: tagged("route") }),
      route("module", { modules: ["m"] }),
      route("env", { modules: [{ name: "m", env: { TAG: { secret: "env" } } }] }),
      route("namespace", { namespace: "shop" }),
    ],
  });
  const expected = names.map(() => "old");
  for (const [at, name] of names.entries()) {
    await assert.rejects(api("DELETE", `secret/${home(name)}/${name}`));
    await api("PUT", `secret/${home(name)}/${name}`, { data: "new" });
    expected[at] = "new";
    assert.deepEqual(await Promise.all(names.map((one) => tag(`/${one}`, { host: `${home(one)}.test` }))), expected);
  }
});

test("a removed endpoint finishes its request, without health checks and reports", async (t) => {
  const checks = { gone: 0, stays: 0 };
  let arrived;
  const open = new Promise((resolve) => {
    arrived = resolve;
  });
  const endpoint = (name) =>
    upstream(t, "http", (req, res) => (req.url === "/health" ? res.end(`${checks[name]++}`) : arrived(res)));
  const [gone, stays] = [await endpoint("gone"), await endpoint("stays")];
  const health_check = { active: { path: "/health", interval: "20ms" } };
  const urls = [gone.url, { url: stays.url, weight: 0 }];
  const { admin, api, h1 } = await serve(t, { services: [{ name: "app", urls, health_check }], routes: [route("a")] });
  const reported = async () => {
    const text = await (await fetch(`${admin}/metrics`)).text();
    return [...text.matchAll(/^dgate_endpoint_healthy.*endpoint="(.*?)"/gm)].map((found) => found[1]).sort();
  };
  const pending = finish(h1("GET", "/a"));
  const response = await open;
  await api("PATCH", "service/default/app?dry_run=true", { urls: [stays.url] });
  assert.deepEqual(await reported(), [gone.url, stays.url].sort());

  await api("PATCH", "service/default/app", { urls: [stays.url] });
  const tenChecks = async () => {
    for (const _ of range(10)) await once(stays.server, "request");
  };
  await tenChecks();
  const [before, after] = [checks.gone, await reported()];
  await tenChecks();
  response.end("whole");
  assert.deepEqual(after, [stays.url]);
  // One check may have been under way.
  assert.ok(checks.gone <= before + 1);
  assert.equal(String((await pending).body), "whole");
});
