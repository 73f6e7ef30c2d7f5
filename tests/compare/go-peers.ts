// Builds the benchmark configurations and command lines for Caddy and Traefik.
//
// Go starts one worker per available core, so pinning limits each gateway to one worker. Both listen only on loopback,
// and all features that contact other hosts are disabled.

import { address, type Fixture } from "./fixture.ts";
import { range, routePrefix, type Setup } from "./scenarios.ts";
import { program } from "./tools.ts";

/** Matches the size of nginx's keep-alive pool. */
const IDLE_CONNECTIONS = 256;

export function caddy(fixture: Fixture, setup: Setup): string[] {
  const { log, tls, routes } = setup;
  const proxy = {
    handler: "reverse_proxy",
    upstreams: [{ dial: fixture.upstream }],
    transport: { protocol: "http", compression: false, keep_alive: { max_idle_conns_per_host: IDLE_CONNECTIONS } },
  };
  // All paths share one handler, because each handler has its own connections to the upstream.
  const match = routes ? [{ path: range(routes).map((n) => `${routePrefix(n)}*`) }] : undefined;
  const server = {
    listen: [address(fixture, setup)],
    protocols: ["h1", "h2", "h2c"],
    automatic_https: { disable: true },
    tls_connection_policies: tls ? [{ default_sni: "localhost" }] : undefined,
    logs: log ? {} : undefined,
    routes: [{ match, handle: [proxy] }],
  };
  const certificates = { load_files: [{ certificate: fixture.cert, key: fixture.key }] };
  const accessLog = { writer: { output: "file", filename: "access.log", roll: false } };
  const configuration = {
    admin: { disabled: true, config: { persist: false } },
    storage: { module: "file_system", root: `${fixture.folder}/caddy` },
    logging: log ? { logs: { default: accessLog } } : undefined,
    apps: {
      http: { servers: { gateway: server } },
      tls: tls ? { certificates, disable_ocsp_stapling: true } : undefined,
    },
  };
  const file = fixture.write("caddy.json", JSON.stringify(configuration));
  // Prevent Caddy from writing to the home directory.
  const folders = [`XDG_DATA_HOME=${fixture.folder}`, `XDG_CONFIG_HOME=${fixture.folder}`];
  return ["env", ...folders, program("Caddy"), "run", "--config", file];
}

/** Traefik's API and dashboard are disabled by default. The files contain JSON, which is valid YAML. */
export function traefik(fixture: Fixture, setup: Setup): string[] {
  const { log, tls, routes } = setup;
  const prefixes = routes ? range(routes).map(routePrefix) : ["/"];
  const router = (prefix: string) => ({ rule: `PathPrefix(\`${prefix}\`)`, service: "up", tls: tls ? {} : undefined });
  const defaultCertificate = { certFile: fixture.cert, keyFile: fixture.key };
  const routing = {
    http: {
      routers: Object.fromEntries(prefixes.map((prefix, n) => [`r${n}`, router(prefix)])),
      services: { up: { loadBalancer: { servers: [{ url: `http://${fixture.upstream}` }] } } },
    },
    tls: tls ? { stores: { default: { defaultCertificate } } } : undefined,
  };
  const configuration = {
    global: { checkNewVersion: false, sendAnonymousUsage: false },
    log: { level: "ERROR" },
    accessLog: log ? { filePath: "access.log" } : undefined,
    entryPoints: { gateway: { address: address(fixture, setup) } },
    serversTransport: { maxIdleConnsPerHost: IDLE_CONNECTIONS },
    providers: { file: { filename: fixture.write("routing.yaml", JSON.stringify(routing)), watch: false } },
  };
  return [program("Traefik"), "--configFile", fixture.write("traefik.yaml", JSON.stringify(configuration))];
}
