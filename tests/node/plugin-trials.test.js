// Trials, `dgate module run` and `dgate dev` run a plugin with `authenticate` and `ctx.config`.

import assert from "node:assert/strict";
import { test } from "node:test";
import { accessible, dashboard } from "./dashboard.js";
import { configured } from "./gateway.js";
import { project } from "./project.js";
import * as world from "./world.js";

const AUTHENTICATE = 'export const authenticate = () => ({ name: "ann" });\n';
const REPORT = 'export const responseModifier = (ctx) => new Response(ctx.consumer?.name + " " + ctx.config?.word);\n';
const WORD = { type: "string", maxLength: 8, description: "The word in each response." };
const schema = (fields) => `export const configSchema = ${JSON.stringify({ type: "object", ...fields }, null, 2)};\n`;
const OPTIONAL = schema({ properties: { word: { ...WORD, default: "standard" } } });
const REQUIRED = schema({ properties: { word: WORD }, required: ["word"] });

test("the mode of a trial comes from the request, the route or the exports", async (t) => {
  const gateway = await configured();
  t.after(gateway.close);
  // New input cannot list a module with `authenticate` in `modules`, but a backup can.
  await gateway.api("POST", "apply?restore=true", {
    consumers: [{ name: "bob" }],
    modules: ["entry", "listed"].map((name) => ({ name, source: OPTIONAL + AUTHENTICATE + REPORT })),
    services: [{ name: "app", urls: ["http://app.invalid"] }],
    routes: [
      {
        name: "entry",
        paths: ["/entry"],
        service: "app",
        plugins: [{ name: "module/entry", config: { word: "route" } }],
      },
      { name: "listed", paths: ["/listed"], service: "app", modules: ["listed"] },
    ],
  });
  const trial = (name, body) => gateway.api("POST", `module/default/${name}/try`, body);
  const unsaved = (source) => ({ module: { source: source + REPORT } });
  const secret = `\${secret:word}`;
  for (const [name, body, expected] of [
    ["new", unsaved(""), "module: undefined undefined"],
    ["new", unsaved(AUTHENTICATE), "plugin: ann undefined"],
    ["new", unsaved(OPTIONAL), "plugin: undefined standard"],
    ["new", unsaved('export const authenticate = () => "bob";'), "plugin: bob undefined"],
    ["new", { ...unsaved(""), config: { word: "own" } }, "plugin: undefined own"],
    ["entry", { url: "/entry" }, "plugin: ann route"],
    ["entry", { url: "/entry", mode: "plugin" }, "plugin: ann route"],
    ["entry", { url: "/entry", config: { word: secret } }, `plugin: ann ${secret}`],
    ["entry", { url: "/entry", mode: "module" }, "module: undefined undefined"],
    ["listed", {}, "module: undefined undefined"],
    ["listed", { url: "/listed" }, "module: undefined undefined"],
    ["listed", { url: "/listed", mode: "plugin" }, "plugin: ann standard"],
  ]) {
    const { mode, response } = await trial(name, body);
    assert.equal(`${mode}: ${response.body}`, expected, `${name} ${JSON.stringify(body)}`);
  }
  await assert.rejects(trial("new", unsaved(REQUIRED)), /\/config.*word/);
  await assert.rejects(trial("entry", { config: { word: 1 } }), /\/config\/word/);
  await assert.rejects(trial("entry", { mode: "module", config: {} }), /only a plugin/);

  const source = 'export const requestComplete = (_, { status }) => console.log("completed", status);';
  const { log } = await trial("new", { module: { source } });
  assert.equal(log.at(-1).message, "completed 200");
});

test("the dashboard shows a form for the schema of the unsaved source", async (t) => {
  const source = REQUIRED + AUTHENTICATE + REPORT;
  const prepare = (gateway) => gateway.api("PUT", "module/default/words", { source });
  const { page } = await dashboard(t, { prepare, at: "#/modules/default/words" });
  const send = () => page.getByRole("button", { name: "Send", exact: true }).click();
  const responds = (text) => page.getByRole("group", { name: "Response" }).getByText(text).waitFor();
  const word = page.getByRole("combobox", { name: "word" });

  await word.fill("far too long");
  await send();
  await word.and(page.locator("[aria-invalid]")).waitFor();
  await word.fill("");
  await send();
  await page
    .getByRole("alert")
    .getByText(/missing field/i)
    .first()
    .waitFor();
  await word.fill("hidden");
  await send();
  await responds("ann hidden");
  await accessible(page);
  assert.doesNotMatch(await page.evaluate(() => JSON.stringify(sessionStorage)), /hidden/);

  const extended = schema({ properties: { word: WORD, extra: WORD } });
  await page.getByRole("textbox", { name: "Source" }).fill(extended + AUTHENTICATE + REPORT);
  await page.getByRole("combobox", { name: "extra" }).waitFor();
  assert.equal(await word.inputValue(), "hidden");

  await page.getByLabel("Run as").selectOption("module");
  await word.waitFor({ state: "hidden" });
  await send();
  await responds("undefined undefined");
});

test("`module run` recognizes a plugin", (t) => {
  const { run, dgate } = project(t, { "m.ts": OPTIONAL + REPORT });
  assert.equal(run("m.ts"), "undefined standard");
  assert.match(dgate("module", "run", "m.ts", "--no-plugin").stdout, /undefined undefined$/);
});

test("`module run` and `dev` never skip an exported `authenticate`", async (t) => {
  const { run, dgate, dev } = project(t, {
    "guarded.ts": `${AUTHENTICATE} export const requestHandler = (ctx) => String(ctx.consumer?.name);`,
  });
  assert.equal(run("guarded.ts"), "ann");
  assert.match(dgate("module", "run", "guarded.ts", "--no-plugin").stderr, /exports `authenticate`, which is not/);
  await (await dev()).says("/guarded", "ann");
});

test("`dev` runs plugins, but not the `authenticate` function of a library", async (t) => {
  const upstream = await world.application();
  t.after(upstream.close);
  const { dev } = project(t, {
    "m.ts": OPTIONAL + AUTHENTICATE + REPORT,
    "library.ts": "export const authenticate = () => false;",
    "user.ts": 'import { authenticate } from "./library"; export const requestModifier = () => void authenticate();',
    "handler.ts": `${OPTIONAL} export const requestHandler = (ctx) => ctx.config.word;`,
  });
  await (await dev("--upstream", upstream.url)).says("/", "ann standard");
  await (await dev()).says("/handler", "standard");
});

test("each new template runs, or the command names the missing option", async (t) => {
  const { dgate, dev } = project(t, {});
  const needConfig = ["country-restriction", "http-log", "oauth2-client-credentials", "oauth2-introspection"];
  for (const name of ["ip-ban", ...needConfig]) dgate("module", "new", name, "--template", name);
  const { logs } = await dev();
  assert.match(dgate("module", "run", "ip-ban.ts").stdout, /200 OK/);
  await logs(/ip-ban.ts: left out.*--upstream/);
  for (const name of needConfig) {
    assert.match(dgate("module", "run", `${name}.ts`).stderr, /hint: .*--config/);
    await logs(new RegExp(`${name}.ts: left out.*config.*dgate.yaml`));
  }
});
