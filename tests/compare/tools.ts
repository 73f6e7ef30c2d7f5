// Finds the programs that the comparison needs, and names the Debian packages of the missing ones.

import { spawnSync } from "node:child_process";
import { existsSync, readdirSync } from "node:fs";
import { join } from "node:path";
import type { Peer } from "./scenarios.ts";

/** Only root has /usr/sbin in its PATH. */
export const PATH = `${process.env.PATH}:/usr/local/sbin:/usr/sbin`;
export const LUA_MODULES = ["ndk_http_module", "ngx_http_lua_module"];
export const NJS_MODULES = ["ngx_http_js_module"];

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

export function missingPackages(peers: Peer[], callgrind: boolean): string[] {
  const satisfied = {
    "util-linux": hasProgram("taskset"),
    openssl: hasProgram("openssl"),
    wrk: callgrind || hasProgram("wrk"),
    "nghttp2-client": hasProgram("h2load"),
    "nginx-light": hasProgram("nginx"),
    "libnginx-mod-http-lua": hasModules(LUA_MODULES),
    haproxy: !peers.includes("HAProxy") || hasProgram("haproxy"),
    "libnginx-mod-http-js": !peers.includes("njs") || hasModules(NJS_MODULES),
    "lua-cjson": !peers.includes("Lua") || hasCjson(),
    valgrind: !callgrind || hasProgram("vgdb"),
  };
  return Object.entries(satisfied).flatMap(([name, found]) => (found ? [] : [name]));
}
