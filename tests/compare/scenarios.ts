// Defines the benchmark scenarios: their requests, expected responses, and peers (the gateways that DGate is compared
// with).

import { ARTICLE, BOOKINGS, FEED, ORDER, PUSH, QUERY, ROOMS, TOKEN, USER_AGENT } from "./samples.ts";

export const PEER_NAMES = ["nginx", "HAProxy", "Caddy", "Traefik", "Lua", "workerd", "BullMQ", "Node"] as const;
export type Peer = (typeof PEER_NAMES)[number];
export type Gateway = "DGate" | Peer;
export type Fn = "hello" | "modify" | "compute" | "fetch";
/** A function in `workers/`. */
export type Worker =
  | "hono"
  | "jose"
  | "webhook"
  | "fanout"
  | "agent"
  | "template"
  | "reshape"
  | "graphql"
  | "xml"
  | "markdown"
  | "stripe"
  | "transforms"
  | "clone";

/**
 * The load beside which a latency scenario sends its requests. A `function` of `ms` takes a third of the CPU time, and a
 * `flood` takes all of it.
 */
export type Neighbour = { kind: "function" | "flood"; ms: number } | { kind: "handshakes" } | { kind: "garbage" };

/** A room whose `posters` each post one message, and then wait until all members have received them. */
export interface Room {
  client: "websocket" | "events";
  members: number;
  posters: number;
}

/** The gateway features that a scenario enables. By default, every path is proxied to the upstream. */
export interface Setup {
  log?: boolean;
  tls?: boolean;
  h2?: boolean;
  cache?: boolean;
  h2Upstream?: boolean;
  /** Serves `FILES` from disk. */
  files?: boolean;
  /** Checks an API key, applies a rate limit and CORS, and sets a request header. */
  apiKey?: boolean;
  fn?: Fn;
  worker?: Worker;
  /** A list of modules in `plugins.ts`. */
  plugins?: "chain" | "chain-sync" | "middleware";
  neighbour?: Neighbour;
  /** Runs a durable queue, with this number of delayed messages. */
  backlog?: number;
  room?: Room;
  /** Serves the modules of `PROJECT`. DGate receives them with `dgate apply`. */
  project?: boolean;
  routes?: number;
  consumers?: number;
}

export interface Scenario extends Setup {
  name: string;
  description: string;
  /**
   * - `request`, `sequential`: the CPU time of a request, under full load or one at a time.
   * - `operation`: the CPU time of one of the `operations` in a request.
   * - `memory`, `idle`, `stalled`: the memory after startup, per idle connection, or per unread download.
   * - `route`, `consumer`: the CPU time of creating such a resource.
   * - `latency`: the 99th percentile of proxied requests beside the `neighbour`.
   * - `queue`: a restart, and the CPU time of a message.
   * - `broadcast`: the CPU time of a delivery to one member of the `room`, and the memory of a member.
   * - `restart`, `deploy`, `test`, `rotation`: the CPU time of that task in a project.
   */
  measures:
    | "request"
    | "operation"
    | "sequential"
    | "memory"
    | "idle"
    | "stalled"
    | "route"
    | "consumer"
    | "latency"
    | "queue"
    | "broadcast"
    | "restart"
    | "deploy"
    | "test"
    | "rotation";
  /** For `operation`. */
  operations?: number;
  /** For `sequential`: the requests per second on one HTTPS connection. Without it, each request opens a connection. */
  rate?: number;
  /** For `idle` and `stalled`. */
  requestsPerConnection?: number;
  peers: Peer[];
  /** The load generator cycles through these paths. */
  paths: string[];
  /** The body of a POST. */
  body?: string;
  headers?: Record<string, string>;
  /**
   * The number of HTTP/1.1 connections. Slow scenarios use fewer, because requests that are in flight at the end of a
   * run consume CPU time but are not counted. `--instructions` scales its request count accordingly.
   */
  connections?: number;
  /** The expected response body: a string, or an object for JSON. */
  response: string | object;
  responseHeaders?: Record<string, string>;
}

export const HELLO =
  '{"message":"hello from upstream","service":"hello","version":1,"tags":["a","b","c"],"padding":"xxxx"}';
export const LARGE = "0123456789abcdef".repeat(6400);

/** Static files by path. The upstream sends each with a unique request ID. */
export const FILES = {
  "/5k.txt": "x".repeat(5000),
  "/24k.txt": "x".repeat(24_000),
  "/1m.txt": "x".repeat(1_000_000),
  "/10m.txt": "x".repeat(10_000_000),
};
export const API_KEY = "the-key-of-the-comparison";
export const APP_ORIGIN = "https://app.test";

/** The fields of `HELLO` that the `fanout` function returns. */
const STATUS = { version: 1, tags: ["a", "b", "c"] };

const JSON_TYPE = { "Content-Type": "application/json" };

export const hasModule = ({ fn, worker, plugins }: Setup) => (fn ?? worker ?? plugins) !== undefined;
export const range = (length: number) => Array.from({ length }, (_, n) => n);
export const routePrefix = (n: number) => `/route/${String(n).padStart(4, "0")}/items/`;

/** About 2 KiB of JSON, in a fixed scrambled order. */
const ITEMS = range(100).map((id) => ({ id, v: (id * 7919) % 1000 }));
const SORTED = ITEMS.map(({ id, v }) => ({ id, w: v * 2 })).sort((a, b) => a.w - b.w);

function proxy(name: string, description: string, overrides: Partial<Scenario> = {}): Scenario {
  const peers: Peer[] = ["nginx", "HAProxy", "Caddy", "Traefik"];
  return { name, description, measures: "request", peers, paths: ["/hello"], response: HELLO, ...overrides };
}

function fn(fn: Fn, description: string, overrides: Partial<Scenario>): Scenario {
  return proxy(`fn-${fn}`, description, { fn, peers: ["Lua"], paths: ["/fn"], ...overrides });
}

function chain(plugins: "chain" | "chain-sync", description: string): Scenario {
  return proxy(`fn-${plugins}`, description, {
    plugins,
    peers: ["Lua"],
    paths: ["/hello?region=west&page=3"],
    headers: { authorization: `Bearer ${API_KEY}`, cookie: "lang=en; group=beta; seen=1", "user-agent": USER_AGENT },
    responseHeaders: { "x-seen": "west", "x-group": "beta", "referrer-policy": "no-referrer" },
  });
}

function worker(worker: Worker, description: string, overrides: Partial<Scenario>): Scenario {
  return proxy(`fn-${worker}`, description, { worker, peers: ["workerd"], paths: ["/fn"], ...overrides });
}

function change(measures: "route" | "consumer", among: number): Scenario {
  const setup = measures === "route" ? { routes: among, paths: [`${routePrefix(0)}42`] } : { consumers: among };
  const description = `a new ${measures} among ${among.toLocaleString("en")}`;
  return proxy(`new-${measures}-${among}`, description, { measures, peers: [], ...setup });
}

export const GET = proxy("get", "GET of 101 bytes");

function production(name: string, description: string, overrides: Partial<Scenario>): Scenario {
  return proxy(name, description, { peers: ["nginx", "HAProxy"], tls: true, ...overrides });
}

const file = (path: keyof typeof FILES) => ({ paths: [path], response: FILES[path] });

const PRODUCTION: Scenario[] = [
  production("browser", "20 headers and 2 KB of cookies over HTTP/2, logged", {
    h2: true,
    log: true,
    ...file("/5k.txt"),
    headers: {
      ...Object.fromEntries(range(18).map((n) => [`x-field-${n}`, `the value of field ${n}`])),
      "user-agent": USER_AGENT,
      cookie: range(10)
        .map((n) => `c${n}=${LARGE.slice(n, n + 200)}`)
        .join("; "),
    },
  }),
  production("api-key", "API key, rate limit, CORS and a header change, logged", {
    apiKey: true,
    log: true,
    headers: { apikey: API_KEY, origin: APP_ORIGIN },
    responseHeaders: { "access-control-allow-origin": APP_ORIGIN, "x-seen": "1" },
  }),
  production("low-rate", "200 requests per second, logged", { measures: "sequential", rate: 200, log: true }),
  production("connect", "a new connection per request, without TLS", { measures: "sequential", tls: false }),
  production("handshake", "a full TLS handshake per request", { measures: "sequential" }),
  production("file", "a static file of 5 KB over HTTP/2", {
    h2: true,
    files: true,
    peers: ["nginx"],
    ...file("/5k.txt"),
  }),
  production("large-file", "a static file of 10 MB, without TLS", {
    tls: false,
    files: true,
    peers: ["nginx"],
    connections: 2,
    ...file("/10m.txt"),
  }),
  production("grpc", "a gRPC call of 1 KiB", {
    h2: true,
    h2Upstream: true,
    paths: ["/grpc"],
    headers: { "content-type": "application/grpc", te: "trailers" },
    body: `\0\0\0\x04\0${"x".repeat(1024)}`,
    response: "\0\0\0\0\0",
    responseHeaders: { "grpc-status": "0" },
  }),
  production("h2-post", "POST of 50 KB to an HTTP/2 upstream", {
    h2: true,
    h2Upstream: true,
    paths: ["/consume"],
    body: "x".repeat(50_000),
    response: "ok",
  }),
  production("idle-tls", "an idle HTTPS connection", { measures: "idle", connections: 500 }),
  production("idle-h2", "an idle HTTP/2 connection after 40 responses of 24 KB", {
    measures: "idle",
    h2: true,
    connections: 50,
    requestsPerConnection: 40,
    ...file("/24k.txt"),
  }),
  production("stalled-h2", "an unread HTTP/2 download", {
    measures: "stalled",
    h2: true,
    connections: 5,
    requestsPerConnection: 30,
    ...file("/1m.txt"),
  }),
];

function latency(name: string, description: string, neighbour: Neighbour): Scenario {
  return proxy(`latency-${name}`, description, { measures: "latency", peers: ["Lua", "workerd"], neighbour });
}

const LATENCY: Scenario[] = [
  latency("20ms", "beside a function of 20 ms", { kind: "function", ms: 20 }),
  latency("flood-20ms", "beside 32 clients of a 20 ms function", { kind: "flood", ms: 20 }),
  latency("flood-2ms", "beside 32 clients of a 2 ms function", { kind: "flood", ms: 2 }),
  latency("flood-0.3ms", "beside 32 clients of a 0.3 ms function", { kind: "flood", ms: 0.3 }),
  latency("handshakes", "beside 200 TLS handshakes at once, each second", { kind: "handshakes" }),
  latency("gc", "beside garbage collection with 200,000 rows", { kind: "garbage" }),
];

const OPERATIONS = 200;

function builtIn(worker: Worker, description: string, overrides: Partial<Scenario>): Scenario {
  const load = { paths: [`/fn?count=${OPERATIONS}`], operations: OPERATIONS, connections: 1 };
  return proxy(worker, description, { measures: "operation", worker, peers: ["workerd"], ...load, ...overrides });
}

const BUILT_INS: Scenario[] = [
  builtIn("transforms", "a chunk passes through four transform streams", { response: { sum: 4 * OPERATIONS } }),
  builtIn("clone", "structuredClone of 3 KiB of JSON", { body: PUSH.body, response: JSON.parse(PUSH.body) }),
];

function queue(name: string, description: string, backlog: number): Scenario {
  const response = { stored: 0, delivered: 0, idSum: 0 };
  return proxy(name, description, { measures: "queue", backlog, peers: ["BullMQ"], paths: ["/status"], response });
}

const QUEUES: Scenario[] = [
  queue("queue", "a durable queue", 0),
  queue("queue-backlog", "a durable queue with 100,000 delayed messages", 100_000),
];

function broadcast(name: string, description: string, room: Room): Scenario {
  return proxy(`room-${name}`, description, { measures: "broadcast", room, peers: ["Node"], response: {} });
}

const BROADCASTS: Scenario[] = [
  broadcast("ws", "1,000 WebSockets", { client: "websocket", members: 1000, posters: 1 }),
  broadcast("ws-busy", "1,000 WebSockets, 10 posters", { client: "websocket", members: 1000, posters: 10 }),
  broadcast("ws-10k", "10,000 WebSockets", { client: "websocket", members: 10_000, posters: 1 }),
  broadcast("sse", "1,000 event streams", { client: "events", members: 1000, posters: 1 }),
  broadcast("sse-busy", "1,000 event streams, 10 posters", { client: "events", members: 1000, posters: 10 }),
  broadcast("sse-10k", "10,000 event streams", { client: "events", members: 10_000, posters: 1 }),
];

/** The modules of the project scenarios. Only `stripe` has no scenario of its own. */
export const PROJECT: Worker[] = [
  "hono",
  "jose",
  "webhook",
  "agent",
  "template",
  "reshape",
  "graphql",
  "xml",
  "markdown",
  "stripe",
];

function project(measures: Scenario["measures"], description: string, peers: Peer[] = []): Scenario {
  return proxy(`project-${measures}`, description, { measures, project: true, peers });
}

const PROJECT_TASKS: Scenario[] = [
  project("restart", "a restart, until each of ten modules has responded", ["workerd"]),
  project("deploy", "deploying one changed module of ten"),
  project("test", "one more test of the project"),
  project("rotation", "rotating the secret of the largest module"),
];

export const SCENARIOS: Scenario[] = [
  GET,
  proxy("get-logged", "GET with an access log", { log: true, peers: ["nginx", "Caddy", "Traefik"] }),
  proxy("routes", "GET with 1,000 routes", {
    routes: 1000,
    // The paths are spread over the route table, and include the last route.
    paths: range(100).map((n) => `${routePrefix(999 - ((n * 617) % 1000))}42`),
  }),
  proxy("post-10k", "POST of 10 KiB", {
    paths: ["/consume"],
    body: "x".repeat(10240),
    headers: JSON_TYPE,
    response: "ok",
  }),
  proxy("get-100k", "GET of 100 KiB", { paths: ["/100k.bin"], response: LARGE }),
  proxy("tls", "GET over TLS 1.3", { tls: true }),
  proxy("h2", "GET over HTTP/2 with TLS", { tls: true, h2: true }),
  proxy("h2c", "GET over HTTP/2 without TLS", { h2: true }),
  proxy("cache-hit", "GET from the cache", { cache: true, peers: [] }),
  ...PRODUCTION,
  fn("hello", "a function responds with JSON", { response: { message: "hello" } }),
  fn("modify", "functions change request and response", {
    paths: ["/hello"],
    responseHeaders: { "x-seen": "1", "x-res": "1" },
  }),
  chain("chain", "a chain of five small plugins"),
  chain("chain-sync", "the same chain with the synchronous cache"),
  proxy("fn-middleware", "a Worker copies request and response to set headers", {
    plugins: "middleware",
    peers: ["Lua"],
    responseHeaders: { "x-seen": "1", "x-res": "1" },
  }),
  fn("compute", "a function parses, maps and sorts 100 items", {
    body: JSON.stringify({ items: ITEMS }),
    headers: JSON_TYPE,
    response: { count: 100, items: SORTED },
  }),
  fn("fetch", "a function fetches JSON and responds", { response: { ...JSON.parse(HELLO), merged: true } }),
  worker("hono", "a Hono application validates JSON with zod", {
    paths: ["/shops/north/orders"],
    body: ORDER,
    headers: JSON_TYPE,
    response: { shop: "north", currency: "EUR", total: 6600 },
  }),
  worker("jose", "a function checks a JWT (HS256) with jose", {
    headers: { Authorization: `Bearer ${TOKEN}` },
    response: { user: "ann", scope: "orders" },
  }),
  worker("webhook", "a function checks the signature of a webhook with Octokit", {
    body: PUSH.body,
    headers: { ...JSON_TYPE, "X-Hub-Signature-256": PUSH.signature },
    response: { branch: "main", commits: 10, files: 11 },
  }),
  worker("fanout", "a function merges three responses that zod validates", {
    response: { users: STATUS, orders: STATUS, stock: STATUS },
    connections: 8,
  }),
  worker("agent", "a function reads a User-Agent with ua-parser-js and isbot", {
    headers: { "User-Agent": USER_AGENT },
    response: { browser: "Mobile Chrome", system: "Android", device: "mobile" },
    connections: 8,
  }),
  worker("template", "a function renders 30 rows with Mustache", {
    body: ROOMS.data,
    headers: JSON_TYPE,
    response: ROOMS.html,
    connections: 8,
  }),
  worker("reshape", "a function reshapes 44 KiB of JSON with radash", {
    body: BOOKINGS.internal,
    headers: JSON_TYPE,
    response: BOOKINGS.public,
    connections: 2,
  }),
  worker("graphql", "a function validates a query with graphql", {
    body: JSON.stringify({ query: QUERY }),
    headers: JSON_TYPE,
    response: { fields: 12 },
    connections: 2,
  }),
  worker("xml", "a function converts 5 KiB of XML with fast-xml-parser", {
    body: FEED.xml,
    headers: { "Content-Type": "application/rss+xml" },
    response: FEED.items,
    connections: 2,
  }),
  worker("markdown", "a function converts 2 KiB of Markdown with marked", {
    body: ARTICLE.markdown,
    headers: { "Content-Type": "text/markdown" },
    response: ARTICLE.html,
    connections: 2,
  }),
  ...BUILT_INS,
  ...PROJECT_TASKS,
  ...QUEUES,
  ...BROADCASTS,
  ...LATENCY,
  proxy("memory", "memory after startup", { measures: "memory" }),
  proxy("memory-routes", "memory with 5,000 routes", {
    measures: "memory",
    peers: [],
    routes: 5000,
    paths: [`${routePrefix(4999)}42`],
  }),
  change("route", 100),
  change("route", 10_000),
  change("consumer", 100),
  change("consumer", 10_000),
];

const namesOf = (scenarios: Scenario[]) => scenarios.map(({ name }) => name);
const FUNCTIONS = namesOf(SCENARIOS.filter(({ worker, measures }) => worker && measures === "request"));

/** Names that select several scenarios. `readme` and `manual` produce the figures in the README and in docs/performance.md. */
export const GROUPS = new Map([
  ["readme", ["get", "h2", "fn-modify", "fn-chain", ...FUNCTIONS, ...namesOf(LATENCY), "memory"]],
  ["latency", namesOf(LATENCY)],
  ["built-ins", namesOf(BUILT_INS)],
  ["project", namesOf(PROJECT_TASKS)],
  ["queues", namesOf(QUEUES)],
  ["broadcasts", namesOf(BROADCASTS)],
  ["production", namesOf(PRODUCTION)],
  [
    "manual",
    [
      ...["get", "h2", "cache-hit", "memory"],
      ...namesOf(PRODUCTION),
      ...["fn-modify", "fn-chain", "fn-middleware"],
      ...FUNCTIONS,
      ...namesOf([...BUILT_INS, ...PROJECT_TASKS, ...QUEUES, ...BROADCASTS]),
      ...namesOf(LATENCY),
    ],
  ],
]);

/** Reads the value of `--peers`, such as `nginx,caddy` or `none`. Throws if a name is unknown. */
export function parsePeers(list: string): Peer[] {
  if (list === "none") return [];
  return list.split(",").map((name) => {
    const peer = PEER_NAMES.find((known) => known.toLowerCase() === name.trim().toLowerCase());
    if (!peer) throw new Error(`unknown peer "${name}" in --peers`);
    return peer;
  });
}
