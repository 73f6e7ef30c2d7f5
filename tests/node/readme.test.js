// Follows the README and the cheat sheet from top to bottom, as a reader would. Every command runs in order, and the only
// files are the ones that the page creates. Two things differ: the binary is already built, and servers use free ports.
// tests/readme runs the README's Rust program.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { test } from "node:test";
import { project } from "./project.js";
import { binary, listen } from "./world.js";

/** A code block, which is a file if "`NAME`:" precedes it, or an instruction to stop the gateway. */
const STEP = /^(?:`(?<file>[\w.]+)`:\n\n)?```(?<language>\w+)\n(?<code>.*?)^```|(?<stop>Ctrl-C)/gms;

/** A reader's terminals, which start in a checkout that contains only the built binary. */
class Terminals {
  /** The commands that set the working directory and environment. They are replayed before each later command. */
  setup = [];
  /** The actual port for each port on the page. */
  ports = {};
  /** The output of all commands so far. */
  transcript = "";

  constructor(t) {
    this.t = t;
    this.folder = project(t, {}, []);
    this.folder.link("dgate/target/debug/dgate", binary);
    this.env = {
      ...this.folder.env,
      DGATE_PROXY__LISTEN: "127.0.0.1:0",
      DGATE_ADMIN__LISTEN: "127.0.0.1:0",
      PYTHONUNBUFFERED: "1",
    };
  }

  async follow(page) {
    const text = readFileSync(join(import.meta.dirname, "../..", page), "utf8");
    for (const { groups } of text.matchAll(STEP)) {
      const { file, language, code, stop } = groups;
      if (stop) {
        await this.stopGateway();
      } else if (file) {
        await this.run(`cat > ${file} <<'EOF'\n${code}EOF`);
      } else if (language === "sh") {
        for (const line of code.trim().split("\n")) await this.type(line);
      } else if (language === "console") {
        await this.trace(code);
      } else {
        assert.match(language, /^(rust|toml)$/, `${page} has a block that nothing runs:\n${code}`);
      }
    }
  }

  /** Runs one line of a page. A `# prints: TEXT` comment states part of its output. */
  async type(line) {
    if (line.startsWith("tests/run")) return; // CI runs it as a separate stage.
    if (line.includes(" http.server ")) return this.startBackend(line);
    const command = line.replace("cargo run --", "target/debug/dgate");
    if (command.includes("dgate serve")) return this.startGateway(command);

    const output = await this.run(command);
    this.lastCommand = command;
    assert.doesNotMatch(output, /dgate: warning/, command);
    const expected = command.match(/# prints: (.*)/)?.[1];
    if (expected) assert.ok(output.includes(expected), `${command}\n${output}`);
    if (/^export |\bcd /.test(command)) this.setup.push(command);
  }

  /** Repeats the last request during a trace, which must print what the page shows, apart from its numbers. */
  async trace(transcript) {
    const [prompt, ...expected] = transcript.split("\n");
    const child = this.spawn(prompt.replace("$ ", ""));
    const output = child.stdout.setEncoding("utf8").toArray();
    await once(child.stderr, "data");
    await this.run(this.lastCommand);
    const shape = (text) => text.replace(/ *([\da-f]{32}|[\d.]+)/g, "#");
    assert.equal(shape((await output).join("")), shape(expected.join("\n")));
  }

  /** Returns the output of a command, which must succeed. */
  async run(command) {
    const child = this.spawn(command);
    let output = "";
    for (const stream of [child.stdout, child.stderr]) {
      stream.setEncoding("utf8").on("data", (more) => (output += more));
    }
    const [status] = await once(child, "close");
    assert.equal(status, 0, `${command}\n${output}`);
    this.transcript += output;
    return output;
  }

  async startBackend(command) {
    const [port] = command.match(/\d{4}/);
    const server = this.spawn(command.replace(port, "0").replace(/&$/, ""));
    const [banner] = await once(createInterface(server.stdout), "line");
    this.ports[port] = banner.match(/port (\d+)/)[1];
  }

  async startGateway(command) {
    assert.equal(this.gateway, undefined, `the previous gateway still holds its ports: ${command}`);
    const hasHttps = command.includes("--domain");
    if (hasHttps) this.env.DGATE_PROXY__TLS__LISTEN = "127.0.0.1:0";
    this.gateway = this.spawn(`exec ${command}`);
    await new Promise((resolve, reject) => {
      const log = [];
      this.gateway.once("close", () => reject(new Error(`${command}\n${log.join("\n")}`)));
      createInterface(this.gateway.stderr).on("line", (line) => {
        log.push(line);
        if (line.includes("proxy listens")) {
          const { scheme, address } = JSON.parse(line);
          this.ports[scheme === "https" ? 8443 : 8080] = address.split(":")[1];
        } else if (line.includes("Admin API listens")) {
          this.env.DGATE_ADMIN_API = `http://${JSON.parse(line).address}`;
          resolve();
        }
      });
    });
    // The certificate is issued in the background, faster than a reader can switch terminals.
    if (hasHttps) await this.run("until curl -sk https://localhost:8443/; do sleep 0.1; done");
  }

  async stopGateway() {
    this.gateway.kill("SIGINT");
    await once(this.gateway, "close");
    this.gateway = undefined;
  }

  spawn(command) {
    const script = [...this.setup, command.replace(/\b\d{4}\b/g, (port) => this.ports[port] ?? port)].join("\n");
    const cwd = join(this.folder.root, "dgate");
    const options = { cwd, env: this.env, detached: true, stdio: ["ignore", "pipe", "pipe"] };
    const child = spawn("bash", ["-e", "-c", script], options);
    this.t.after(() => child.exitCode === null && child.signalCode === null && process.kill(-child.pid, "SIGKILL"));
    return child;
  }
}

test("the README works from top to bottom with nothing prepared", async (t) => {
  const terminals = new Terminals(t);
  await terminals.follow("README.md");
  assert.match(terminals.transcript, /hello Ann/);
  assert.match(await terminals.run("dgate explain http://127.0.0.1:8080/"), /module\/tenant.*rate-limit/s);
});

test("the demo proxies to its own upstream", async (t) => {
  const terminals = new Terminals(t);
  await terminals.startGateway("target/debug/dgate serve --demo");
  assert.match(await terminals.run("curl -sf http://127.0.0.1:8080/users/7"), /\/users\/7/);
});

test("the cheat sheet works from top to bottom", async (t) => {
  const terminals = new Terminals(t);
  await terminals.type('export PATH="$PWD/target/debug:$PATH"');
  for (const [port, body] of Object.entries({ 3000: "the site", 9000: "the API", 9001: "the canary" })) {
    const { server, close } = await listen((_, response) => response.end(body));
    t.after(close);
    terminals.ports[port] = server.address().port;
  }
  await terminals.follow("docs/start/cheat-sheet.md");
  assert.match(terminals.transcript, /completed: revision (\d+).*reverts revision \1/s);

  const get = (path, flags = "") => terminals.run(`curl -si --cacert local.pem ${flags} https://localhost:8443${path}`);
  assert.match(await get("/api/7", '-H "apikey: $(cat ann.key)"'), /x-hello.*the API/s);
  assert.match(await get("/", "-u ann:open-sesame"), /the site/);
  assert.match(await get("/docs/"), /the manual/);
  for (const path of ["/", "/api/7"]) assert.match(await get(path), /^HTTP\S+ 401/);
});
