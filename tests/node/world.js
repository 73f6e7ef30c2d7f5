// Starts what the tests need, all on loopback: an application, an OpenID provider, the gateway and Chromium.

import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import Provider from "oidc-provider";
import { chromium } from "playwright-core";

export const binary = process.env.DGATE_BIN ?? join(import.meta.dirname, "../../target/debug/dgate");

export async function listen(handler) {
  // An idle timeout could close a connection just as the gateway reuses it for a POST, which it cannot retry.
  const server = createServer({ keepAliveTimeout: 0 }, handler).listen(0, "127.0.0.1");
  await once(server, "listening");
  const close = () => server.close().closeAllConnections();
  return { server, close, url: `http://127.0.0.1:${server.address().port}` };
}

/** An application whose pages show the request. */
export function application() {
  return listen((req, res) => {
    res.setHeader("content-type", "text/plain");
    res.end(JSON.stringify({ url: req.url, headers: req.headers }));
  });
}

/** A provider at which each name is an account with any password. Its access tokens last two seconds. */
export async function provider(site, secret, { issuer, client, ...settings } = {}) {
  const listening = await listen();
  const provider = new Provider(issuer ?? listening.url, {
    clients: [
      {
        client_id: "app",
        client_secret: secret,
        redirect_uris: [`${site}/oidc/callback`],
        grant_types: ["authorization_code", "refresh_token"],
        ...client,
      },
    ],
    claims: { email: ["email", "email_verified"], profile: ["groups"] },
    findAccount: (_, sub) => ({
      accountId: sub,
      claims: () => ({ sub, email: sub, email_verified: true, groups: ["staff"] }),
    }),
    issueRefreshToken: () => true,
    rotateRefreshToken: true,
    ttl: { AccessToken: 2, IdToken: 600, RefreshToken: 600, Grant: 600, Interaction: 600, Session: 600 },
    ...settings,
  });
  const grants = [];
  provider.on("grant.success", (ctx) => grants.push(ctx.oidc.params.grant_type));
  provider.on("grant.error", (_, error) => grants.push(error.message));
  listening.server.on("request", provider.callback());
  return { ...listening, grants };
}

/** `dgate serve` in an empty folder. `run` runs another command against it. */
export async function gateway(...args) {
  const cwd = mkdtempSync(join(tmpdir(), "dgate-"));
  const env = { DGATE_ADMIN__LISTEN: "127.0.0.1:0", DGATE_LOG__FORMAT: "json" };
  if (args.length === 0) env.DGATE_PROXY__LISTEN = "127.0.0.1:0";
  const child = spawn(binary, ["serve", ...args], {
    cwd,
    env: { DGATE_TEST_LIMITS: "1", ...env },
    stdio: ["ignore", "ignore", "pipe"],
  });
  const log = [];
  const address = (message) => JSON.parse(log.find((line) => line.includes(message))).address;
  await new Promise((resolve, reject) => {
    child.on("close", () => reject(new Error(`the gateway has ended:\n${log.join("\n")}`)));
    createInterface(child.stderr).on("line", (line) => {
      log.push(line);
      if (line.includes("Admin API listens")) resolve();
    });
  });
  return {
    cwd,
    port: address("proxy listens").split(":").pop(),
    run: (...words) => execFileSync(binary, [...words, "--admin", `http://${address("Admin API listens")}`], { cwd }),
    close() {
      child.kill("SIGKILL");
      rmSync(cwd, { recursive: true, force: true, maxRetries: 5 });
    },
  };
}

/** The launch options for the Chromium of the system. It can reach only this machine. */
export function browserOptions(...flags) {
  return {
    executablePath: execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim(),
    args: [
      "--no-proxy-server",
      "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1",
      ...flags,
    ],
  };
}

export const browser = (...flags) => chromium.launch(browserOptions(...flags));
