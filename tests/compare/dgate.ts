// Builds DGate's configuration and command line for a benchmark scenario.

import { ROOM_MODULE } from "./broadcast.ts";
import { bundle } from "./bundle.ts";
import type { Fixture } from "./fixture.ts";
import { PLUGINS } from "./plugins.ts";
import { QUEUE_MODULE } from "./queue.ts";
import { API_KEY, APP_ORIGIN, type Fn, range, routePrefix, type Setup } from "./scenarios.ts";

const functions = (upstream: string): Record<Fn, string> => ({
  hello: `export const requestHandler = () => Response.json({ message: "hello" });`,
  modify: `
    export const requestModifier = (ctx) => { ctx.request.headers.set("X-Req", "1"); };
    export const responseModifier = (ctx) => { ctx.response.headers.set("X-Res", "1"); };`,
  compute: `
    export async function requestHandler(ctx) {
      const { items } = await ctx.request.json();
      const list = items.map((x) => ({ id: x.id, w: x.v * 2 })).sort((a, b) => a.w - b.w);
      return Response.json({ count: list.length, items: list });
    }`,
  fetch: `
    export async function requestHandler() {
      const answer = await (await fetch("http://${upstream}/hello")).json();
      return Response.json({ ...answer, merged: true });
    }`,
});

/** Creates the `n`th resource of each kind, for scenarios with many resources. */
export const RESOURCE_FACTORIES = {
  route: (n: number) => ({ name: `r${n}`, paths: [`${routePrefix(n)}{id}`], service: "up" }),
  consumer: (n: number) => ({ name: `c${n}`, credentials: [{ key: `the-key-of-the-consumer-${n}` }] }),
};

function modules(fixture: Fixture, { fn, worker, plugins, neighbour }: Setup, limits?: object): object[] {
  if (neighbour) return [{ name: "fn", source: bundle("neighbour") }];
  if (plugins) return Object.entries(PLUGINS[plugins]).map(([name, source]) => ({ name, source, limits }));
  const permissions = fn === "fetch" || worker === "fanout" ? { net: ["127.0.0.1"] } : undefined;
  if (worker) {
    const env = { UPSTREAM: `http://${fixture.upstream}` };
    return [{ name: "fn", source_file: fixture.write("worker.js", bundle(worker)), env, permissions, limits }];
  }
  if (!fn) return [];
  return [{ name: "fn", source: functions(fixture.upstream)[fn], permissions, limits }];
}

const API_PLUGINS = [
  { name: "key-auth" },
  { name: "rate-limit", config: { limit: 1_000_000, window: "1s", by: "consumer" } },
  { name: "cors", config: { allow_origins: [APP_ORIGIN] } },
  { name: "request-transform", config: { set: { headers: { "X-Req": "1" } } } },
];

function consumers({ apiKey, consumers = 0 }: Setup): object[] {
  return apiKey
    ? [{ name: "app", credentials: [{ key: API_KEY }] }]
    : range(consumers).map(RESOURCE_FACTORIES.consumer);
}

function routes({ fn, worker, routes, cache, files, apiKey, plugins, neighbour }: Setup): object[] {
  if (neighbour) {
    return [
      { name: "fn", paths: ["/work/**"], modules: ["fn"] },
      { name: "all", paths: ["/**"], service: "up" },
    ];
  }
  if (plugins) {
    const entries = Object.keys(PLUGINS[plugins]).map((name) => `module/${name}`);
    return [{ name: "all", paths: ["/**"], service: "up", plugins: entries }];
  }
  if (files) return [{ name: "files", paths: ["/**"], plugins: [{ name: "files", config: { root: "www" } }] }];
  if (apiKey) return [{ name: "api", paths: ["/**"], service: "up", plugins: API_PLUGINS }];
  if (worker) return [{ name: "fn", paths: ["/**"], modules: ["fn"] }];
  if (routes) return range(routes).map(RESOURCE_FACTORIES.route);
  if (fn && fn !== "modify") return [{ name: "fn", paths: ["/fn"], modules: ["fn"] }];
  const caching = cache ? [{ name: "cache", config: { ttl: "1h" } }] : [];
  return [{ name: "all", paths: ["/**"], service: "up", plugins: caching, modules: fn ? ["fn"] : [] }];
}

const QUEUE_RESOURCES = {
  // The backlog alone would reach the default limit.
  collections: [{ name: "jobs", queue: true, max_messages: 1_000_000 }],
  modules: [{ name: "fn", source: QUEUE_MODULE, env: { JOBS: { queue: "jobs" } }, consumes: [{ queue: "jobs" }] }],
  routes: [{ name: "fn", paths: ["/**"], modules: ["fn"] }],
};

const ROOM_RESOURCES = {
  // The default allows 4,096 WebSockets.
  modules: [{ name: "fn", source: ROOM_MODULE, limits: { memory: "512MiB" } }],
  routes: [{ name: "fn", paths: ["/**"], modules: ["fn"] }],
};

/** Writes the configuration and returns the command line. `limits` applies to the scenario's modules. */
export function dgate(binary: string, fixture: Fixture, setup: Setup, limits?: object): string[] {
  const hasQueue = setup.backlog !== undefined;
  const hasStorage = hasQueue || setup.project;
  const configuration = {
    version: 1,
    storage: hasStorage ? { path: "storage" } : undefined,
    log: setup.log ? undefined : { level: "warn", access: false },
    proxy: {
      workers: 1,
      listen: [
        setup.h2 ? fixture.h2c : fixture.http,
        ...(setup.neighbour ? [fixture.functions] : []),
        ...fixture.modules,
      ],
      tls:
        setup.tls || setup.neighbour
          ? { listen: [fixture.tls], cert_file: fixture.cert, key_file: fixture.key }
          : undefined,
    },
    admin: { listen: fixture.admin },
    resources: {
      services: [
        { name: "up", urls: [setup.h2Upstream ? `h2c://${fixture.h2Upstream}` : `http://${fixture.upstream}`] },
      ],
      modules: modules(fixture, setup, limits),
      routes: routes(setup),
      consumers: consumers(setup),
      ...(hasQueue && QUEUE_RESOURCES),
      ...(setup.room && ROOM_RESOURCES),
    },
  };
  // JSON is valid YAML. Most users write YAML, so the memory measurement must include that parser.
  const command = [binary, "serve", "-c", fixture.write("dgate.yaml", JSON.stringify(configuration, null, 1))];
  return hasStorage ? ["env", "-u", "DGATE_STORAGE", ...command] : command;
}
