// Runs the commands of a tutorial as its reader would.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { project } from "./project.js";
import { binary } from "./world.js";

function codeBlocks(page) {
  const text = readFileSync(join(import.meta.dirname, "../..", page), "utf8");
  return [...text.matchAll(/^```\w+\n(.*?)^```/gms)].map((match) => match[1]);
}

/**
 * A reader in an empty folder. `block` returns the code block of the page that contains a text. `standIns` has what takes
 * the place of other machines in commands.
 */
export function reader(t, page, standIns = {}) {
  const folder = project(t, {});
  const env = { ...folder.env, BINARY: binary, DGATE_PROXY__LISTEN: "127.0.0.1:0", DGATE_ADMIN__LISTEN: "127.0.0.1:0" };
  let bound = {};
  let gateway;

  function start(commands) {
    let local = commands.replace(/127\.0\.0\.1:(8080|9080)/g, (_, port) => bound[port]);
    for (const [text, standIn] of Object.entries(standIns)) local = local.replaceAll(text, standIn);
    const curl = bound[443] ? `curl() { command curl -k --connect-to :443:${bound[443]} "$@"; }` : "";
    const script = `dgate() { "$BINARY" "$@"; }\n${curl}\n${local}`;
    const options = { cwd: folder.root, env, detached: true, stdio: ["ignore", "pipe", "pipe"] };
    const child = spawn("bash", ["-e", "-c", script], options);
    t.after(() => child.exitCode === null && child.signalCode === null && process.kill(-child.pid, "SIGKILL"));
    return child;
  }

  return {
    folder,
    /** Turns to another page. */
    open: (next) => (page = next),
    block: (part) =>
      codeBlocks(page).find((block) => block.includes(part)) ?? assert.fail(`${page} has no block with ${part}`),
    background: (commands) => start(commands).stdout.resume(),
    /** The output of the commands, which must end with this exit code. */
    async run(commands, expected = 0) {
      const child = start(commands);
      let output = "";
      for (const stream of [child.stdout, child.stderr])
        stream.setEncoding("utf8").on("data", (more) => (output += more));
      const [code] = await once(child, "close");
      assert.equal(code, expected, `${commands}\n${output}`);
      return output;
    },
    /** Starts a gateway on free ports, which replace 443, 8080 and 9080 in later commands. Returns its URL. */
    serve(commands) {
      const hasHttps = commands.includes("--domain");
      bound = {};
      const child = start(hasHttps ? `export DGATE_PROXY__TLS__LISTEN=127.0.0.1:0\n${commands}` : commands);
      gateway = child;
      const log = [];
      return new Promise((resolve, reject) => {
        child.once("close", () => reject(new Error(`the gateway has ended:\n${log.join("\n")}`)));
        createInterface(child.stderr).on("line", (line) => {
          log.push(line);
          if (line.includes("proxy listens"))
            bound[JSON.parse(line).scheme === "https" ? 443 : 8080] = JSON.parse(line).address;
          if (line.includes("Admin API listens")) bound[9080] = JSON.parse(line).address;
          if (!bound[8080] || !bound[9080] || (hasHttps && !bound[443])) return;
          env.DGATE_ADMIN_API = `http://${bound[9080]}`;
          resolve(`http://${bound[8080]}`);
        });
      });
    },
    /** Stops the gateway, as Ctrl-C does. */
    async stop() {
      process.kill(-gateway.pid, "SIGINT");
      await once(gateway, "close");
    },
  };
}
