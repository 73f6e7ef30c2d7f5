// The configurations and the commands of Caddy and Traefik.
//
// Go starts one worker for each core that it may use, so each has one. Both listen on loopback only, and everything that
// would contact another host is off.

import { range, routePrefix, type Setup } from "./scenarios.ts";
import { address, type Site } from "./site.ts";
import { program } from "./tools.ts";

/** As many as nginx keeps. */
const IDLE_CONNECTIONS = 256;

export function caddy(site: Site, setup: Setup): string[] {
  const { log, tls, routes } = setup;
  const proxy = {
    handler: "reverse_proxy",
    upstreams: [{ dial: site.upstream }],
    transport: { protocol: "http", compression: false, keep_alive: { max_idle_conns_per_host: IDLE_CONNECTIONS } },
  };
  // All paths share one handler, because each handler has its own connections to the upstream.
  const match = routes ? [{ path: range(routes).map((n) => `${routePrefix(n)}*`) }] : undefined;
  const server = {
    listen: [address(site, setup)],
    protocols: ["h1", "h2", "h2c"],
    automatic_https: { disable: true },
    tls_connection_policies: tls ? [{ default_sni: "localhost" }] : undefined,
    logs: log ? {} : undefined,
    routes: [{ match, handle: [proxy] }],
  };
  const certificates = { load_files: [{ certificate: site.cert, key: site.key }] };
  const accessLog = { writer: { output: "file", filename: "access.log", roll: false } };
  const configuration = {
    admin: { disabled: true, config: { persist: false } },
    storage: { module: "file_system", root: `${site.folder}/caddy` },
    logging: log ? { logs: { default: accessLog } } : undefined,
    apps: {
      http: { servers: { gateway: server } },
      tls: tls ? { certificates, disable_ocsp_stapling: true } : undefined,
    },
  };
  const file = site.write("caddy.json", JSON.stringify(configuration));
  // Caddy would write to the home folder.
  const folders = [`XDG_DATA_HOME=${site.folder}`, `XDG_CONFIG_HOME=${site.folder}`];
  return ["env", ...folders, program("Caddy"), "run", "--config", file];
}

/** Its API and its dashboard are off by default. The files have JSON, which is valid YAML. */
export function traefik(site: Site, setup: Setup): string[] {
  const { log, tls, routes } = setup;
  const prefixes = routes ? range(routes).map(routePrefix) : ["/"];
  const router = (prefix: string) => ({ rule: `PathPrefix(\`${prefix}\`)`, service: "up", tls: tls ? {} : undefined });
  const defaultCertificate = { certFile: site.cert, keyFile: site.key };
  const routing = {
    http: {
      routers: Object.fromEntries(prefixes.map((prefix, n) => [`r${n}`, router(prefix)])),
      services: { up: { loadBalancer: { servers: [{ url: `http://${site.upstream}` }] } } },
    },
    tls: tls ? { stores: { default: { defaultCertificate } } } : undefined,
  };
  const configuration = {
    global: { checkNewVersion: false, sendAnonymousUsage: false },
    log: { level: "ERROR" },
    accessLog: log ? { filePath: "access.log" } : undefined,
    entryPoints: { gateway: { address: address(site, setup) } },
    serversTransport: { maxIdleConnsPerHost: IDLE_CONNECTIONS },
    providers: { file: { filename: site.write("routing.yaml", JSON.stringify(routing)), watch: false } },
  };
  return [program("Traefik"), "--configFile", site.write("traefik.yaml", JSON.stringify(configuration))];
}
