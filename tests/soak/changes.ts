// The soak test's administrative activities: resource and document changes, reloads and metrics scrapes.

import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";
import type { Activity } from "./activity.ts";
import { expectStatus, send } from "./clients.ts";
import { type Gateway, MODIFIER } from "./gateway.ts";
import { startUpstream, type Upstream } from "./upstream.ts";

/** How many applications and documents exist at a time. */
const APPLICATIONS = 3;
const DOCUMENTS = 100;

/** Adds an application with new names and a new endpoint, sends requests to it, and deletes the oldest one. */
function applications(gateway: Gateway): Activity["run"] {
  const live: { name: string; namespace: string; upstream: Upstream }[] = [];
  return async (n) => {
    const name = `app-${n}`;
    // Every other application has its own namespace, because a namespace is deleted as a whole.
    const namespace = n % 2 ? name : "default";
    const upstream = await startUpstream();
    const identity = { name, namespace };
    live.push({ ...identity, upstream });
    const key = `the-key-of-the-consumer-${name}`;
    const plugins = [
      "key-auth",
      { name: "rate-limit", config: { limit: 2 } },
      { name: "cache", config: { ttl: "1m" } },
    ];
    await gateway.call("POST", "/api/v1/apply", {
      namespaces: n % 2 ? [{ name }] : [],
      domains: [{ ...identity, patterns: [`${name}.test`] }],
      services: [{ ...identity, urls: [upstream.url], health_check: { active: {} }, circuit_breaker: {} }],
      modules: [{ ...identity, source: `${MODIFIER} // ${name}`, limits: { cpu: "5s" } }],
      consumers: [{ ...identity, credentials: [{ key }] }],
      routes: [{ ...identity, paths: [`/${name}/**`], service: name, modules: [name], plugins }],
    });
    const options = { headers: { host: `${name}.test`, apikey: key } };
    for (const status of [200, 200, 429]) await expectStatus([status], send(`${gateway.http}/${name}/page`, options));

    for (const old of live.splice(0, Math.max(0, live.length - APPLICATIONS))) {
      const kinds = ["route", "service", "module", "consumer", "domain"];
      const paths =
        old.namespace === "default"
          ? kinds.map((kind) => `${kind}/default/${old.name}`)
          : [`namespace/${old.name}?cascade=true`];
      for (const path of paths) await gateway.call("DELETE", `/api/v1/${path}`);
      old.upstream.close();
    }
  };
}

async function writeDocuments(gateway: Gateway, n: number): Promise<void> {
  const notes = "/api/v1/document/default/notes";
  const data = { text: "note ".repeat(200) };
  await gateway.call("PUT", `${notes}/kept-${n}`, { data });
  if (n >= DOCUMENTS) await gateway.call("DELETE", `${notes}/kept-${n - DOCUMENTS}`);
  if (n % 5 === 0)
    await gateway.call("PUT", `${notes}/expiring-${n}`, { data, expires_at: new Date(Date.now() + 5000) });
}

async function reload(gateway: Gateway): Promise<void> {
  const route = gateway.reload();
  for (const end = Date.now() + 30_000; (await send(`${gateway.http}/${route}/page`)) !== 200; await setTimeout(100)) {
    assert.ok(Date.now() < end, `the route ${route} has not appeared`);
  }
}

async function scrape(gateway: Gateway, n: number): Promise<void> {
  await gateway.call("GET", "/metrics", undefined, { accept: n % 2 ? "application/openmetrics-text" : "text/plain" });
  for (const path of ["/readyz", "/api/v1/stats", "/api/v1/logs"]) await gateway.call("GET", path);
}

export function changes(gateway: Gateway): Activity[] {
  return [
    { name: "application replaced", perSecond: 0.5, run: applications(gateway) },
    { name: "document replaced", perSecond: 4, run: (n) => writeDocuments(gateway, n) },
    { name: "reload", perSecond: 0.2, run: () => reload(gateway) },
    { name: "scrape", perSecond: 0.2, run: (n) => scrape(gateway, n) },
  ];
}
