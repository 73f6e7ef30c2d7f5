// Starts Squid and Tinyproxy, which must be installed. Both require a password, and allow `CONNECT` only to the given ports.

import { chmodSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Workspace } from "../workspace.ts";

export const USERNAME = "dgate";
export const PASSWORD = "open-sesame";
/** A host name that only Squid resolves. */
export const PROVIDER_HOST = "api.provider.test";

export async function startSquid(workspace: Workspace, ports: string[]): Promise<string> {
  // Started by root, Squid reads its files as an unprivileged user, who may have no access to the repository.
  const folder = mkdtempSync(join(tmpdir(), "dgate-squid-"));
  chmodSync(folder, 0o755);
  process.once("exit", () => {
    rmSync(folder, { recursive: true });
    // A killed Squid leaves its shared memory behind.
    for (const name of ["metadata", "queues", "readers"])
      rmSync(`/dev/shm/dgateinterop-cf__${name}.shm`, { force: true });
  });
  const hash = await workspace.run("openssl", ["passwd", "-apr1", PASSWORD]);
  writeFileSync(join(folder, "users"), `${USERNAME}:${hash}`);
  writeFileSync(join(folder, "hosts"), `127.0.0.1 ${PROVIDER_HOST}\n`);
  return workspace.serve("squid", (port) => {
    const lines = [
      `http_port 127.0.0.1:${port}`,
      `hosts_file ${folder}/hosts`,
      `auth_param basic program /usr/lib/squid/basic_ncsa_auth ${folder}/users`,
      "acl users proxy_auth REQUIRED",
      `acl provider dstdomain -n ${PROVIDER_HOST}`,
      `acl SSL_ports port ${ports.join(" ")}`,
      "http_access deny !users",
      "http_access deny CONNECT !SSL_ports",
      "http_access allow provider",
      "http_access deny all",
      "visible_hostname localhost",
      "pid_filename none",
      "access_log none",
      "cache_log /dev/null",
      "pinger_enable off",
    ];
    writeFileSync(join(folder, "squid.conf"), lines.join("\n"));
    return ["/usr/sbin/squid", "-N", "-d1", "-n", "dgateinterop", "-f", join(folder, "squid.conf")];
  });
}

export function startTinyproxy(workspace: Workspace, ports: string[]): Promise<string> {
  return workspace.serve("tinyproxy", (port) => {
    const file = join(workspace.output, "tinyproxy.conf");
    const lines = ["Listen 127.0.0.1", `Port ${port}`, "Timeout 60", `BasicAuth ${USERNAME} ${PASSWORD}`];
    writeFileSync(file, `${[...lines, ...ports.map((allowed) => `ConnectPort ${allowed}`)].join("\n")}\n`);
    return ["tinyproxy", "-d", "-c", file];
  });
}
