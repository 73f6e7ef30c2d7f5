// Clients for the loads that wrk and h2load cannot generate: evenly paced requests, full handshakes, and idle or
// stalled connections.

import assert from "node:assert/strict";
import { once } from "node:events";
import http2 from "node:http2";
import https from "node:https";
import { setTimeout } from "node:timers/promises";
import tls from "node:tls";
import { sendHttp1, sendHttp2, tlsOptions, verify } from "./check.ts";
import { type Fixture, origin } from "./fixture.ts";
import { range, type Scenario } from "./scenarios.ts";

export interface HeldConnection {
  isOpen(): boolean;
  close(): void;
}

/** Sends one request at a time, and returns the request count. Without a rate, each request opens a new connection. */
export async function sendSequentially(fixture: Fixture, scenario: Scenario, seconds: number): Promise<number> {
  const { rate } = scenario;
  const agent = rate ? new https.Agent({ keepAlive: true }) : undefined;
  const start = performance.now();
  let count = 0;
  try {
    while (performance.now() < start + seconds * 1000) {
      verify(await sendHttp1(origin(fixture, scenario), fixture, scenario, agent), scenario);
      count += 1;
      if (rate) await setTimeout(Math.max(0, start + (count * 1000) / rate - performance.now()));
    }
    return count;
  } finally {
    agent?.destroy();
  }
}

/** Opens a TLS connection, and leaves it idle after the scenario's requests. */
export async function openIdle(fixture: Fixture, scenario: Scenario): Promise<HeldConnection> {
  const url = origin(fixture, scenario);
  const requests = range(scenario.requestsPerConnection ?? 1);
  if (scenario.h2) {
    // The streams report the session's errors too.
    const session = http2.connect(url, tlsOptions(fixture)).on("error", () => {});
    for (const _ of requests) verify(await sendHttp2(session, scenario), scenario);
    return { isOpen: () => !session.closed && !session.destroyed, close: () => session.destroy() };
  }
  const agent = new https.Agent({ keepAlive: true, maxSockets: 1 });
  for (const _ of requests) verify(await sendHttp1(url, fixture, scenario, agent), scenario);
  return { isOpen: () => Object.keys(agent.freeSockets).length > 0, close: () => agent.destroy() };
}

const FRAME_TYPES = { HEADERS: 1, SETTINGS: 4, WINDOW_UPDATE: 8 };
const END_STREAM_AND_HEADERS = 5;
/** SETTINGS_INITIAL_WINDOW_SIZE of 6 MiB, and a connection window that is larger by 1 GiB. */
const STREAM_WINDOW = Buffer.from("000400600000", "hex");
const CONNECTION_WINDOW = Buffer.from("40000000", "hex");

function frame(type: keyof typeof FRAME_TYPES, payload: Buffer, stream = 0, flags = 0): Buffer {
  const header = Buffer.alloc(9);
  header.writeUIntBE(payload.length, 0, 3);
  header.writeUInt8(FRAME_TYPES[type], 3);
  header.writeUInt8(flags, 4);
  header.writeUInt32BE(stream, 5);
  return Buffer.concat([header, payload]);
}

/** Encodes short fields as HPACK literals. */
function headerBlock(fields: Record<string, string>): Buffer {
  const literal = (text: string) => String.fromCharCode(text.length) + text;
  const lines = Object.entries(fields).map(([name, value]) => `\0${literal(name)}${literal(value)}`);
  return Buffer.from(lines.join(""), "latin1");
}

/** Starts HTTP/2 downloads with large windows, and never reads the socket. Node's own HTTP/2 client always reads. */
export async function openStalled(fixture: Fixture, scenario: Scenario): Promise<HeldConnection> {
  const { hostname, port, pathname } = new URL(origin(fixture, scenario) + scenario.paths[0]);
  const socket = tls.connect({ host: hostname, port: Number(port), ALPNProtocols: ["h2"], ...tlsOptions(fixture) });
  await once(socket, "secureConnect");
  assert.equal(socket.alpnProtocol, "h2");
  socket.on("error", () => {}).write("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
  socket.write(frame("SETTINGS", STREAM_WINDOW));
  socket.write(frame("WINDOW_UPDATE", CONNECTION_WINDOW));
  const request = headerBlock({ ":method": "GET", ":scheme": "https", ":authority": fixture.tls, ":path": pathname });
  for (const n of range(scenario.requestsPerConnection ?? 1)) {
    socket.write(frame("HEADERS", request, 2 * n + 1, END_STREAM_AND_HEADERS));
  }
  // Rejected requests would not fill the socket's buffer.
  const isOpen = () => !socket.destroyed && socket.readableLength >= socket.readableHighWaterMark;
  return { isOpen, close: () => socket.destroy() };
}
