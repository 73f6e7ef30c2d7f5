// The projects of Cloudflare Workers, in `dgate dev` and `dgate deploy`.

import assert from "node:assert/strict";
import { once } from "node:events";
import { get } from "node:http";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { configured } from "./gateway.js";
import { pack, project } from "./project.js";
import { application } from "./world.js";

const responding = (expression, imports = "") =>
  `${imports}\nexport default { fetch: async (request, env) => Response.json(${expression}) };`;

function worker(t, settings, source, files = {}) {
  const config = JSON.stringify({ name: "shop", main: "src/index.ts", ...settings }, null, 2);
  return project(t, { "wrangler.jsonc": config, "src/index.ts": source, ...files });
}

/** A gateway, and the commands of a project against it. */
async function target(t, app) {
  const gateway = await configured();
  t.after(() => gateway.close());
  return {
    gateway,
    run(...words) {
      const done = app.dgate(...words, "--admin", gateway.admin);
      assert.equal(done.status, 0, done.text);
      return done.text;
    },
    /** The status and the body. */
    async open(host, path = "/", headers = {}) {
      const [answer] = await once(get(gateway.proxy + path, { headers: { host, ...headers } }), "response");
      return `${answer.statusCode} ${await text(answer)}`;
    },
  };
}

test("an environment has its own variables, and local ones win over them", async (t) => {
  const settings = {
    vars: { TOP: "top", STAGE: "production" },
    env: { staging: { vars: { STAGE: "staging", SIZE: { max: 3 }, KEY: "file" } } },
  };
  const files = { ".dev.vars": "KEY=all\nOTHER=all", ".dev.vars.staging": "\ufeffKEY=$own\r\n", ".env": "KEY=env" };
  const app = worker(t, settings, responding("{ ...env }"), files);
  const { says } = await app.dev("--env", "staging");
  await says("/", '{"KEY":"$own","SIZE":{"max":3},"STAGE":"staging"}');
  app.write({ ".dev.vars.staging": "KEY=new" });
  await says("/", '{"KEY":"new","SIZE":{"max":3},"STAGE":"staging"}');
  const unknown = app.dgate("deploy", "--env", "prod");
  assert.match(unknown.text, /wrangler\.jsonc:\d+:\d+: .*unknown environment `prod`: choose one of staging/);
});

test("without .dev.vars, the files of .env add up", async (t) => {
  const app = worker(t, {}, responding("[env.A, env.B]"), { ".env": "A=1\nB=1", ".env.local": "B=2" });
  await (await app.dev()).says("/", '["1","2"]');
});

test("rules, aliases and definitions shape the bundle", async (t) => {
  const settings = {
    rules: [
      { type: "Text", globs: ["**/*.{gql,client.js}"] },
      { type: "Data", globs: ["**/*.ttf", "**/*.gql"] },
    ],
    alias: { disk: "./shims/disk.js" },
    define: { RELEASE: '"1.4"' },
  };
  const imports = `import query from "./a.gql"; import script from "./a.client.js"; import font from "./a.ttf";
    import { kind } from "disk";`;
  const source = responding("[query, script, font instanceof ArrayBuffer, kind, RELEASE]", imports);
  const files = {
    "src/a.gql": "{ a }",
    "src/a.client.js": "alert(1)",
    "src/a.ttf": "ttf",
    "shims/disk.js": 'export const kind = "memory";',
  };
  await (await worker(t, settings, source, files).dev()).says("/", '["{ a }","alert(1)",true,"memory","1.4"]');
});

test("a rule takes the files of a folder as they are, also scripts", async (t) => {
  const rules = [
    { type: "Data", globs: ["web/raw/*"] },
    { type: "Text", globs: ["*/web/**"] },
  ];
  const imports = 'import script from "../web/app.js"; import raw from "../web/raw/key";';
  const source = responding("[script, [...new Uint8Array(raw)]]", imports);
  const app = worker(t, { rules }, source, { "web/app.js": "alert('é')\n", "web/raw/key": Buffer.from([0, 255]) });
  const { says } = await app.dev();
  await says("/", `["alert('é')\\n",[0,255]]`);
  app.write({ "web/app.js": "new" });
  await says("/", '["new",[0,255]]');
});

test("without `main`, the scripts of package.json name the source", async (t) => {
  const scripts = { dev: "wrangler dev src/index.ts", deploy: "tsc && npx wrangler deploy --minify src/index.ts" };
  const source = responding('[typeof process.getBuiltinModule("node:path").join, process.getBuiltinModule("none")]');
  const app = worker(t, { main: undefined }, source, { "package.json": JSON.stringify({ scripts }) });
  await (await app.dev()).says("/", '["function",null]');
});

test("a project for wrangler 1 has its source in `main` of package.json", async (t) => {
  const files = { "package.json": JSON.stringify({ main: "src/index.ts" }) };
  const app = worker(t, { main: undefined, type: "webpack" }, responding("1"), files);
  await (await app.dev()).says("/", "1");
});

test("a Worker under development reaches the local servers that its variables name, and no others", async (t) => {
  const servers = [await application(), await application()];
  t.after(() => servers.map((server) => server.close()));
  const outcome = (url) => `await fetch("${url}").then((response) => response.status, () => "refused")`;
  const source = responding(`[${servers.map(({ url }) => outcome(url))}]`);
  const app = worker(t, {}, source, { ".dev.vars": `API=${servers[0].url}/v1` });
  await (await app.dev()).says("/", '[200,"refused"]');
});

test("what DGate lacks is named at the start, and throws only when it is used", async (t) => {
  const imports = `import { read } from "loader";
    const message = async (use) => { try { await use(); } catch (error) { return error.message; } };`;
  const source = responding('[await message(read), await message(() => env.DB.prepare("select 1"))]', imports);
  const loader = pack("loader", {
    "index.js": 'import { spawn } from "node:child_process"; export const read = spawn;',
  });
  const app = worker(t, { d1_databases: [{ binding: "DB" }] }, source, loader);
  const { open, run } = await target(t, app);
  const deployed = run("deploy");
  assert.match(deployed, /wrangler\.jsonc:\d+:\d+: DGate does not support D1: `env\.DB`/);
  assert.match(deployed, /lacks these Node modules.*child_process/);
  assert.match(await open("shop.localhost"), /^200 .*the package `loader` needs.*child_process.*D1/);
});

const PRODUCER = responding('(await env.JOBS.send("tea"), "sent")');
const CONSUMER = `export default {
  fetch: async (request, env) => new Response(await env.SEEN.get("last")),
  queue: (batch, env) => env.SEEN.put("last", batch.queue + " " + batch.messages[0].body),
};`;

/** The Worker `shop` sends to a queue that the Worker in the folder `mail` consumes. */
function queueWorkers(t, consumer, producer = {}) {
  const mail = {
    name: "mail",
    main: "index.js",
    kv_namespaces: [{ binding: "SEEN" }],
    queues: { consumers: [{ queue: "jobs", ...consumer }] },
  };
  const settings = { queues: { producers: [{ binding: "JOBS", queue: "jobs", ...producer }] } };
  return worker(t, settings, PRODUCER, { "mail/wrangler.json": JSON.stringify(mail), "mail/index.js": CONSUMER });
}

test("two Workers share a queue, with Cloudflare's defaults, and the queue keeps its settings", async (t) => {
  const app = queueWorkers(t, { dead_letter_queue: "failed", max_concurrency: 250 }, { delivery_delay: 60 });
  const { gateway, open, run } = await target(t, app);
  assert.match(run("deploy"), /may send to the queues: jobs/);
  run("patch", "collection", "jobs", "max_messages=7");
  assert.match(run("deploy", "mail"), /consumes the queues: jobs/);
  assert.equal(await open("shop.localhost"), '200 "sent"');

  const jobs = await gateway.api("GET", "collection/default/jobs");
  assert.deepEqual([jobs.max_messages, jobs.backlog.delayed], [7, 1]);
  assert.equal((await gateway.api("GET", "collection/default/failed")).queue, true);
  const defaults = { max_batch_timeout: "5s", max_retries: 3, retry_delay: "0s" };
  assert.deepEqual((await gateway.api("GET", "module/default/mail")).consumes, [
    { queue: "jobs", dead_letter_queue: "failed", max_concurrency: 64, ...defaults },
  ]);
});

test("Workers under development send and consume, without storage", async (t) => {
  const app = queueWorkers(t, { max_batch_timeout: 0.1 });
  app.write({ "mail/index.js": 'export default { queue: (batch) => console.log("got " + batch.messages[0].body) };' });
  const { says, logs } = await app.dev("--with", "mail");
  await says("/", '"sent"');
  await logs(/got tea/);
  assert.equal(app.run("src/index.ts"), '"sent"');
});

test("a consumer that DGate cannot run is an error in the wrangler file", (t) => {
  for (const [consumer, error] of [
    [{ type: "http_pull" }, /wrangler\.json:1:\d+: .*does not support pull consumers/],
    [{ max_batch_size: 101 }, /wrangler\.json:1:\d+: expected at most 100/],
    [{ max_batch_timeout: 61 }, /wrangler\.json:1:\d+: expected at most 60/],
  ]) {
    const { status, text } = queueWorkers(t, consumer).dgate("deploy", "mail");
    assert.equal(status, 78, text);
    assert.match(text, error);
  }
});

test("a Worker calls the one beside it", async (t) => {
  const source = responding('await (await env.PRICES.fetch("https://any/")).json()');
  const app = worker(t, { services: [{ binding: "PRICES", service: "prices" }] }, source, {
    "prices/wrangler.toml": 'name = "prices"\nmain = "index.js"\nvars = { PRICE = 7 }',
    "prices/index.js": responding("env.PRICE"),
  });
  await (await app.dev("--with", "prices")).says("/", "7");
  await (await app.dev()).logs(/`env\.PRICES` throws.*--with/);
});

test("the file that a build has written replaces that of the project", async (t) => {
  const built = { name: "shop", main: "index.js", assets: { directory: "../client" }, targetEnvironment: "staging" };
  const app = worker(t, {}, 'import "virtual:server-build";', {
    ".wrangler/deploy/config.json": '{"configPath": "../../build/server/wrangler.json"}',
    "build/server/wrangler.json": JSON.stringify(built),
    "build/server/index.js": responding('(await import("./assets/page.js")).default + env.KEY'),
    "build/server/assets/page.js": 'export default "page ";',
    "build/client/app.css": "body {}",
    ".dev.vars": "KEY=local",
  });
  const { says } = await app.dev();
  await says("/", '"page local"');
  await says("/app.css", "body {}");
  assert.match(app.dgate("deploy", "--env", "production").text, /build again with CLOUDFLARE_ENV=production/);
});

test("an invalid project says where and what to do", (t) => {
  for (const [settings, pattern] of [
    [{ main: "dist/a.js", build: { command: "npm run build" } }, /jsonc:3:\d+: .*run `npm run build` first/],
    [{ assets: { directory: "public" } }, /jsonc:5:\d+: .*`public` does not exist/],
    [{ main: undefined }, /set `main` or `assets`/],
    [{ triggers: { crons: ["61 * * * *"] } }, /jsonc:6:\d+: .*invalid cron expression/],
    [{ kv_namespaces: [{ id: "1" }] }, /jsonc:5:\d+: .*binding/],
    [{ routes: ["shop.test/*.js"] }, /jsonc:5:\d+: .*can only start the host and end the path/],
  ]) {
    const { status, text } = worker(t, settings, responding("1")).dgate("deploy");
    assert.match(text, pattern);
    assert.equal(status, 78);
  }
});

test("a deploy keeps the secrets, the data, the limits and the login of the earlier one", async (t) => {
  const settings = {
    routes: ["shop.test/api/*"],
    kv_namespaces: [{ binding: "CART", id: "<your id>" }],
    vars: { TEXT: ["$", "{HOME}"].join("") },
  };
  const first = responding('[await env.CART.put("a", "tea"), env.TEXT.length]');
  const app = worker(t, settings, first, { ".prod.vars": "API_KEY=real", ".dev.vars": "API_KEY=local\nDEBUG=1" });
  const { open, run } = await target(t, app);
  const deployed = run("deploy", "--secrets-file", ".prod.vars");
  assert.match(deployed, /has DEBUG only in `dgate dev`.*all public addresses.*shop\.cart.*shop\.api_key/s);
  assert.equal(await open("shop.test", "/api/a"), "200 [null,7]");
  assert.match(await open("shop.test", "/other"), /^404/);
  assert.match(run("deploy"), /nothing to change/);

  run("plugin", "add", "route", "shop", "key-auth");
  run("put", "consumer", "ann", 'credentials:=[{"key": "the-key-of-ann-0123456789"}]');
  run("patch", "module", "shop", "limits.memory=256MiB");
  app.write({ "src/index.ts": responding('[await env.CART.get("a"), env.API_KEY]') });
  run("deploy", "--route", "shop.test/api/*", "--route", "www.shop.test");
  for (const host of ["shop.test", "www.shop.test"]) {
    assert.match(await open(host, "/api/a"), /^401/);
    assert.equal(await open(host, "/api/a", { apikey: "the-key-of-ann-0123456789" }), '200 ["tea","real"]');
  }
  assert.match(run("get", "module", "shop", "-o", "json"), /256MiB/);
  assert.match(run("deploy"), /- route default\/shop\.2/);
  assert.match(await open("www.shop.test", "/api/a"), /^404/);
  assert.equal(await open("shop.test", "/api/a", { apikey: "the-key-of-ann-0123456789" }), '200 ["tea","real"]');
});

test("a lost route is deleted with its deployment, unless it protects a host that remains", async (t) => {
  const app = worker(t, {}, responding("1"));
  const { open, run } = await target(t, app);
  const routes = (...patterns) => patterns.flatMap((pattern) => ["--route", pattern]);
  const all = routes(...[..."abcdefg"].map((name) => `${name}.test/${name}/*`));
  run("deploy", ...all);
  run("plugin", "add", "route", "shop.7", "key-auth");
  const [, revision] = run("deploy", ...routes("g.test/g/*")).match(/revision (\d+)/);
  assert.match(await open("a.test", "/a/1"), /^404/);
  assert.match(run("deploy", ...routes("g.test/g/*")), /nothing to change/);
  assert.match(await open("g.test", "/g/1"), /^401/);
  run("undo", revision);
  assert.equal(await open("a.test", "/a/1"), "200 1");

  run("deploy", ...routes("*.test/*"), "--rollout", "--steps", "0%,hold", "--preview", "x-try=1");
  assert.match(run("list", "routes"), /shop\.2/);
  run("rollout", "promote");
  assert.doesNotMatch(run("list", "routes"), /shop\.2/);
  assert.match(await open("g.test", "/g/1"), /^401/);

  app.write({ "wrangler.jsonc": '{"name": "shop", "main": "src/index.ts", "routes": []}' });
  run("deploy");
  assert.match(await open("a.test"), /^404/);
  // The default host is new, so it starts with the plugins of the protected route.
  assert.match(await open("shop.localhost"), /^401/);
});

test("each host keeps its login when others come and go, and a foreign route keeps its name", async (t) => {
  const app = worker(t, {}, responding("1"));
  const { open, run } = await target(t, app);
  run("put", "route", "shop", "hosts=other.test", 'plugins:=[{"name": "mock", "config": {"body": "other"}}]');
  const deploy = (...patterns) => run("deploy", ...patterns.flatMap((pattern) => ["--route", pattern]));
  assert.match(deploy("admin.test", "www.test/api/*"), /shop\.2 serves \/\*\* on admin\.test/);
  run("plugin", "add", "route", "shop.2", "key-auth", "--only");
  for (const patterns of [
    ["a.test/api/*", "admin.test", "www.test/api/*"],
    ["admin.test/api/*", "www.test/api/*"],
  ]) {
    assert.match(deploy(...patterns), /different plugins/);
    assert.match(await open("admin.test", "/api/a"), /^401/);
    assert.equal(await open("www.test", "/api/a"), "200 1");
  }
  assert.equal(await open("other.test"), "200 other");
});

test("a Worker without a service is `last`, and a deployment keeps another position", async (t) => {
  const app = worker(t, { routes: ["a.test/*"] }, responding("1"));
  const { open, run } = await target(t, app);
  const entries = () => JSON.parse(run("get", "route", "shop", "--output", "json")).modules;
  run("deploy");
  assert.deepEqual(entries(), [{ name: "shop", position: "last" }]);
  run("plugin", "add", "route", "shop", "dgate/upstream-jwt", `secret=${"s".repeat(32)}`);
  assert.equal(await open("a.test"), "200 1");

  run("put", "service", "origin", "urls=127.0.0.1:9");
  for (const entry of [{ name: "shop", position: "listed" }, "shop"]) {
    run("patch", "route", "shop", "service=origin", `modules:=${JSON.stringify([entry])}`);
    run("deploy");
    assert.deepEqual(entries(), [entry]);
  }
});

test("a plugin on the first route of a Worker applies to all its routes, in one revision", async (t) => {
  const app = worker(t, { routes: ["a.test/*", "b.test/api/*"] }, responding("1"));
  const { open, run } = await target(t, app);
  const statuses = (headers) =>
    Promise.all(["a.test", "b.test"].map(async (host) => Number.parseInt(await open(host, "/api/a", headers), 10)));
  const key = "the-key-of-ann-0123456789";
  run("put", "consumer", "ann", `credentials:=[{"key": "${key}"}]`);
  run("deploy");
  const [, revision] = run("plugin", "add", "route", "shop", "key-auth").match(/\(shop\.2\), revision (\d+)/);
  assert.deepEqual(await statuses({}), [401, 401]);
  run("undo", revision);
  assert.deepEqual(await statuses({}), [200, 200]);

  run("plugin", "add", "route", "shop", "key-auth");
  run("plugin", "set", "route", "shop", "key-auth", "key_names=x-key");
  assert.deepEqual(await statuses({ apikey: key }), [401, 401]);
  assert.deepEqual(await statuses({ "x-key": key }), [200, 200]);
  run("plugin", "remove", "route", "shop", "key-auth");
  assert.deepEqual(await statuses({}), [200, 401]);
});

test("a hidden value on the first route of a Worker does not replace that of another route", async (t) => {
  const app = worker(t, { routes: ["a.test/*", "b.test/api/*"] }, responding("1"));
  const { gateway, open, run } = await target(t, app);
  const users = (name) => `users=${name}:{SHA}GpHWL3ymc5liWkNopqtdSjuqYHM=`;
  const openAs = (name, host) => open(host, "/api/a", { authorization: `Basic ${btoa(`${name}:pw`)}` });
  run("deploy");
  run("plugin", "add", "route", "shop.2", "basic-auth", users("bob"));
  run("plugin", "add", "route", "shop", "basic-auth", users("ann"));
  const set = ["plugin", "set", "route", "shop", "basic-auth"];
  assert.match(run(...set, "realm=shop"), /\(shop\.2\)/);

  const refused = app.dgate(...set, users("cat"), "--admin", gateway.admin);
  assert.equal(refused.status, 1, refused.text);
  assert.match(refused.text, /hidden value.*--only/s);
  run(...set, users("cat"), "--only");
  assert.deepEqual([await openAs("cat", "a.test"), await openAs("bob", "b.test")], ["200 1", "200 1"]);
});

test("a new host starts as protected if any route of its Worker is", async (t) => {
  const app = worker(t, {}, responding("1"));
  const { open, run } = await target(t, app);
  const deploy = (...patterns) => run("deploy", ...patterns.flatMap((pattern) => ["--route", pattern]));
  deploy("*.shop.test/api/*", "admin.shop.test");
  run("plugin", "add", "route", "shop.2", "key-auth");
  deploy("*.shop.test/api/*", "staff.test");
  assert.equal(await open("www.shop.test", "/api/a"), "200 1");
  assert.match(await open("staff.test", "/api/a"), /^401/);
  assert.match(await open("admin.shop.test", "/api/a"), /^401/);
});

test("a new host starts with authentication for all requests, instead of a conditional check", async (t) => {
  const app = worker(t, {}, responding("1"));
  const { open, run } = await target(t, app);
  const deploy = (...patterns) => run("deploy", ...patterns.flatMap((pattern) => ["--route", pattern]));
  deploy("a.test/*", "b.test/api/*");
  run("patch", "route", "shop", 'plugins:=[{"name": "key-auth", "when": {"paths": ["/admin/**"]}}]');
  run("plugin", "add", "route", "shop.2", "key-auth");
  deploy("a.test/*", "b.test/api/*", "staff.test/*");
  assert.equal(await open("a.test"), "200 1");
  assert.match(await open("staff.test"), /^401/);
});

test("the assets of a whole project leave out its secrets", async (t) => {
  const files = { ".dev.vars": "A=1", "prod.txt": "A=2", ".assetsignore": "node_modules" };
  const app = worker(t, { assets: { directory: "." } }, responding('"worker"'), files);
  const { gateway, open, run } = await target(t, app);
  const refused = app.dgate("deploy", "--secrets-file", "prod.txt", "--admin", gateway.admin);
  assert.match(refused.text, /would be public at \/prod\.txt/);
  run("deploy");
  assert.equal(await open("shop.localhost", "/.dev.vars"), '200 "worker"');
});

test("a rollout tries the code and the assets of a team's Worker together", async (t) => {
  const version = (name) => ({ "src/index.ts": responding(`"${name}"`), "public/app.js": name });
  const app = worker(t, { assets: { directory: "public" }, triggers: { crons: ["0 9 * * 2"] } }, "", version("old"));
  app.write({ "src/index.ts": "export default { fetch: () => new Response('\"old\"'), scheduled() {} };" });
  const { gateway, open, run } = await target(t, app);
  run("put", "namespace", "team");
  run("put", "domain", "team/shop", "patterns=shop.test");
  run("deploy", "--namespace", "team", "--route", "shop.test");
  assert.match(run("get", "module", "team/shop", "-o", "json"), /0 9 \* \* 1/);

  app.write({
    ...version("new"),
    "wrangler.jsonc": '{"name": "shop", "main": "src/index.ts", "assets": {"directory": "public"}}',
  });
  run("deploy", "--namespace", "team", "--rollout", "--steps", "0%,hold", "--preview", "x-try=1");
  const both = async (headers) => [await open("shop.test", "/", headers), await open("shop.test", "/app.js", headers)];
  assert.deepEqual(await both({}), ['200 "old"', "200 old"]);
  assert.deepEqual(await both({ "x-try": "1" }), ['200 "new"', "200 new"]);
  run("rollout", "promote");
  await gateway.restart();
  assert.deepEqual(await both({}), ['200 "new"', "200 new"]);
});

test("a file of secrets is read as wrangler reads it, or refused with its line", async (t) => {
  const app = worker(t, {}, responding("env.KEY"));
  const { gateway, open, run } = await target(t, app);
  for (const [text, value] of [
    ['{\n  // rotated\n  "KEY": "a\\"#1",\n}', 'a"#1'],
    ["KEY: two words", "two words"],
    ["A=1\n\ufeffexport KEY='$A'\r\n", "$A"],
  ]) {
    app.write({ secrets: text });
    run("deploy", "--secrets-file", "secrets");
    assert.equal(await open("shop.localhost"), `200 ${JSON.stringify(value)}`);
  }
  for (const text of [
    'KEY="new"\nA="hidden";\nB="hidden"',
    "KEY=new\nB hidden",
    '{"KEY": "new",\n"B": ["hidden"]}',
    '{"KEY": "new",\n"B": 777777777777777777777777}',
    '{"KEY": "new"\n"B": "hidden"}',
  ]) {
    app.write({ secrets: text });
    const refused = app.dgate("deploy", "--secrets-file", "secrets", "--admin", gateway.admin);
    assert.equal(refused.status, 78);
    assert.match(refused.text, /secrets:2:\d+: /);
    assert.doesNotMatch(refused.text, /hidden|777/);
  }
  app.write({ secrets: "# KEY=new" });
  assert.match(run("deploy", "--secrets-file", "secrets"), /warning: secrets: the file has no secrets/);
  assert.equal(await open("shop.localhost"), '200 "$A"');
});

test("values of .env refer to each other, and a line that would lose a local secret is refused", (t) => {
  const files = { ".env": "My settings\nHOST=a.test\nURL=https://$HOST/$pa", ".env.local": "HOST=b.test" };
  const app = worker(t, {}, responding("env.URL"), files);
  assert.match(app.dgate("module", "run", "src/index.ts").text, /"https:\/\/b\.test\/\$pa"warning: \.env:1:1: /);
  app.write({ ".dev.vars": 'A=1\nURL="hidden";' });
  const refused = app.dgate("module", "run", "src/index.ts");
  assert.equal(refused.status, 78);
  assert.match(refused.text, /\.dev\.vars:2:1: the quote/);
  assert.doesNotMatch(refused.text, /hidden/);
});

/** A Worker with each kind of binding. */
function boundWorker(t, files = {}) {
  const settings = {
    vars: { REGION: "eu", SIZE: { max: 3 } },
    define: { RELEASE: '"1.4"' },
    kv_namespaces: [{ binding: "CART" }],
    assets: { directory: "public", binding: "ASSETS" },
    services: [
      { binding: "PRICES", service: "prices" },
      { binding: "SELF", service: "shop" },
    ],
    env: { staging: { vars: { REGION: "staging" }, define: { RELEASE: "1.4" } } },
  };
  const source = `const text = async (fetcher, path) => (await fetcher.fetch("https://any" + path)).text();
    const answers = {
      "/vars": (env) => [env.REGION, env.SIZE?.max, env.KEY, RELEASE].join(),
      "/cart": async (env) => { await env.CART.put("seen", "yes"); return await env.CART.get("item"); },
      "/calls": async (env) =>
        [await text(env.ASSETS, "/a.txt"), await text(env.PRICES, "/"), await text(env.SELF, "/vars")].join(" "),
    };
    export default { fetch: async (request, env) => new Response(await answers[new URL(request.url).pathname](env)) };`;
  return worker(t, settings, source, {
    ".dev.vars": "KEY=local",
    "public/a.txt": "file",
    "src/other.ts": responding("[env.REGION, await env.CART.get('item')]"),
    "prices/wrangler.toml": 'name = "prices"\nmain = "index.js"\nvars = { PRICE = 7 }',
    "prices/index.js": responding("env.PRICE"),
    ...files,
  });
}

test("`module run` has the bindings of `dgate dev`", (t) => {
  const app = boundWorker(t);
  const run = (path, ...options) => app.dgate("module", "run", "src/index.ts", "-r", path, ...options);
  assert.match(run("/calls", "--with", "prices").stdout, /\n\nfile 7 eu,3,local,1\.4$/);
  assert.match(run("/a.txt").stdout, /\n\nfile$/);
  assert.match(run("/vars", "--env", "staging", "--env", "KEY=given").stdout, /\n\nstaging,,given,1\.4$/);
  assert.match(run("/vars", "--env", "prod").text, /unknown environment `prod`/);
  assert.equal(app.run("src/other.ts"), '["eu",null]');
});

test("`module test` has the bindings of `dgate dev`, and each gateway has its own KV", (t) => {
  const tests = `import { expect, gateway, test } from "dgate/test";
    import { env } from "cloudflare:workers";
    import other from "../src/other";
    test("the test's own code", async () => {
      await env.CART.put("item", env.KEY);
      expect(await (await other.fetch(new Request("https://any/"), env)).json()).toEqual(["eu", "local"]);
    });
    const modules = ["../src/index"];
    const body = async (gw, path) => (await gw.fetch(path)).text();
    test("bindings", async () => {
      expect(await body(gateway({ modules, namespace: "team" }), "/calls")).toBe("file 7 eu,3,local,1.4");
    });
    test("own values win", async () => {
      expect(await body(gateway({ modules, env: { KEY: "own" } }), "/vars")).toBe("eu,3,own,1.4");
    });
    test("KV", async () => {
      const gw = gateway({ modules });
      await gw.collection("CART").put("item", "tea");
      expect(await body(gw, "/cart")).toBe("tea");
      expect((await gw.collection("CART").get("seen")).data).toBe("yes");
      expect(await body(gateway({ modules }), "/cart")).toBe("");
    });`;
  const done = boundWorker(t, { "test/shop.test.ts": tests }).dgate("module", "test", "--with", "prices");
  assert.match(done.text, /\n4 passed\n/);
});

test("a module does not run in a project that is not built, or whose wrangler file is invalid", (t) => {
  const app = worker(t, { assets: { directory: "dist" }, vars: { A: "a" } }, responding("[env.A]"));
  const run = () => app.dgate("module", "run", "src/index.ts").text;
  assert.match(run(), /`dist` does not exist.*cannot run/s);
  app.write({ "wrangler.jsonc": "{" });
  assert.match(run(), /wrangler\.jsonc:1.*cannot run/s);
});

test("a project with Workers Sites is led to assets", (t) => {
  const source = `import manifest from "__STATIC_CONTENT_MANIFEST"; ${responding("manifest")}`;
  const app = worker(t, { site: { bucket: "public" } }, source);
  assert.match(app.dgate("module", "run", "src/index.ts").text, /DGate does not support Workers Sites/);
});

test("deploy names the permissions that a private database needs", async (t) => {
  const files = { "secrets.env": "DB=postgres://app:long-password@127.0.0.1:5432/shop" };
  const app = worker(t, { hyperdrive: [{ binding: "DB", id: "1" }] }, responding("1"), files);
  const { run } = await target(t, app);
  const deploy = () => run("deploy", "--secrets-file", "secrets.env");
  assert.match(deploy(), /add "127\.0\.0\.1:5432", and "\*"/);
  run("patch", "module", "shop", 'permissions:={"net":["127.0.0.1:5432"]}');
  const listed = deploy();
  assert.match(listed, /add "\*" for all public hosts/);
  assert.doesNotMatch(listed, /does not list/);
});
