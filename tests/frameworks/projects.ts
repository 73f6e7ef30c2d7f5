// Installs and builds the projects of this folder in a copy, and serves them with `dgate dev`.

import { execFileSync, spawn } from "node:child_process";
import { createHash } from "node:crypto";
import { cpSync, existsSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { basename, join, resolve } from "node:path";
import { createInterface } from "node:readline";
import type { TestContext } from "node:test";

const target = resolve(process.env.CARGO_TARGET_DIR ?? "target");
const binary = resolve(process.env.DGATE_BIN ?? join(target, "debug/dgate"));

/** The tools must call nothing but the registry. */
const OFFLINE = {
  ASTRO_DISABLE_UPDATE_CHECK: "true",
  ASTRO_TELEMETRY_DISABLED: "1",
  CI: "true",
  CLOUDFLARE_CF_FETCH_ENABLED: "false",
  DO_NOT_TRACK: "1",
  NEXT_TELEMETRY_DISABLED: "1",
  NUXT_TELEMETRY_DISABLED: "1",
  WRANGLER_HIDE_BANNER: "true",
  WRANGLER_SEND_ERROR_REPORTS: "false",
  WRANGLER_SEND_METRICS: "false",
};

function hashOf(folder: string): string {
  const hash = createHash("sha256");
  for (const name of readdirSync(folder, { recursive: true, encoding: "utf8" }).sort()) {
    const path = join(folder, name);
    if (statSync(path).isFile()) hash.update(name).update(readFileSync(path));
  }
  return hash.digest("hex");
}

/** The built copy of a project. It is built again only if its files have changed. */
export function built(source: string): string {
  const folder = join(target, "frameworks", basename(source));
  const stamp = `${folder}.built`;
  const hash = hashOf(source);
  if (existsSync(stamp) && readFileSync(stamp, "utf8") === hash) return folder;
  rmSync(folder, { recursive: true, force: true });
  cpSync(source, folder, { recursive: true });
  const npm = (...words: string[]) =>
    execFileSync("npm", words, { cwd: folder, env: { ...process.env, ...OFFLINE }, stdio: "inherit" });
  npm("install", "--no-audit", "--no-fund", "--ignore-scripts");
  npm("run", "build", "--if-present");
  writeFileSync(stamp, hash);
  return folder;
}

/** Serves a folder until the test ends, and returns its URL. The log goes into the report. */
export function serve(t: TestContext, folder: string): Promise<string> {
  const words = ["dev", "--listen", "127.0.0.1:0", "--admin", "none"];
  const child = spawn(binary, words, { cwd: folder, stdio: ["ignore", "ignore", "pipe"] });
  t.after(() => child.kill("SIGKILL"));
  return new Promise((listens, fails) => {
    child.once("error", fails).once("close", () => fails(new Error("dgate dev has ended")));
    createInterface(child.stderr).on("line", (line) => {
      t.diagnostic(line);
      const address = line.match(/proxy listens.*?(127\.0\.0\.1:\d+)/)?.[1];
      if (address) listens(`http://${address}`);
    });
  });
}
