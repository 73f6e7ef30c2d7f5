// A gateway with a configuration file, which can reload and restart on the same addresses.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { reservePort } from "./ports.js";

const binary = process.env.DGATE_BIN ?? join(import.meta.dirname, "../../target/debug/dgate");

export async function configured(config = {}, env = {}) {
  const cwd = mkdtempSync(join(tmpdir(), "dgate-"));
  const listen = { admin: `127.0.0.1:${await reservePort()}`, proxy: `127.0.0.1:${await reservePort()}` };
  let child;
  let lines;

  function write() {
    const file = {
      version: 1,
      storage: { path: "data" },
      ...config,
      log: { format: "json", ...config.log },
      admin: { listen: listen.admin, ...config.admin },
      proxy: { listen: listen.proxy, ...config.proxy },
    };
    writeFileSync(join(cwd, "dgate.json"), JSON.stringify(file));
  }

  /** The records of the log from now up to the first one that matches. */
  function logged(pattern) {
    const log = [];
    return new Promise((resolve, reject) => {
      child.once("close", () => reject(new Error(`the gateway has ended:\n${log.join("\n")}`)));
      lines.on("line", function read(line) {
        log.push(line);
        if (!pattern.test(line)) return;
        lines.off("line", read);
        resolve(log);
      });
    });
  }

  async function start() {
    write();
    child = spawn(binary, ["serve", "-c", "dgate.json"], {
      cwd,
      env: { DGATE_TEST_LIMITS: "1", ...env },
      stdio: ["ignore", "ignore", "pipe"],
    });
    lines = createInterface(child.stderr);
    const log = await logged(/Admin API listens/);
    return (message) => JSON.parse(log.find((line) => line.includes(message))).address;
  }

  async function stop() {
    if (child.kill("SIGKILL")) await once(child, "close");
  }

  const address = await start();
  const bound = { admin: address("Admin API listens"), proxy: address("proxy listens") };
  const gateway = {
    cwd,
    admin: `http://${bound.admin}`,
    proxy: `http://${bound.proxy}`,
    /** The key or token that `api` sends. */
    key: undefined,
    async api(method, path, json) {
      const headers = { connection: "close", ...(gateway.key && { authorization: `Bearer ${gateway.key}` }) };
      const response = await fetch(`${gateway.admin}/api/v1/${path}`, { method, headers, body: JSON.stringify(json) });
      const text = await response.text();
      if (!response.ok) throw new Error(`${method} ${path}: ${text}`);
      return text && JSON.parse(text);
    },
    logged,
    stop,
    /** Begins a graceful shutdown, and resolves when the process has ended. */
    terminate: () => child.kill("SIGTERM") && once(child, "close"),
    async restart(changed = config) {
      await stop();
      config = changed;
      await start();
    },
    async reload(changed) {
      config = changed;
      write();
      const done = logged(/reloaded/);
      child.kill("SIGHUP");
      await done;
    },
    async close() {
      await stop();
      rmSync(cwd, { recursive: true, force: true, maxRetries: 5 });
    },
  };
  return gateway;
}
