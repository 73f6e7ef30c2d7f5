// Creates the fixture for one benchmark run: a temporary directory, free ports and a certificate.

import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, writeFileSync } from "node:fs";
import { type AddressInfo, createServer } from "node:net";
import { join } from "node:path";
import { FILES, PROJECT, range, type Setup } from "./scenarios.ts";

/**
 * All TLS clients request this group. Some systems prefer P-384, which makes OpenSSL's handshakes several times as
 * expensive.
 */
export const KEY_EXCHANGE = "X25519";

export interface Fixture {
  folder: string;
  /** Addresses such as `127.0.0.1:40123`. */
  http: string;
  tls: string;
  h2c: string;
  admin: string;
  upstream: string;
  h2Upstream: string;
  redis: string;
  /** The listener for the function of a latency scenario. */
  functions: string;
  /** The listeners for the modules of a project scenario, in the order of `PROJECT`. */
  modules: string[];
  cert: string;
  key: string;
  /** Writes a file in the folder, and returns its path. */
  write(name: string, text: string): string;
}

/** Binds all ports before releasing any, so that they are distinct. */
async function freeAddresses(count: number): Promise<string[]> {
  const servers = range(count).map(() => createServer().listen(0, "127.0.0.1"));
  await Promise.all(servers.map((server) => once(server, "listening")));
  const addresses = servers.map((server) => `127.0.0.1:${(server.address() as AddressInfo).port}`);
  await Promise.all(servers.map((server) => once(server.close(), "close")));
  return addresses;
}

export async function createFixture(parent: string, { neighbour, project }: Setup): Promise<Fixture> {
  const folder = mkdtempSync(join(parent, "run-"));
  const [
    http = "",
    tls = "",
    h2c = "",
    admin = "",
    upstream = "",
    h2Upstream = "",
    redis = "",
    functions = "",
    ...modules
  ] = await freeAddresses(8 + (project ? PROJECT.length : 0));
  const key = neighbour ? "rsa:2048" : "ec -pkeyopt ec_paramgen_curve:P-256";
  const request = `req -x509 -newkey ${key} -nodes -days 2 -subj /CN=localhost
    -addext subjectAltName=DNS:localhost,IP:127.0.0.1 -keyout key.pem -out cert.pem`;
  execFileSync("openssl", request.split(/\s+/), { cwd: folder, stdio: "pipe" });
  const write = (name: string, text: string) => {
    writeFileSync(join(folder, name), text);
    return join(folder, name);
  };
  mkdirSync(join(folder, "www"));
  for (const [path, content] of Object.entries(FILES)) write(`www${path}`, content);
  return {
    folder,
    http,
    tls,
    h2c,
    admin,
    upstream,
    h2Upstream,
    redis,
    functions,
    modules,
    cert: `${folder}/cert.pem`,
    key: `${folder}/key.pem`,
    write,
  };
}

/** Returns the listener address for a scenario's protocol. */
export function address(fixture: Fixture, { tls, h2 }: Setup): string {
  if (tls) return fixture.tls;
  return h2 ? fixture.h2c : fixture.http;
}

export function origin(fixture: Fixture, setup: Setup): string {
  return `${setup.tls ? "https" : "http"}://${address(fixture, setup)}`;
}
