// Follows the tutorials of the manual, with the files and commands that they show.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { join } from "node:path";
import { test } from "node:test";
import { addReleasePackages } from "./project.js";
import { reader } from "./reader.js";

/** Starts a server for the test `t`, and returns its URL. */
async function server(t, respond) {
  const started = createServer(respond);
  await once(started.listen(0, "127.0.0.1"), "listening");
  t.after(() => started.close());
  return `http://127.0.0.1:${started.address().port}`;
}

async function followFirstGateway({ block, folder, open, run, serve, stop }) {
  open("docs/start/first-gateway.md");
  folder.link("node_modules/hono", join(import.meta.dirname, "node_modules/hono"));
  folder.write({ "hello.ts": block("responseModifier"), "users.ts": block("new Hono") });
  await serve(block("dgate dev"));
  await run("until curl -sf http://127.0.0.1:9080/readyz; do sleep 0.1; done");
  assert.match(await run("curl -si http://127.0.0.1:8080/page"), /x-hello: from \/page.*the site/s);
  assert.match(await run("curl -s http://127.0.0.1:8080/users/7"), /\{"id":"7"\}/);
  await stop();

  await serve("dgate serve");
  const withoutPassword = "curl -si http://127.0.0.1:8080/users/7";
  assert.match(await run(block("put module users")), /\{"id":"7"\}/);
  assert.match(await run(block("put consumer ann")), /\{"id":"7"\}/);
  assert.match(await run(withoutPassword), /^HTTP\/1.1 401/);
  assert.match(await run(block("dgate undo")), /basic-auth/);
  assert.match(await run(withoutPassword), /^HTTP\/1.1 200/);
  await run(block("dgate delete"));
  await stop();
}

/** Asks for the site by its name, by the address of the gateway, and with another name. */
async function assertStrangerStaysOut({ run }) {
  for (const path of ["/", "/users/7", "/api/orders"]) {
    assert.match(await run(`curl -si https://app.example.com${path}`), /^HTTP\S+ 401/);
    for (const host of ["127.0.0.1", "other.test"])
      assert.match(await run(`curl -si -H 'Host: ${host}' http://127.0.0.1:8080${path}`), /^HTTP\S+ 40[14]/);
  }
}

async function followHttps(person) {
  const { block, folder, open, run, serve, stop } = person;
  open("docs/start/https.md");
  const start = block("--domain");
  await serve(start);
  assert.match(await run(block("curl -i")), /the site/);
  folder.write({ "secret.txt": "the secret of the client" });
  assert.doesNotMatch(await run(block("put secret login")), /warning/);
  assert.match(await run(block("curl -i")), /HTTP\S+ 401/);
  assert.doesNotMatch(await run(block("put service api")), /warning/);
  await run(block("put service blog"));
  assert.match(await run("dgate explain https://blog.example.com/"), /to service `blog`/);
  await assertStrangerStaysOut(person);
  // This route outranks the site, and has the login of its service.
  await run("dgate put route lan 'paths=/**' service=app");
  await assertStrangerStaysOut(person);
  await stop();
  return start;
}

async function followModuleTutorial({ block, folder, run, serve, stop }) {
  const source = block("const greetings");
  folder.write({ "hello.ts": source });
  await run(block("dgate module types"));
  assert.equal((await run(block("dgate module run"))).trim(), block("HTTP/1.1 200 OK").trim());
  folder.write({ "hello.test.ts": block("dgate/test") });
  assert.match(await run(block("dgate module test")), /2 passed/);
  folder.write({ "dgate.yaml": block("source_file: hello.ts") });
  await serve(block("dgate serve"));
  assert.match(await run(block("8080/hello/Ann")), /Hello, Ann!/);
  folder.write({ "hello.ts": source.replace('["en"', '["it", "Ciao"], ["en"') });
  assert.match(await run(block("dgate patch")), /Ciao, Ann!/);
  await stop();
}

/** Returns the commands that set the variables of its file. */
async function followModels(t, { block, folder, open, run, serve, stop }) {
  const seen = [];
  const provider = await server(t, (request, response) => {
    seen.push([request.headers.authorization, request.headers["x-api-key"]]);
    const usage = { input_tokens: 10, output_tokens: 1_500_000 };
    response.setHeader("content-type", "application/json").end(JSON.stringify({ model: "gpt-5", usage }));
  });
  open("docs/start/models.md");
  // npm must not write to the linked folder.
  await run("rm node_modules/.bin");
  addReleasePackages(folder);
  await run(block("npm install"));
  const ageLimit = "- { name: module/model-prices, config: { max_age_days: 1 } }";
  const config = block("hide_client").replace(/^( *)- name: dgate\/models$/m, `$1${ageLimit}\n$&`);
  folder.write({ "dgate.yaml": config.replaceAll(/https:\/\/[\w.]+\.com/g, provider) });
  const keys = await run(`${block("openssl")} echo "export ANN_KEY=$ANN_KEY BOB_KEY=$BOB_KEY"`);
  const variables = `${keys} export OPENAI_KEY=for-openai ANTHROPIC_KEY=for-anthropic GEMINI_KEY=for-gemini\n`;
  await serve(variables + block("dgate serve"));
  assert.match(await run("dgate get plugin module/model-prices"), /catalogue of genai-prices from \d{4}-\d\d-\d\d/);
  const chat = keys + block("When is tea?");
  for (const path of ["chat/completions", "responses", "embeddings", "messages"]) {
    assert.match(await run(chat.replace("chat/completions", path).replace("gpt-5", "gpt-5-pro")), /model_not_found/);
  }
  const message = chat.replace("chat/completions", "messages").replace("gpt-5", "claude-sonnet-4-5");
  assert.match(await run(chat), /1500000/);
  assert.match(await run(message), /cost=15/);
  assert.match(await run("dgate status || true"), /the catalogue of model prices is old/);
  assert.match(await run(chat), /rate_limit_error/);
  assert.doesNotMatch(await run(message.replace("v1/messages", "v1/messages/count_tokens")), /rate_limit_error/);
  assert.deepEqual(seen, [
    ["Bearer for-openai", undefined],
    [undefined, "for-anthropic"],
    [undefined, "for-anthropic"],
  ]);
  await stop();
  return variables;
}

test("the tutorials of docs/start work in their order in one folder, and leave the site protected", async (t) => {
  const application = await server(t, (_, response) => response.end("the site"));
  const missing = await server(t, (_, response) => response.writeHead(404).end());
  const person = reader(t, "docs/start/first-gateway.md", {
    "http://127.0.0.1:3000": application,
    "http://127.0.0.1:4000": missing,
    "http://127.0.0.1:5000": `${application}/v2`,
    "https://id.example.com": missing,
    "blog.example.com": "blog.localhost",
    "app.example.com": "app.localhost",
  });
  async function assertSiteIsProtected(start) {
    await person.serve(start);
    await assertStrangerStaysOut(person);
    await person.stop();
  }

  await followFirstGateway(person);
  const startSite = await followHttps(person);
  await followModuleTutorial(reader(t, "docs/start/module-tutorial.md"));
  await assertSiteIsProtected(startSite);
  const variables = await followModels(t, person);
  await assertSiteIsProtected(variables + startSite);
});

function workerProject(t) {
  const worker = reader(t, "docs/functions/workers.md");
  worker.folder.write({ "src/index.ts": worker.block("async scheduled"), "wrangler.toml": worker.block("triggers") });
  return worker;
}

test("a Cloudflare Worker runs, and serves what its job has stored", async (t) => {
  const { block, run, serve } = workerProject(t);
  await serve(block("dgate dev"));
  await run("until curl -sf http://127.0.0.1:9080/readyz; do sleep 0.1; done");
  assert.match(await run(block("status/run")), /\{"region":"eu","checked":"\d{4}-/);
});

test("a Cloudflare Worker is tested with its bindings", async (t) => {
  const { block, folder, run } = workerProject(t);
  folder.write({ "src/index.test.ts": block("dgate/test") });
  assert.match(await run(block("dgate module test")), /1 passed/);
});

test("a Cloudflare Worker is deployed with its secret", async (t) => {
  const { block, run, serve } = workerProject(t);
  await serve("dgate serve");
  assert.match(await run(block("dgate deploy")), /all public addresses.*\{"region":"eu"/s);
});

test("the tutorial's bug is rolled back, and its fix is rolled out", async (t) => {
  const { background, block, run, serve } = reader(t, "docs/changes/rollouts.md");
  await serve(block("dgate serve"));
  assert.match(await run(block("cat > shop.yaml")), /\{"item":7,"price":100\}/);
  background(block("while sleep 1").replace("sleep 1", "sleep 0.1"));
  assert.match(await run(block("const discounts"), 1), /rollout 1 rolled back .* error_ratio: route price/);
  assert.match(await run(block("dgate logs")), /percent/);
  // A busy machine must not make the guard doubt the fix.
  const fixed = await run(block("sed -i").replace("--interval 15s", "--interval 2s --guard latency_p99=none"));
  assert.match(fixed, /x-dgate-rollout: 2.*"price":90.*rollout 2 completed: revision 2/s);
  assert.match(await run(block("dgate undo 2")), /"price":100/);
});
