// Gateways, and a Prometheus that scrapes them with the rules of `examples/monitoring`, all on loopback.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";
import { reservePort } from "./ports.js";
import { binary } from "./world.js";

export const examples = join(import.meta.dirname, "../../examples/monitoring");
export const rules = readFileSync(join(examples, "alerts.yaml"), "utf8");
export const run = promisify(execFile);

/** Waits until `found` returns something. `what` can be a function, to describe the state at the end. */
export async function until(what, found) {
  for (const end = Date.now() + 60_000; Date.now() < end; await setTimeout(200)) {
    const value = await found();
    if (value) return value;
  }
  throw new Error(`waited in vain for ${typeof what === "function" ? what() : what}`);
}

/** A folder with programs and activities, which all end with the test `t`. */
export function site(t) {
  const folder = mkdtempSync(join(tmpdir(), "dgate-monitoring-"));
  const children = [];
  let ended = false;
  t.after(async () => {
    ended = true;
    await Promise.all(children.map((child) => child.kill("SIGKILL") && once(child, "close")));
    rmSync(folder, { recursive: true, force: true, maxRetries: 5 });
  });
  const write = (name, content) =>
    writeFileSync(join(folder, name), typeof content === "string" ? content : JSON.stringify(content));

  async function start([program, ...words], env) {
    const options = { cwd: folder, env: { PATH: process.env.PATH, ...env }, stdio: ["ignore", "ignore", "pipe"] };
    const child = spawn(program, words, options);
    await once(child, "spawn");
    children.push(child);
    const log = [];
    createInterface(child.stderr).on("line", (line) => log.push(line));
    const logs = (pattern) =>
      until(pattern, () => {
        if (child.exitCode !== null) throw new Error(`${program} has ended:\n${log.join("\n")}`);
        return log.find((line) => pattern.test(line));
      });
    const address = async (pattern) => (await logs(pattern)).match(/127\.0\.0\.1:\d+/)[0];
    return { child, log, logs, address };
  }

  return {
    folder,
    write,

    /** A reserved address, for the nodes of a cluster, which must know theirs before they start. */
    async address() {
      return `127.0.0.1:${await reservePort()}`;
    },

    /** Repeats an action until the test ends. Its errors are ignored, since many requests fail on purpose. */
    async keep(action, pause = 50) {
      for (; !ended; await setTimeout(pause)) await action().catch(() => {});
    },

    /** A certificate in NAME.pem and NAME.key for 127.0.0.1. Without an `issuer`, it is an authority. */
    certificate(name, days, issuer) {
      const words = `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days ${days} -subj /CN=${name}`;
      const leaf = `-CA ${issuer}.pem -CAkey ${issuer}.key -addext basicConstraints=CA:FALSE`;
      const files = `-keyout ${name}.key -out ${name}.pem -addext subjectAltName=IP:127.0.0.1,DNS:${name}.test`;
      return run("openssl", [words, files, ...(issuer ? [leaf] : [])].join(" ").split(" "), { cwd: folder });
    },

    /** Starts a gateway with the file NAME.json. `wrapper` is a command that ends by executing its arguments. */
    async gateway(name, config, { wrapper = [], env } = {}) {
      const proxy = { listen: "127.0.0.1:0", workers: 1, ...config.proxy };
      write(`${name}.json`, {
        version: 1,
        storage: "none",
        log: { format: "json" },
        admin: { listen: "127.0.0.1:0" },
        ...config,
        proxy,
      });
      const started = await start([...wrapper, binary, "serve", "-c", `${name}.json`], env);
      const admin = await started.address(/Admin API listens/);
      const url = `http://${await started.address(/proxy listens/)}`;
      return {
        ...started,
        admin,
        url,
        get: async (path, headers) => (await fetch(url + path, { headers })).text(),
        async api(method, path, body) {
          const headers = { "content-type": "application/json" };
          const response = await fetch(`http://${admin}/api/v1/${path}`, {
            method,
            headers,
            body: JSON.stringify(body),
          });
          if (!response.ok) throw new Error(`${method} ${path}: ${await response.text()}`);
          return response.text();
        },
      };
    },

    /** Starts Prometheus with a job for each entry of `jobs`. Minutes in the rules become seconds. */
    async prometheus(jobs, text = rules) {
      const scaled = text.replace(/\[(\d+)m\]/g, (_, minutes) => `[${3 * minutes}s]`).replace(/for: \w+/g, "for: 2s");
      write("rules.yaml", scaled);
      write("prometheus.yaml", {
        global: { scrape_interval: "1s", evaluation_interval: "1s" },
        rule_files: ["rules.yaml"],
        scrape_configs: Object.entries(jobs).map(([name, gateways]) => ({
          job_name: name,
          static_configs: [{ targets: gateways.map(({ admin }) => admin) }],
        })),
      });
      const { address, logs } = await start([
        "prometheus",
        "--config.file=prometheus.yaml",
        "--storage.tsdb.path=tsdb",
        "--web.listen-address=127.0.0.1:0",
        "--enable-feature=exemplar-storage",
      ]);
      const url = `http://${await address(/msg="Listening on"/)}`;
      await logs(/Server is ready/);
      const api = async (path, query) => {
        const { data, error } = await (await fetch(`${url}/api/v1/${path}?${new URLSearchParams(query)}`)).json();
        if (error) throw new Error(`${JSON.stringify(query)}: ${error}`);
        return data;
      };
      const query = async (query) => (await api("query", { query })).result;
      const firing = async () => (await query('ALERTS{alertstate="firing"}')).map(({ metric }) => metric);
      return { api, query, firing };
    },
  };
}
