// The soak test's client traffic: successful requests, early disconnects and failing requests.

import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import http2 from "node:http2";
import https from "node:https";
import { connect } from "node:net";
import { finished } from "node:stream/promises";
import { setTimeout } from "node:timers/promises";
import type { Activity } from "./activity.ts";
import { API_KEY, type Gateway } from "./gateway.ts";

const TIMEOUT = 30_000;
const UPLOAD = Buffer.alloc(100_000, "x");
/** The gateway's certificate is self-signed. */
const TLS = { rejectUnauthorized: false };
/** A masked text frame. */
const FRAME = "\x81\x82\0\0\0\0hi";

/** Sends a request and reads its response. Returns the status, or 0 if the response is truncated. */
export function send(url: string, options: https.RequestOptions = {}, body?: Buffer): Promise<number> {
  return new Promise((resolve, reject) => {
    const request = (url.startsWith("https") ? https : http).request(url, { ...TLS, ...options }, (response) => {
      response.on("error", () => resolve(0));
      response.resume().on("end", () => resolve(response.statusCode ?? 0));
    });
    request.setTimeout(TIMEOUT, () => {
      reject(new Error(`${url}: timeout`));
      request.destroy();
    });
    request.on("error", reject).end(body);
  });
}

export async function expectStatus(statuses: number[], sent: Promise<number>): Promise<void> {
  const status = await sent;
  assert.ok(statuses.includes(status), `status ${status} instead of ${statuses.join(" or ")}`);
}

/** Writes each message and checks its expected reply, if any. Closes or resets the connection after `linger` ms. */
async function sendAndDisconnect(
  url: string,
  messages: [string, RegExp?][],
  linger: number,
  reset: boolean,
): Promise<void> {
  const signal = AbortSignal.timeout(TIMEOUT);
  const socket = connect(Number(new URL(url).port), "127.0.0.1").on("error", () => {});
  try {
    await once(socket, "connect", { signal });
    for (const [message, reply] of messages) {
      socket.write(message, "latin1");
      if (reply) assert.match(String((await once(socket, "data", { signal }))[0]), reply);
    }
    await setTimeout(linger);
  } finally {
    if (reset && !socket.destroyed) socket.resetAndDestroy();
    else socket.destroy();
  }
}

/** Sends requests on a new HTTP/2 connection, cancels an event stream, and disconnects while another is open. */
async function useHttp2(url: string): Promise<void> {
  const signal = AbortSignal.timeout(TIMEOUT);
  const session = http2.connect(url, TLS).on("error", () => {});
  const open = async (path: string) => {
    const stream = session.request({ ":path": path }).on("error", () => {});
    const [headers] = await once(stream, "response", { signal });
    assert.equal(headers[":status"], 200);
    return stream.resume();
  };
  try {
    await Promise.all(Array.from({ length: 10 }, async () => finished(await open("/plain/page"), { signal })));
    (await open("/plain/events")).close(http2.constants.NGHTTP2_CANCEL);
    await open("/plain/events");
  } finally {
    session.destroy();
  }
}

export function clients(gateway: Gateway): Activity[] {
  const agent = new http.Agent({ keepAlive: true, maxFreeSockets: 8 });
  const get = (path: string, headers: http.OutgoingHttpHeaders = {}) => send(gateway.http + path, { agent, headers });
  const head = (line: string, more = "") => `${line} HTTP/1.1\r\nHost: soak.test\r\n${more}\r\n`;
  const upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n";
  const handshake = head("GET /plain/socket", `${upgrade}Sec-WebSocket-Key: c29hayBzb2FrIHNvYWsgIQ==\r\n`);
  const failures = ["reset", "broken", "unavailable", "page", "silent", "page"];
  const activity = (name: string, perSecond: number, run: Activity["run"]): Activity => ({ name, perSecond, run });
  const ok = (sent: Promise<number>) => expectStatus([200], sent);
  const disconnecting = (name: string, linger: number, ...messages: [string, RegExp?][]) =>
    activity(name, 2, (n) => sendAndDisconnect(gateway.http, messages, linger, n % 2 === 0));
  return [
    activity("HTTP/1", 40, (n) => ok(get(`/plain/${n}`))),
    activity("upload", 2, () => ok(send(`${gateway.http}/plain/upload`, { agent, method: "POST" }, UPLOAD))),
    activity("HTTP/1 with TLS", 2, () => ok(send(`${gateway.https}/plain/page`, { agent: false }))),
    activity("HTTP/2 with TLS", 1, () => useHttp2(gateway.https)),
    activity("event stream", 0.5, () => ok(get("/plain/events"))),
    disconnecting("WebSocket", 200, [handshake, /^HTTP\/1.1 101/], [FRAME, /hi$/], [FRAME, /hi$/]),
    disconnecting("aborts in the headers", 20, ["GET /plain/page HTTP/1.1\r\nHo"]),
    disconnecting("aborts in the upload", 50, [`${head("POST /plain/upload", "Content-Length: 9999\r\n")}part`]),
    disconnecting("aborts in the response", 20, [head("GET /modified/events"), /^HTTP\/1.1 200/]),
    disconnecting("aborts before the response", 50, [head("GET /plain/silent")]),
    disconnecting("malformed request", 0, ["GET / HTTP/1.1\r\nno header\r\n\r\n", /^HTTP\/1.1 400/]),
    activity("failed handshake", 1, () => sendAndDisconnect(gateway.https, [["\x16\x03\x01\0\x04none"]], 20, false)),
    activity("no route", 2, (n) => expectStatus([404], get(`/missing-${n}`, { host: `host-${n}.test` }))),
    activity("failing upstream", 6, (n) =>
      expectStatus([0, 200, 502, 503, 504], get(`/failing/${failures[n % failures.length]}`)),
    ),
    activity("cache", 20, (n) => ok(get(`/cached/${n >> 1}`, { "accept-encoding": "gzip" }))),
    // Reuse keys, because the rate limiter's table would otherwise keep growing for hours.
    activity("rate-limit", 10, (n) => expectStatus([200, 429], get("/limited/page", { "x-client": `${n % 100}` }))),
    activity("key-auth", 10, (n) =>
      expectStatus([n % 4 ? 200 : 401], get("/private/page", { apikey: n % 4 ? API_KEY : `wrong-${n}` })),
    ),
    activity("function", 10, (n) => ok(get(`/function/${n % 10 ? n : "count"}`))),
    activity("function that throws", 1, () => expectStatus([500], get("/function/throw"))),
    activity("modifier", 10, () => ok(get("/modified/page"))),
  ];
}

/** Fills the cache and log buffers in advance, because the steady traffic can take minutes to fill them. */
export async function fillBuffers(gateway: Gateway): Promise<void> {
  const repeat = async (times: number, path: (n: number) => string) => {
    for (let n = 0; n < times; n++) await expectStatus([200], send(gateway.http + path(n)));
  };
  await repeat(110, () => "/function/log");
  await Promise.all(Array.from({ length: 10 }, (_, client) => repeat(500, (n) => `/cached/${client}-${n % 50}`)));
}
