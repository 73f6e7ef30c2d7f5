// HTTP/3 with a real browser.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createHash, X509Certificate } from "node:crypto";
import { EventEmitter, once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { after, test } from "node:test";
import * as world from "./world.js";

const streams = new EventEmitter();
const app = await world.listen(async (req, res) => {
  res.setHeader("content-type", "text/plain");
  if (req.url === "/events") {
    res.on("close", () => streams.emit("close")).setHeader("content-type", "text/event-stream");
    res.write("data: 1\n\n");
  } else if (req.url === "/broken") {
    res.write("half", () => res.socket.end());
  } else if (req.url === "/echo") {
    res.end(await buffer(req).catch(() => ""));
  } else {
    res.setHeader("set-cookie", ["a=1", "b=2"]);
    res.end(JSON.stringify(req.headers));
  }
});

const folder = mkdtempSync(join(tmpdir(), "dgate-"));
const [cert, key, file] = ["cert.pem", "key.pem", "dgate.json"].map((name) => join(folder, name));
const request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost";
execFileSync(
  "openssl",
  [...request.split(" "), "-addext", "subjectAltName=DNS:localhost", "-out", cert, "-keyout", key],
  {
    stdio: "ignore",
  },
);
const tls = { listen: "127.0.0.1:0", cert_file: cert, key_file: key, http3: true };
const resources = {
  namespaces: [{ name: "app" }],
  services: [{ name: "app", urls: [app.url] }],
  routes: [{ name: "app", paths: ["/**"], service: "app" }],
};
writeFileSync(
  file,
  JSON.stringify({ version: 1, proxy: { listen: [], tls, limits: { max_body: "4MiB" } }, resources }),
);
const gateway = await world.gateway("-c", file);

// Chromium follows `Alt-Svc` only with the certificate of a public authority.
const publicKey = new X509Certificate(readFileSync(cert)).publicKey.export({ type: "spki", format: "der" });
const browser = await world.browser(
  `--origin-to-force-quic-on=localhost:${gateway.port}`,
  `--ignore-certificate-errors-spki-list=${createHash("sha256").update(publicKey).digest("base64")}`,
  "--host-resolver-rules=MAP localhost 127.0.0.1, MAP * ~NOTFOUND",
);
after(async () => {
  await Promise.all([browser, gateway, app].map((one) => one.close()));
  rmSync(folder, { recursive: true });
});

const page = await browser.newPage();
await page.goto(`https://localhost:${gateway.port}/`);

test("a page loads over HTTP/3, and its requests have joined cookies and no body", async () => {
  assert.equal(await page.evaluate(() => performance.getEntriesByType("navigation")[0].nextHopProtocol), "h3");
  const all = await page.evaluate(() =>
    Promise.all(Array.from({ length: 150 }, async (_, n) => (await fetch(`/${n}`)).json())),
  );
  for (const headers of all) {
    assert.deepEqual(headers.cookie.split("; ").sort(), ["a=1", "b=2"]);
    assert.match(headers.via, /^3\.0 /);
    assert.equal(headers["transfer-encoding"], undefined);
  }
});

test("an upload returns whole, and one that is too large gets its status", async () => {
  const upload = async (size) => {
    const body = "x".repeat(size);
    const response = await fetch("/echo", { method: "POST", body });
    return [response.status, (await response.text()) === body];
  };
  assert.deepEqual(await page.evaluate(upload, 3_000_000), [200, true]);
  assert.deepEqual(await page.evaluate(upload, 6_000_000), [413, false]);
});

test("a response that breaks off fails", async () => {
  await assert.rejects(page.evaluate(async () => (await fetch("/broken", { method: "POST" })).text()));
});

test("closing an event stream reaches the application", async () => {
  const closed = once(streams, "close");
  await page.evaluate(() => {
    const events = new EventSource("/events");
    events.onmessage = () => events.close();
  });
  await closed;
});
