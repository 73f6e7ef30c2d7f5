// Describes the versions, the machine and the method of a run, so that published tables can be reproduced.

import { spawnSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { cpus, tmpdir } from "node:os";
import { join } from "node:path";
import { PACKAGES } from "./bundle.ts";
import { PEER_NAMES, type Peer } from "./scenarios.ts";
import { LUA_MODULES, nginxModule, PATH, program } from "./tools.ts";

function versionCommand(peer: Peer): [string, string] {
  switch (peer) {
    case "nginx":
    case "Lua":
      return ["nginx", "-v"];
    case "HAProxy":
      return ["haproxy", "-v"];
    case "Caddy":
    case "Traefik":
      return [program(peer), "version"];
    case "workerd":
      return [program(peer), "--version"];
    case "BullMQ":
      return ["redis-server", "--version"];
    case "Node":
      return [process.execPath, "--version"];
  }
}

/** Returns the first version number or date that the command prints. */
function version(command: string, argument: string): string {
  const { stdout, stderr } = spawnSync(command, [argument], { env: { PATH }, encoding: "utf8" });
  return `${stdout}${stderr}`.match(/\d+[.-]\d+[.-]\d+/)?.[0] ?? "(unknown version)";
}

/** Only a running nginx knows the versions of its Lua module and of LuaJIT. */
function luaVersions(): string {
  const folder = mkdtempSync(join(tmpdir(), "dgate-compare-"));
  const temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((kind) => `${kind}_temp_path ${kind};`);
  const configuration = `
    ${LUA_MODULES.map((module) => `load_module ${nginxModule(module)};`).join(" ")}
    daemon off; pid nginx.pid; events {}
    http {
      access_log off; ${temporary.join(" ")}
      init_by_lua_block {
        local n = ngx.config.ngx_lua_version
        io.write(("ngx_lua %d.%d.%d and %s"):format(n / 1e6, n / 1e3 % 1e3, n % 1e3, jit.version))
        os.exit(0)
      }
    }`;
  writeFileSync(join(folder, "nginx.conf"), configuration);
  const options = { env: { PATH }, encoding: "utf8", timeout: 10_000 } as const;
  const { stdout } = spawnSync("nginx", ["-p", folder, "-e", "stderr", "-c", "nginx.conf"], options);
  rmSync(folder, { recursive: true });
  return stdout || "Lua (unknown version)";
}

function packageVersion(name: string): string {
  return JSON.parse(readFileSync(`${PACKAGES}/${name}/package.json`, "utf8")).version;
}

function describePeer(peer: Peer): string {
  const number = version(...versionCommand(peer));
  if (peer === "BullMQ") {
    return `BullMQ ${packageVersion("bullmq")} with Node.js ${process.versions.node} and Redis ${number}`;
  }
  if (peer === "Node") return `Node.js ${number} with ws ${packageVersion("ws")}`;
  return peer === "Lua" ? `nginx ${number} with ${luaVersions()}` : `${peer} ${number}`;
}

export function describeRun(binary: string, peers: Peer[], rounds: number, seconds: number): string {
  const gateways = [
    `DGate ${version(binary, "--version")}`,
    ...PEER_NAMES.filter((peer) => peers.includes(peer)).map(describePeer),
  ];
  const date = new Date().toISOString().slice(0, 10);
  return [
    `Versions: ${gateways.join(", ")}.`,
    `Machine: ${cpus().length} cores of ${cpus()[0]?.model}, on ${date}.`,
    `Method: one worker, over loopback; medians of ${rounds} rounds of ${seconds} s, in which the gateways take turns.`,
  ].join("\n");
}
