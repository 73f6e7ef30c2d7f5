// Stands in for a container engine. A container is process 1 of its own namespaces, with a new address, a read-only
// root, and the user, variables and entry point of the Containerfile.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { ask, binary, bridge, run, shell, top, work } from "./world.js";

const containerfile = readFileSync(join(top, "dgate/dist/Containerfile"), "utf8").replaceAll("\\\n", "");
const instruction = (name) => containerfile.match(new RegExp(`^${name} (.*)`, "m"))[1];
export const image = {
  user: instruction("USER"),
  cwd: instruction("WORKDIR"),
  entrypoint: JSON.parse(instruction("ENTRYPOINT")),
  command: JSON.parse(instruction("CMD")),
  healthcheck: JSON.parse(instruction("HEALTHCHECK").split(" CMD ")[1]),
  env: Object.fromEntries(
    instruction("ENV")
      .split(/ +/)
      .map((pair) => pair.split("=")),
  ),
};

/** All containers, also those that have ended. */
export const containers = [];

function childOf(parent) {
  for (const pid of readdirSync("/proc").filter(Number)) {
    try {
      if (readFileSync(`/proc/${pid}/status`, "utf8").includes(`\nPPid:\t${parent}\n`)) return Number(pid);
    } catch {
      // The process has ended meanwhile.
    }
  }
}

/** Starts a container. Each mount has `source`, `target` and perhaps `readOnly`; `search` is that of resolv.conf. */
export async function start({ hostname, command, env, mounts, search = [], user = image.user, cwd = image.cwd }) {
  const container = { hostname, log: [] };
  const number = containers.push(container) + 1;
  const [address, root] = [`10.88.0.${number}`, join(work, `root-${number}`)];
  const [uid, gid] = user.split(":");
  const variables = Object.entries({ PATH: "/image:/usr/bin:/bin", ...image.env, ...env });
  const inside = [
    ...["setpriv", `--reuid=${uid}`, `--regid=${gid}`, "--clear-groups", "--no-new-privs", "--bounding-set=-all"],
    ...["env", "-i", `--chdir=${cwd}`, ...variables.map((pair) => pair.join("="))],
  ];
  for (const folder of ["etc", "image", "proc", image.cwd]) mkdirSync(join(root, folder), { recursive: true });
  writeFileSync(join(root, "image/dgate"), "");
  writeFileSync(join(root, "etc/hosts"), `127.0.0.1 localhost\n${address} ${hostname}\n`);
  writeFileSync(join(root, "etc/resolv.conf"), `nameserver ${bridge}\nsearch ${search.join(" ")}\noptions ndots:5\n`);
  const system = ["/bin", "/dev", "/etc/ssl", "/lib", "/lib64", "/sbin", "/usr"];
  const all = [...system.map((path) => ({ source: path, target: path, readOnly: true })), ...mounts];
  const bind = ({ source, target, readOnly }) =>
    `[ ! -e ${source} ] || mount --bind -o X-mount.mkdir,${readOnly ? "ro" : "rw"} ${source} ${root}${target}`;
  const script = `
    echo; read -r connected
    ip link set lo up
    ip address add ${address}/16 dev eth0
    ip link set eth0 up
    echo ${hostname} >/proc/sys/kernel/hostname
    mount --bind ${root} ${root}
    ${all.map(bind).join("\n")}
    mount --bind -o ro "$0" ${root}/image/dgate
    mount -t proc proc ${root}/proc
    mount -o remount,bind,ro ${root}
    echo; exec chroot ${root} "$@"`;
  const namespaces = ["--net", "--mount", "--uts", "--pid", "--kill-child"];
  const child = spawn("unshare", [...namespaces, "sh", "-ec", script, binary, ...inside, ...command]);
  createInterface(child.stderr).on("line", (line) => container.log.push(line));
  const ended = once(child, "close").then(([code]) => (container.code = code));
  await Promise.race([once(child.stdout, "data"), ended]);
  const pid = childOf(child.pid);
  await shell(`
    ip link add name pod${number} type veth peer name eth0 netns ${pid}
    ip link set pod${number} master pods up`);
  child.stdin.end("\n");
  await Promise.race([once(child.stdout, "data"), ended]);
  const enter = ["--target", pid, "--net", "--mount", "--uts", "--pid", "--root"];
  const exec = (...words) => run("nsenter", [...enter, ...inside, ...words]);
  return Object.assign(container, {
    address,
    ended,
    exec,
    json: async (...words) => JSON.parse(await exec("dgate", ...words, "--output=json")),
    get: (path, port = 8080) => ask(`http://${address}:${port}${path}`),
    /** Sends SIGTERM, and SIGKILL after the grace period. Returns the exit code. */
    stop(seconds) {
      if (!container.stopped && container.code === undefined) {
        container.stopped = Date.now();
        process.kill(pid, "SIGTERM");
        const timer = setTimeout(() => child.kill("SIGKILL"), seconds * 1000);
        ended.then(() => clearTimeout(timer));
      }
      return ended;
    },
  });
}
