// Locates the external programs that the benchmark needs, and provides installation hints.

import { spawnSync } from "node:child_process";
import { existsSync, readdirSync } from "node:fs";
import { join, resolve } from "node:path";
import type { Peer } from "./scenarios.ts";

/** Only root has /usr/sbin in its PATH. */
export const PATH = `${process.env.PATH}:/usr/local/sbin:/usr/sbin`;
export const LUA_MODULES = ["ndk_http_module", "ngx_http_lua_module"];

/** The peers with an environment variable that overrides the executable's path. */
const PROGRAMS = {
  Caddy: { name: "caddy", variable: "CADDY_BIN", install: "on Debian, run `apt install caddy`" },
  Traefik: {
    name: "traefik",
    variable: "TRAEFIK_BIN",
    install: "run `micromamba create -p DIR -c conda-forge traefik`, and set TRAEFIK_BIN=DIR/bin/traefik",
  },
  workerd: {
    name: "workerd",
    variable: "WORKERD_BIN",
    install: "run `npm install --prefix DIR workerd`, and set WORKERD_BIN=DIR/node_modules/.bin/workerd",
  },
};

/** Returns the path from the peer's environment variable, or else the name to look up in PATH. */
export function program(peer: keyof typeof PROGRAMS): string {
  const { name, variable } = PROGRAMS[peer];
  const path = process.env[variable];
  return path ? resolve(path) : name;
}

export function nginxModule(name: string): string {
  const { stderr } = spawnSync("nginx", ["-V"], { env: { PATH }, encoding: "utf8" });
  return `${stderr?.match(/--modules-path=(\S+)/)?.[1] ?? "/usr/lib/nginx/modules"}/${name}.so`;
}

const hasProgram = (name: string) => PATH.split(":").some((folder) => existsSync(join(folder, name)));
const hasModules = (names: string[]) => names.map(nginxModule).every(existsSync);

function hasCjson(): boolean {
  const folders = ["/usr/local/lib", "/usr/lib64", "/usr/lib", ...readdirSync("/usr/lib").map((n) => `/usr/lib/${n}`)];
  return folders.some((folder) => existsSync(`${folder}/lua/5.1/cjson.so`));
}

function missingPackages(peers: Peer[], callgrind: boolean): string[] {
  const satisfied = {
    "util-linux": hasProgram("taskset"),
    openssl: hasProgram("openssl"),
    wrk: callgrind || hasProgram("wrk"),
    "nghttp2-client": hasProgram("h2load"),
    "nginx-light": hasProgram("nginx"),
    "libnginx-mod-http-lua": hasModules(LUA_MODULES),
    haproxy: !peers.includes("HAProxy") || hasProgram("haproxy"),
    "redis-server": !peers.includes("BullMQ") || hasProgram("redis-server"),
    "lua-cjson": !peers.includes("Lua") || hasCjson(),
    gcc: !callgrind || hasProgram("cc"),
    valgrind: !callgrind || hasProgram("vgdb"),
  };
  return Object.entries(satisfied).flatMap(([name, found]) => (found ? [] : [name]));
}

/** Returns installation hints for the missing dependencies. */
export function missingPrograms(peers: Peer[], callgrind: boolean): string[] {
  const lines: string[] = [];
  const packages = missingPackages(peers, callgrind);
  if (packages.length > 0) lines.push(`on Debian, run \`apt install ${packages.join(" ")}\``);
  for (const [peer, { name, variable, install }] of Object.entries(PROGRAMS)) {
    if (!peers.includes(peer as Peer)) continue;
    const path = process.env[variable];
    if (path && !existsSync(path)) lines.push(`${variable}: ${path} does not exist`);
    if (!path && !hasProgram(name)) lines.push(`${name} is not in PATH: ${install}`);
  }
  return lines;
}
