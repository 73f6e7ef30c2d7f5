// Measures everyday tasks in a project whose modules use npm packages. Each module has its own listener, because
// workerd has no routes.

import { cpSync, mkdirSync, readdirSync, readFileSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import { PACKAGES } from "./bundle.ts";
import { check } from "./check.ts";
import type { Fixture } from "./fixture.ts";
import { type Program, run } from "./processes.ts";
import type { Result } from "./report.ts";
import { memoryMetrics, type RunContext, restart } from "./run.ts";
import { stripeWebhook } from "./samples.ts";
import { GET, PROJECT, SCENARIOS, type Scenario, type Worker } from "./scenarios.ts";
import { commandTime, cpuTime } from "./usage.ts";
import { SECRET } from "./workers/issuer.ts";

const COMMAND_TIMEOUT = 600;
const EXTRA_TESTS = 3;

/** Links each package, because a link to the whole folder would share DGate's bundle cache between runs. */
function linkPackages(folder: string): void {
  mkdirSync(join(folder, ".bin"), { recursive: true });
  const packages = readdirSync(PACKAGES).filter((name) => !name.startsWith("."));
  for (const name of packages) symlinkSync(join(PACKAGES, name), join(folder, name));
  // esbuild's install script also replaces its Node.js wrapper with the executable.
  symlinkSync(join(PACKAGES, `@esbuild/linux-${process.arch}/bin/esbuild`), join(folder, ".bin/esbuild"));
}

function createProject(fixture: Fixture): void {
  cpSync("tests/compare/workers", join(fixture.folder, "project"), { recursive: true });
  linkPackages(join(fixture.folder, "project/node_modules"));
  const env = (name: Worker) => (name === "stripe" ? { SECRET: { secret: "stripe" } } : undefined);
  const resources = {
    secrets: [{ name: "stripe", data: SECRET }],
    modules: PROJECT.map((name) => ({ name, source_file: `${name}.ts`, env: env(name) })),
    routes: PROJECT.map((name) => ({ name, hosts: [`${name}.test`], paths: ["/**"], modules: [name] })),
  };
  fixture.write("project/project.yaml", JSON.stringify(resources));
}

/** Returns a module's request and expected response. */
function sample(name: Worker): Scenario {
  return SCENARIOS.find(({ worker }) => worker === name) ?? { ...GET, ...stripeWebhook(SECRET) };
}

function checkModule(server: Program, fixture: Fixture, name: Worker, overrides?: Partial<Scenario>): Promise<void> {
  const request = { ...sample(name), ...overrides };
  const headers = { ...request.headers, Host: `${name}.test` };
  return check(server, `http://${fixture.modules[PROJECT.indexOf(name)]}`, fixture, { ...request, headers });
}

async function checkModules(server: Program, fixture: Fixture): Promise<void> {
  for (const name of PROJECT) await checkModule(server, fixture, name);
}

/** Runs a command of DGate, and returns its CPU time, which includes esbuild. */
async function cli({ binary, fixture, loadCore }: RunContext, ...args: string[]): Promise<number> {
  const before = commandTime();
  const command = ["env", `DGATE_ADMIN_API=http://${fixture.admin}`, binary, ...args];
  await run(command, loadCore, fixture.folder, COMMAND_TIMEOUT);
  return commandTime() - before;
}

const apply = (context: RunContext) => cli(context, "apply", "-f", "project/project.yaml");

/** Deploys the project for the first time, which fills the caches. workerd has the modules in its configuration. */
async function install(context: RunContext): Promise<void> {
  if (context.gateway === "DGate") {
    createProject(context.fixture);
    await apply(context);
  }
  await checkModules(context.server, context.fixture);
}

/** Adds the gateway's CPU time during `change` to that of the command, which `change` returns. */
async function measureChange({ server }: RunContext, change: () => Promise<number>): Promise<Result> {
  const before = cpuTime(server.pid).total;
  const command = await change();
  const gateway = cpuTime(server.pid).total - before;
  return { metrics: { task: (command + gateway) / 1000, ...memoryMetrics(server) } };
}

export async function projectRestart(context: RunContext): Promise<Result> {
  await install(context);
  const { metrics } = await restart(context, (server) => checkModules(server, context.fixture));
  return { metrics };
}

/** Changes a path of the Hono application, and applies the whole project. */
export async function deploy(context: RunContext): Promise<Result> {
  const { server, fixture } = context;
  await install(context);
  const rename = (text: string) => text.replaceAll("/shops/", "/stores/");
  fixture.write("project/hono.ts", rename(readFileSync("tests/compare/workers/hono.ts", "utf8")));
  return measureChange(context, async () => {
    const command = await apply(context);
    await checkModule(server, fixture, "hono", { paths: sample("hono").paths.map(rename) });
    return command;
  });
}

export async function rotateSecret(context: RunContext): Promise<Result> {
  await install(context);
  const secret = "the-next-secret-of-the-comparison";
  return measureChange(context, async () => {
    const command = await cli(context, "put", "secret", "stripe", `data=${secret}`);
    await checkModule(context.server, context.fixture, "stripe", stripeWebhook(secret));
    return command;
  });
}

/** Subtracts a short test file from a longer one. Each test starts its own gateway with the whole project. */
export async function projectTest(context: RunContext): Promise<Result> {
  createProject(context.fixture);
  const runTests = (count: number) => {
    const source = `
      import { expect, gateway, test } from "dgate/test";
      for (let n = 0; n < ${count}; n++) {
        test("a shop has no orders " + n, async () => {
          const response = await gateway({ project: "." }).fetch("http://hono.test/shops/north/orders");
          expect(await response.json()).toEqual([]);
        }, ${COMMAND_TIMEOUT * 1000});
      }`;
    return cli(context, "module", "test", context.fixture.write("project/orders.test.ts", source));
  };
  // The first run fills the bundle cache.
  await runTests(1);
  const short = await runTests(1);
  const long = await runTests(1 + EXTRA_TESTS);
  return { metrics: { task: (long - short) / EXTRA_TESTS / 1000 } };
}
