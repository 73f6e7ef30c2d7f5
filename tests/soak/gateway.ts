// The gateway under test: its configuration file, its process, and its Admin API.

import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { createInterface } from "node:readline";

export const API_KEY = "the-key-of-the-steady-consumer";

const FUNCTION = `
import { collection } from "dgate/state";
export async function requestHandler(ctx) {
  const action = ctx.params.action;
  if (action === "throw") throw new Error("thrown on purpose");
  if (action === "count") return String(await collection("counters").increment("visits"));
  if (action === "log") for (let line = 0; line < 50; line++) console.log("line", line, "of the warm-up");
  return { action, id: crypto.randomUUID() };
}`;

export const MODIFIER = `export function responseModifier(ctx) { ctx.response.headers.set("x-module", "1"); }`;

/** The configuration file. Each `version` replaces a route by one with a new name, and changes a module. */
function configuration(folder: string, upstreams: string[], version: number): object {
  const route = (name: string, more: object = {}) => ({ name, paths: [`/${name}/**`], service: "app", ...more });
  return {
    version: 1,
    log: { format: "json" },
    admin: { listen: "127.0.0.1:0" },
    proxy: { listen: "127.0.0.1:0", tls: { listen: "127.0.0.1:0", self_signed: true }, workers: 2 },
    // The history and the cache are small, so that they are full before the warm-up ends.
    storage: { path: "storage", history: 30 },
    resources: {
      services: [
        { name: "app", urls: upstreams, health_check: { active: { interval: "1s" } } },
        {
          name: "failing",
          urls: [...upstreams, `unix:${folder}/missing.sock`],
          timeouts: { request: "500ms" },
          health_check: { passive: { eject_for: "2s" } },
          circuit_breaker: { consecutive_failures: 5, open_for: "200ms", max_open_for: "400ms" },
        },
      ],
      collections: [{ name: "counters" }, { name: "notes" }],
      consumers: [{ name: "steady", credentials: [{ key: API_KEY }] }],
      modules: [
        { name: "function", source: FUNCTION, limits: { cpu: "5s" } },
        { name: "modifier", source: `${MODIFIER} // ${version}`, limits: { cpu: "5s" } },
      ],
      routes: [
        route("plain"),
        route("failing", { service: "failing" }),
        route("cached", { plugins: ["compress", { name: "cache", config: { ttl: "1m", max_size: "1MiB" } }] }),
        route("limited", { plugins: [{ name: "rate-limit", config: { limit: 2, by: "header:x-client" } }] }),
        route("private", { plugins: ["key-auth"] }),
        route("modified", { modules: ["modifier"] }),
        route(`file-${version}`),
        { name: "function", paths: ["/function/{action}"], modules: ["function"] },
      ],
    },
  };
}

export class Gateway {
  /** The addresses of the listeners, as URLs. */
  http = "";
  https = "";
  admin = "";
  /** The most recent error log lines. */
  readonly errors: string[] = [];
  readonly process: ChildProcess;
  readonly ready: Promise<void>;
  readonly folder: string;
  readonly #upstreams: string[];
  #version = 0;

  constructor(binary: string, folder: string, upstreams: string[]) {
    this.folder = folder;
    this.#upstreams = upstreams;
    this.#write();
    const child = spawn(binary, ["serve", "-c", "dgate.json"], {
      cwd: folder,
      env: {},
      stdio: ["ignore", "ignore", "pipe"],
    });
    this.process = child;
    this.ready = new Promise((resolve, reject) => {
      child.on("error", reject);
      child.on("close", () => reject(new Error(`the gateway did not start:\n${this.errors.join("\n")}`)));
      createInterface(child.stderr).on("line", (line) => {
        if (!line.startsWith("{") || /"level":"error"/i.test(line)) this.errors.push(line);
        if (this.errors.length > 10) this.errors.shift();
        if (this.admin || !line.includes(" listens")) return;
        const { address } = JSON.parse(line) as { address: string };
        if (line.includes("Admin API")) this.admin = `http://${address}`;
        else if (this.http) this.https = `https://${address}`;
        else this.http = `http://${address}`;
        if (this.admin) resolve();
      });
    });
  }

  get running(): boolean {
    return this.process.pid !== undefined && this.process.exitCode === null && this.process.signalCode === null;
  }

  #write(): void {
    const next = join(this.folder, "next.json");
    writeFileSync(next, JSON.stringify(configuration(this.folder, this.#upstreams, this.#version)));
    renameSync(next, join(this.folder, "dgate.json"));
  }

  /** Changes the file and sends SIGHUP. Returns the name of the new route. */
  reload(): string {
    this.#version++;
    this.#write();
    this.process.kill("SIGHUP");
    return `file-${this.#version}`;
  }

  /** Calls the Admin API, and throws on an error status. */
  async call(method: string, path: string, body?: object, headers: Record<string, string> = {}): Promise<string> {
    const response = await fetch(this.admin + path, {
      method,
      headers: { "content-type": "application/json", ...headers },
      body: body && JSON.stringify(body),
      signal: AbortSignal.timeout(30_000),
    });
    const text = await response.text();
    if (!response.ok) throw new Error(`${method} ${path}: ${response.status} ${text}`);
    return text;
  }

  async stop(): Promise<void> {
    if (!this.running) return;
    this.process.kill("SIGKILL");
    await once(this.process, "close");
  }
}
