// Generates a Python and a TypeScript client from openapi.json without options, checks their types strictly, and runs
// the programs of clients/ with them.

import assert from "node:assert/strict";
import { execFile, spawnSync } from "node:child_process";
import { copyFileSync, existsSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { delimiter, join } from "node:path";
import { describe, test } from "node:test";
import { configured } from "./gateway.js";

const programs = join(import.meta.dirname, "clients");
const packages = [process.env.PYTHONPATH, join(import.meta.dirname, "../../target/ci-tools/python")].filter(Boolean);
const env = {
  // The Python generator formats its code with ruff.
  PATH: [...packages.map((folder) => join(folder, "bin")), process.env.PATH].join(delimiter),
  PYTHONPATH: packages.join(delimiter),
  EDITOR_KEY: "the-key-of-the-shop-team",
  VIEWER_KEY: "the-key-of-the-viewer-01",
};

const noPython =
  spawnSync("python3", ["-c", "import mypy, jinja2"], { env }).status !== 0 &&
  "run `python3 -m pip install --target target/ci-tools/python -r tests/python/requirements.txt`";
const noTypeScript = !existsSync(join(programs, "node_modules")) && "run `npm --prefix tests/node/clients ci`";

/** Starts a gateway, and makes a folder with its openapi.json. `run` returns the output of a program in that folder. */
async function project(t, program) {
  const keys = [
    { name: "shop", key: env.EDITOR_KEY, namespaces: ["shop"] },
    { name: "guest", key: env.VIEWER_KEY, role: "viewer" },
  ];
  const resources = { namespaces: [{ name: "shop" }] };
  const gateway = await configured({ admin: { auth: { type: "key", keys } }, resources });
  const cwd = mkdtempSync(join(tmpdir(), "dgate-client-"));
  t.after(async () => {
    await gateway.close();
    rmSync(cwd, { recursive: true, force: true });
  });
  const document = await fetch(`${gateway.admin}/openapi.json`, { headers: { "x-dgate-key": env.VIEWER_KEY } });
  writeFileSync(join(cwd, "openapi.json"), await document.text());
  copyFileSync(join(programs, program), join(cwd, program));
  const run = (file, ...words) =>
    new Promise((resolve, reject) => {
      execFile(file, words, { cwd, env: { ...env, DGATE_ADMIN: gateway.admin } }, (error, stdout, stderr) =>
        error ? reject(new Error(`${error.message}\n${stdout}`)) : resolve(stdout + stderr),
      );
    });
  return { cwd, run };
}

describe("a generated client has strict types, and manages a namespace", { concurrency: true }, () => {
  test("in Python", { skip: noPython }, async (t) => {
    const { run } = await project(t, "program.py");
    const generate = ["generate", "--path", "openapi.json", "--output-path", "client"];
    assert.doesNotMatch(await run("python3", "-m", "openapi_python_client", ...generate), /warn|error/i);
    await run("mv", "client/d_gate_admin_api_client", ".");
    await Promise.all([
      run("python3", "-m", "mypy", "--strict", "--cache-dir=/dev/null", "program.py", "d_gate_admin_api_client"),
      run("python3", "program.py"),
      run("ruff", "check", "--line-length=120", "program.py"),
      run("ruff", "format", "--check", "--line-length=120", "program.py"),
    ]);
  });

  test("in TypeScript", { skip: noTypeScript }, async (t) => {
    const { cwd, run } = await project(t, "program.ts");
    symlinkSync(join(programs, "node_modules"), join(cwd, "node_modules"));
    writeFileSync(join(cwd, "package.json"), '{"type": "module"}');
    assert.doesNotMatch(await run("node_modules/.bin/openapi-typescript", "openapi.json", "-o", "api.ts"), /warn|⚠/i);
    const tools = join(import.meta.dirname, "node_modules");
    const types = ["--typeRoots", join(tools, "@types"), "--types", "node", "--skipLibCheck"];
    await run(join(tools, ".bin/tsc"), "--strict", "--module", "nodenext", ...types, "program.ts");
    await run(process.execPath, "program.js");
  });
});
