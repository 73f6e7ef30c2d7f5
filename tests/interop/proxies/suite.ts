// Calls a mock model provider through Squid and Tinyproxy: `apt install squid tinyproxy openssl`.

import type { Result, Suite } from "../suite.ts";
import { freePort, type Workspace } from "../workspace.ts";
import { PASSWORD, PROVIDER_HOST, startSquid, startTinyproxy, USERNAME } from "./servers.ts";

interface Ports {
  tls: string;
  plain: string;
  /** The proxy allows this port, but nothing listens on it. */
  closed: string;
  /** The proxy does not allow this port. */
  denied: string;
}

export const proxies: Suite = {
  name: "proxies",
  async run(workspace) {
    await workspace.checkTypes("applications/provider.ts", "applications/client.ts");
    // The provider and the gateway share one self-signed certificate.
    await workspace.run("openssl", [
      ..."req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=gateway".split(" "),
      ...["-addext", `subjectAltName=DNS:${PROVIDER_HOST},IP:127.0.0.1`, "-addext", "basicConstraints=CA:FALSE"],
      ...["-keyout", "output/key.pem", "-out", "output/cert.pem"],
    ]);
    const startProvider = async (mode: string) => {
      const url = await workspace.serve(mode, (port) => ["node", "applications/provider.ts", String(port), mode]);
      return new URL(url).port;
    };
    const [tls, plain] = [await startProvider("tls"), await startProvider("plain")];
    const ports = { tls, plain, closed: String(await freePort()), denied: String(await freePort()) };
    const allowed = [ports.tls, ports.closed];
    return [
      ...(await checkProxy(workspace, "squid", await startSquid(workspace, allowed), PROVIDER_HOST, ports)),
      ...(await checkProxy(workspace, "tinyproxy", await startTinyproxy(workspace, allowed), "127.0.0.1", ports)),
    ];
  },
};

async function checkProxy(workspace: Workspace, group: string, url: string, host: string, ports: Ports) {
  const tls = { ca_cert_file: "cert.pem", client_cert_file: "cert.pem", client_key_file: "key.pem" };
  const service = (name: string, endpoint: string, secret = "right") => ({
    name,
    urls: [endpoint],
    ...(endpoint.startsWith("https:") && { tls }),
    outbound_proxy: { url, username: USERNAME, password: `\${secret:${secret}}` },
  });
  const services = [
    service("provider", `https://${host}:${ports.tls}`),
    service("plain", `http://${host}:${ports.plain}`),
    service("closed", `https://${host}:${ports.closed}`),
    service("denied", `https://${host}:${ports.denied}`),
    service("locked", `https://${host}:${ports.tls}`, "wrong"),
  ];
  const source = `export const requestHandler = () => fetch("http://${host}:${ports.plain}/");`;
  const resources = {
    secrets: [
      { name: "right", data: PASSWORD },
      { name: "wrong", data: "guess" },
    ],
    services,
    modules: [{ name: "fetch", source, permissions: { net: [host] } }],
    routes: [
      { name: "api", paths: ["/**"], service: "provider" },
      { name: "fetch", paths: ["/fetch"], modules: ["fetch"] },
      ...services.map(({ name }) => ({ name, paths: [`/${name}`], service: name })),
    ],
  };
  const fetch_proxy = { url, username: USERNAME, password: PASSWORD };
  const gateway = await workspace.gateway(`behind-${group}`, resources, { fetch_proxy });

  const actual = JSON.parse(await workspace.run("node", ["applications/client.ts", gateway]));
  for (const path of ["plain", "fetch", "closed", "denied", "locked"]) {
    const response = await fetch(`${gateway}/${path}`);
    actual[path] = response.ok ? await response.text() : ((await response.json()) as { code: string }).code;
  }
  const expected = {
    whole: "HTTP/2.0 from gateway",
    streamed: "HTTP/2.0 from gateway",
    grpc: "echo",
    webSocket: "HTTP/1.1 from gateway",
    plain: "HTTP/1.1 from anonymous",
    // `fetch` never sends a loopback address to a proxy.
    ...(host === PROVIDER_HOST && { fetch: "HTTP/1.1 from anonymous" }),
    closed: "upstream_connect_failed",
    denied: "outbound_proxy_failed",
    locked: "outbound_proxy_failed",
  };
  return Object.entries(expected).map(([check, value]): Result => {
    const failure = actual[check] === value ? undefined : `expected ${value}, but got ${actual[check]}`;
    return { group, check, failure };
  });
}
