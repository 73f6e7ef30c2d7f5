// Bundles a benchmark function from `workers/` with its npm packages. DGate and workerd run the same bundle.

import { spawnSync } from "node:child_process";
import { resolve } from "node:path";
import type { Worker } from "./scenarios.ts";

/** `just` runs in the root of the repository. */
export const PACKAGES = resolve("tests/node/node_modules");

const OPTIONS = [
  "--bundle",
  "--format=esm",
  "--target=es2022",
  "--conditions=workerd,worker",
  "--keep-names",
  "--log-level=error",
  // Ignore tsconfig.json, because its `paths` resolve to type declarations instead of code.
  "--tsconfig-raw={}",
];

export function bundle(worker: Worker | "neighbour"): string {
  const source = `tests/compare/workers/${worker}.ts`;
  const env = { ...process.env, NODE_PATH: PACKAGES };
  const result = spawnSync(`${PACKAGES}/.bin/esbuild`, [source, ...OPTIONS], {
    env,
    encoding: "utf8",
    maxBuffer: 1 << 24,
  });
  if (result.status === 0) return result.stdout;
  const cause = result.error?.message ?? result.stderr;
  throw new Error(`cannot bundle ${source}: ${cause}\nhint: run \`npm --prefix tests/node ci --ignore-scripts\``);
}
