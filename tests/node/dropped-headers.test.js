// A module gets one warning for each header that it sets and the gateway drops.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { configured } from "./gateway.js";
import * as world from "./world.js";

const upstream = await world.application();
const gateway = await configured();
after(() => Promise.all([gateway.close(), upstream.close()]));

const set = (name) => `ctx.request.headers.set("${name}", "private")`;
const COPY = "new Request(ctx.request, { headers: [...ctx.request.headers] })";
const put = (body) =>
  `ctx.next(ctx.request, { method: "PUT", body: "${body}", headers: { "content-length": "${body.length}" } })`;
const HIDDEN = { hide_client: true };

/** The hook, its code, the expected warning, and the service's settings. */
const CASES = [
  ["requestModifier", set("host"), /`host`.*preserve_host/],
  ["requestModifier", set("host"), null, { preserve_host: true }],
  ["requestModifier", `${set("host")}; return ${COPY}`, /`host`/],
  ["requestModifier", set("connection"), /`connection`.*hop-by-hop/],
  ["requestModifier", set("proxy-authorization"), /`proxy-authorization`/],
  ["requestModifier", set("content-length"), /`content-length`/],
  [
    "requestModifier",
    `return new Request(ctx.request, { method: "PUT", body: "a", headers: { "content-length": "1" } })`,
    null,
  ],
  ["requestModifier", set("x-correlation-id"), /`x-correlation-id`.*hide_client/, HIDDEN],
  ["requestModifier", set("x-correlation-id"), null],
  ["requestModifier", `${set("x-tenant")}; return ${COPY}`, null, HIDDEN],
  ["requestModifier", set("x-consumer-plan"), null],
  ["authenticate", `${set("x-consumer-plan")}; return { name: "ann" }`, /`x-consumer-plan`.*authentication/],
  ["fetchUpstream", set("host"), /`host`/],
  ["requestHandler", `return ctx.next(ctx.request, { headers: { host: "private" } })`, /`host`/],
  ["requestHandler", `${set("cookie")}; return ctx.next()`, /`cookie`/, HIDDEN],
  ["requestHandler", `return Promise.all([${put("a")}, ${put("bc")}]).then(([first]) => first)`, null],
  ["requestHandler", `return ctx.next(${COPY})`, null, HIDDEN],
  ["requestHandler", `return fetch(ctx.service.urls[0], { headers: { host: "private" } })`, /fetch ignores/],
  ["requestHandler", "return fetch(ctx.service.urls[0], ctx.request)", null],
  ["requestHandler", `return new Response("", { headers: { connection: "close" } })`, /client.*`connection`/],
  ["requestHandler", `return new Response("", { headers: { connection: "keep-alive" } })`, null],
  ["responseModifier", `ctx.response.headers.set("content-length", "1")`, /client.*`content-length`/],
  ["responseModifier", `return new Response("short", ctx.response)`, null],
];

for (const [index, [hook, code, warning, settings = {}]] of CASES.entries()) {
  test(`${warning ? "warns" : "is silent"}: ${hook} { ${code} } with ${JSON.stringify(settings)}`, async () => {
    const name = `case-${index}`;
    const permissions = { net: [new URL(upstream.url).host] };
    await gateway.api("POST", "apply", {
      modules: [{ name, source: `export function ${hook}(ctx) { ${code} }`, permissions }],
      services: [{ name, urls: [upstream.url], ...settings }],
      routes: [{ name, paths: [`/${name}`], service: name, plugins: [`module/${name}`] }],
    });
    for (let round = 0; round < 2; round++) {
      const response = await fetch(`${gateway.proxy}/${name}`, { headers: { cookie: "a=1" } });
      assert.equal(response.status, 200, await response.text());
    }
    const { items } = await gateway.api("GET", `logs?module=${name}&level=warn`);
    const log = JSON.stringify(items);
    assert.equal(items.length, warning ? 1 : 0, log);
    if (warning) assert.match(log, warning);
    assert.doesNotMatch(log, /private/);
  });
}
