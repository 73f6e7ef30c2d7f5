// Builds the benchmark configurations and command lines for the upstream and the peers (the gateways that DGate is
// compared with). Caddy and Traefik are in go-peers.ts.
//
// Each peer runs one worker, uses keep-alive connections on both sides, and never buffers bodies on disk.

import { execFileSync } from "node:child_process";
import { readFileSync, symlinkSync } from "node:fs";
import { join, resolve } from "node:path";
import { bundle, PACKAGES } from "./bundle.ts";
import type { Fixture } from "./fixture.ts";
import { caddy, traefik } from "./go-peers.ts";
import {
  API_KEY,
  APP_ORIGIN,
  FILES,
  type Fn,
  HELLO,
  LARGE,
  type Peer,
  PROJECT,
  range,
  routePrefix,
  type Setup,
  type Worker,
} from "./scenarios.ts";
import { LUA_MODULES, nginxModule, program } from "./tools.ts";
import { SECRET } from "./workers/issuer.ts";

/** `just` runs in the root of the repository. */
const FUNCTIONS = resolve("tests/compare/functions");
const PASS = "proxy_pass http://up;";
/** nginx and HAProxy allocate memory for their connection limit at startup, so it is no higher than necessary. */
const MAX_CONNECTIONS = 1024;
/** For the upstream, and for the latency scenarios. */
const MANY_CONNECTIONS = 4096;

function nginx(fixture: Fixture, name: string, modules: string[], http: string, connections: number): string[] {
  const temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
  const configuration = `
    ${modules.map((module) => `load_module ${nginxModule(module)};`).join("\n")}
    ${process.getuid?.() === 0 ? "user root;" : ""}
    daemon off; worker_processes 1; worker_rlimit_nofile 20000; pid ${name}.pid; error_log stderr warn;
    events { worker_connections ${connections}; }
    http {
      ${temporary.map((kind) => `${kind}_temp_path ${name}-${kind};`).join("\n")}
      access_log off; sendfile on; tcp_nopush on; tcp_nodelay on; client_body_buffer_size 64k;
      keepalive_timeout 600s; keepalive_requests 1000000000; default_type application/octet-stream;
      open_file_cache max=16 inactive=600s; open_file_cache_valid 600s;
      ${http}
    }`;
  return ["nginx", "-p", fixture.folder, "-e", "stderr", "-c", fixture.write(`${name}.conf`, configuration)];
}

export function upstream(fixture: Fixture): string[] {
  fixture.write("100k.bin", LARGE);
  const files = Object.keys(FILES).map((path) => `location = ${path} { root www; add_header X-Trace $request_id; }`);
  const server = `
    server {
      listen ${fixture.upstream} backlog=4096;
      listen ${fixture.h2Upstream} http2 backlog=4096;
      location / { default_type application/json; add_header X-Seen $http_x_req; return 200 '${HELLO}'; }
      location = /consume {
        content_by_lua_block { ngx.req.read_body() ngx.header["Content-Length"] = 2 ngx.print("ok") }
      }
      location = /grpc {
        default_type application/grpc; add_trailer grpc-status 0;
        content_by_lua_block { ngx.req.read_body() ngx.print(string.char(0, 0, 0, 0, 0)) }
      }
      ${files.join("\n")}
      location = /100k.bin { root .; }
    }`;
  return nginx(fixture, "upstream", LUA_MODULES, server, MANY_CONNECTIONS);
}

function nginxGateway(
  fixture: Fixture,
  modules: string[],
  locations: string,
  http = "",
  connections = MAX_CONNECTIONS,
): string[] {
  const server = `
    upstream up { server ${fixture.upstream}; keepalive 256; keepalive_requests 1000000000; keepalive_timeout 600s; }
    upstream h2 { server ${fixture.h2Upstream}; keepalive 256; keepalive_requests 1000000000; keepalive_timeout 600s; }
    proxy_http_version 1.1; proxy_set_header Connection "";
    proxy_buffers 16 16k; proxy_max_temp_file_size 0;
    server {
      listen ${fixture.http} backlog=4096;
      listen ${fixture.h2c} http2 backlog=4096;
      listen ${fixture.tls} ssl http2 backlog=4096;
      ssl_certificate ${fixture.cert}; ssl_certificate_key ${fixture.key}; ssl_protocols TLSv1.2 TLSv1.3;
      ${locations}
    }`;
  return nginx(fixture, "gateway", modules, http + server, connections);
}

const NGINX_API_MAPS = `
    map $http_apikey $user { ${API_KEY} app; }
    map $http_origin $allowed { ${APP_ORIGIN} ${APP_ORIGIN}; }
    limit_req_zone $user zone=users:1m rate=1000000r/s;`;
const NGINX_API_RULES = `
    if ($user = "") { return 401; }
    limit_req zone=users burst=1000000 nodelay;
    proxy_set_header Connection ""; proxy_set_header apikey "";
    proxy_set_header X-Consumer-Username $user; proxy_set_header X-Req 1;
    add_header Access-Control-Allow-Origin $allowed; add_header Vary Origin;`;

function nginxHandler({ files, h2Upstream, apiKey }: Setup): string {
  if (files) return "root www;";
  // Only the gRPC module speaks HTTP/2 to upstreams.
  if (h2Upstream) return "grpc_pass grpc://h2;";
  return apiKey ? NGINX_API_RULES + PASS : PASS;
}

function plain(fixture: Fixture, setup: Setup): string[] {
  const paths = setup.routes ? range(setup.routes).map(routePrefix) : ["/"];
  const locations = paths.map((path) => `location ${path} { ${nginxHandler(setup)} }`);
  // DGate writes its log in batches too.
  const log = setup.log ? "access_log access.log combined buffer=64k flush=1s;" : "";
  return nginxGateway(fixture, [], log + locations.join("\n"), setup.apiKey ? NGINX_API_MAPS : "");
}

/**
 * `modify` contains the directives that modify a proxied request, and `respond` the directives for functions that
 * generate a response.
 */
function functionLocations(fn: Fn | undefined, modify: string, respond: string): string {
  if (fn === "modify") return `location / { ${modify} ${PASS} }`;
  return `location /fn { ${respond} } ${fn === "fetch" ? `location = /hello { internal; ${PASS} }` : ""}`;
}

function lua(fixture: Fixture, { fn, plugins, neighbour }: Setup): string[] {
  const file = plugins === "chain" || plugins === "chain-sync" ? "plugins" : "fn";
  const call = (phase: string, name?: string) => `${phase}_by_lua_block { require("${file}").${name}() }`;
  const modify = `${call("rewrite", "request")} ${call("header_filter", "response")}`;
  const http = `lua_package_path "${FUNCTIONS}/?.lua;;"; lua_shared_dict cache 1m;`;
  if (neighbour) {
    const locations = `listen ${fixture.functions} backlog=4096;
      location /work/ { ${call("content", "neighbour")} } location / { ${PASS} }`;
    return nginxGateway(fixture, LUA_MODULES, locations, http, MANY_CONNECTIONS);
  }
  return nginxGateway(
    fixture,
    LUA_MODULES,
    functionLocations(plugins ? "modify" : fn, modify, call("content", fn)),
    http,
  );
}

const HAPROXY_API_RULES = `
      stick-table type string size 100 store http_req_rate(1s)
      http-request set-var(txn.user) req.hdr(apikey),map_str(keys.map)
      http-request return status 401 if !{ var(txn.user) -m found }
      http-request track-sc0 var(txn.user)
      http-request return status 429 if { sc0_http_req_rate gt 1000000 }
      http-request set-var(txn.allowed) req.hdr(origin) if { req.hdr(origin) -m str ${APP_ORIGIN} }
      http-request del-header apikey
      http-request set-header X-Consumer-Username %[var(txn.user)]
      http-request set-header X-Req 1
      http-response set-header Access-Control-Allow-Origin %[var(txn.allowed)]
      http-response set-header Vary Origin`;

function haproxy(fixture: Fixture, { routes = 0, log, apiKey, h2Upstream }: Setup): string[] {
  const pem = fixture.write("haproxy.pem", readFileSync(fixture.cert, "utf8") + readFileSync(fixture.key, "utf8"));
  const lines = range(routes).map((n) => `${routePrefix(n)} up\n`);
  fixture.write("keys.map", `${API_KEY} app\n`);
  const map = fixture.write("routes.map", lines.join(""));
  const configuration = `
    global
      nbthread 1
      maxconn ${MAX_CONNECTIONS}
    defaults
      mode http
      timeout connect 5s
      timeout client 600s
      timeout server 600s
      timeout http-keep-alive 600s
      http-reuse always
    frontend gateway
      bind ${fixture.http} backlog 4096
      bind ${fixture.tls} ssl crt ${pem} alpn h2,http/1.1 backlog 4096
      bind ${fixture.h2c} proto h2 backlog 4096
      ${log ? "option httplog\nlog stdout format raw daemon" : ""}
      ${routes ? `use_backend %[path,map_beg(${map},none)]` : "default_backend up"}
    backend up
      server s1 ${h2Upstream ? `${fixture.h2Upstream} proto h2` : fixture.upstream}
      ${apiKey ? HAPROXY_API_RULES : ""}
    backend none
      http-request deny deny_status 404\n`;
  return ["haproxy", "-db", "-f", fixture.write("haproxy.cfg", configuration)];
}

/** Proxies without JavaScript, as the other gateways do. The function has its own listener. */
function workerdLatencySockets(fixture: Fixture): string {
  const keypair = `(privateKey = embed "key.pem", certificateChain = embed "cert.pem")`;
  return `
    (name = "http", address = "${fixture.http}", http = (), service = "up"),
    (name = "tls", address = "${fixture.tls}", https = (tlsOptions = (keypair = ${keypair})), service = "up"),
    (name = "functions", address = "${fixture.functions}", http = (), service = "neighbour")`;
}

function workerdSockets(fixture: Fixture, { neighbour, project, worker }: Setup): string {
  if (neighbour) return workerdLatencySockets(fixture);
  const socket = (service: string, address?: string) =>
    `(name = "${service}", address = "${address}", http = (), service = "${service}")`;
  if (project)
    return [socket("up", fixture.http), ...PROJECT.map((name, n) => socket(name, fixture.modules[n]))].join();
  if (worker) return socket(worker, fixture.http);
  throw new Error("workerd only runs the functions in tests/compare/workers");
}

function workerdService(fixture: Fixture, worker: Worker | "neighbour"): string {
  fixture.write(`${worker}.js`, bundle(worker));
  return `(name = "${worker}", worker = (
    compatibilityDate = "2025-01-01",
    modules = [(name = "worker.js", esModule = embed "${worker}.js")],
    bindings = [(name = "UPSTREAM", text = "http://${fixture.upstream}"), (name = "SECRET", text = "${SECRET}")],
  ))`;
}

function workerd(fixture: Fixture, setup: Setup): string[] {
  const workers = setup.project ? PROJECT : [setup.worker ?? ("neighbour" as const)];
  const configuration = `
    using Workerd = import "/workerd/workerd.capnp";
    const config :Workerd.Config = (
      sockets = [${workerdSockets(fixture, setup)}],
      services = [
        ${workers.map((worker) => workerdService(fixture, worker)).join()},
        (name = "up", external = (address = "${fixture.upstream}", http = ())),
        (name = "internet", network = (allow = ["local"])),
      ],
    );`;
  return [program("workerd"), "serve", fixture.write("workerd.capnp", configuration)];
}

function nodeProgram(fixture: Fixture, name: string): string[] {
  symlinkSync(PACKAGES, join(fixture.folder, "node_modules"));
  // If Node.js removed the types itself, that would count as startup time.
  const script = execFileSync(`${PACKAGES}/.bin/esbuild`, [`tests/compare/${name}.ts`], { encoding: "utf8" });
  return [process.execPath, fixture.write(`${name}.mjs`, script), fixture.http];
}

export const PEERS: Record<Peer, (fixture: Fixture, setup: Setup) => string[]> = {
  nginx: plain,
  HAProxy: haproxy,
  Caddy: caddy,
  Traefik: traefik,
  Lua: lua,
  workerd,
  BullMQ: (fixture) => [...nodeProgram(fixture, "bullmq"), fixture.redis],
  Node: (fixture) => nodeProgram(fixture, "node-room"),
};
