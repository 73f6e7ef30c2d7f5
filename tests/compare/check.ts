// Verifies a gateway's response before a benchmark run, so that all gateways do the same work.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import http, { type IncomingHttpHeaders } from "node:http";
import http2 from "node:http2";
import https from "node:https";
import { text } from "node:stream/consumers";
import { setTimeout } from "node:timers/promises";
import { type Fixture, KEY_EXCHANGE } from "./fixture.ts";
import { isRunning, type Program } from "./processes.ts";
import type { Scenario } from "./scenarios.ts";

const START_TIMEOUT = 60_000;
const ROUTES_TIMEOUT = 10_000;

interface Response {
  status: number;
  headers: IncomingHttpHeaders;
  body: string;
}

export function tlsOptions(fixture: Fixture) {
  return { ca: readFileSync(fixture.cert), ecdhCurve: KEY_EXCHANGE };
}

/** Without an agent, the request has its own connection, and resumes no TLS session. */
export async function sendHttp1(
  origin: string,
  fixture: Fixture,
  scenario: Scenario,
  agent?: http.Agent,
): Promise<Response> {
  const { paths, body, headers, tls } = scenario;
  const signal = AbortSignal.timeout(START_TIMEOUT);
  const options = { method: body ? "POST" : "GET", headers, signal, agent: agent ?? false };
  const url = origin + paths[0];
  const request = tls ? https.request(url, { ...options, ...tlsOptions(fixture) }) : http.request(url, options);
  const [response] = await once(request.end(body), "response");
  return { status: response.statusCode, headers: response.headers, body: await text(response) };
}

/** The result's headers include the trailers. */
export async function sendHttp2(session: http2.ClientHttp2Session, scenario: Scenario): Promise<Response> {
  const { paths, body } = scenario;
  const signal = AbortSignal.timeout(START_TIMEOUT);
  const stream = session.request(
    { ":method": body ? "POST" : "GET", ":path": paths[0], ...scenario.headers },
    { signal },
  );
  const trailers = {};
  stream.on("trailers", (received) => Object.assign(trailers, received));
  const [headers] = await once(stream.end(body), "response", { signal });
  const received = await text(stream);
  return { status: headers[":status"], headers: { ...headers, ...trailers }, body: received };
}

async function send(origin: string, fixture: Fixture, scenario: Scenario): Promise<Response> {
  if (!scenario.h2) return sendHttp1(origin, fixture, scenario);
  const session = http2.connect(origin, tlsOptions(fixture));
  try {
    await once(session, "connect", { signal: AbortSignal.timeout(START_TIMEOUT) });
    // Session errors are also reported on the stream.
    session.on("error", () => {});
    return await sendHttp2(session, scenario);
  } finally {
    session.destroy();
  }
}

/** Waits until the server accepts connections, and then verifies its first response. */
export async function check(server: Program, origin: string, fixture: Fixture, scenario: Scenario): Promise<void> {
  const end = Date.now() + START_TIMEOUT;
  let response: Response | undefined;
  while (!response) {
    if (!isRunning(server) || Date.now() > end)
      throw new Error(`the server did not start:\n${server.output().slice(-600)}`);
    response = await send(origin, fixture, scenario).catch((error) => {
      if (error.code !== "ECONNREFUSED") throw error;
      return setTimeout(5, undefined);
    });
  }
  verify(response, scenario, server.output().slice(-600));
}

/** Throws unless the response matches the scenario's expected response. */
export function verify({ status, headers, body }: Response, scenario: Scenario, serverLog = ""): void {
  assert.equal(status, 200, `the status is ${status}: ${body.slice(0, 200)}\n${serverLog}`);
  const received = typeof scenario.response === "string" ? body : JSON.parse(body);
  assert.deepEqual(received, scenario.response, `wrong body: ${body.slice(0, 200)}`);
  for (const [name, value] of Object.entries(scenario.responseHeaders ?? {})) {
    assert.equal(headers[name], value, `the header ${name} is not ${value}`);
  }
}

/** Retries the check, for a server that accepts connections before loading its routes and certificate. */
export async function checkWithRetries(
  server: Program,
  origin: string,
  fixture: Fixture,
  scenario: Scenario,
): Promise<void> {
  const end = Date.now() + ROUTES_TIMEOUT;
  while (Date.now() < end && isRunning(server)) {
    try {
      return await check(server, origin, fixture, scenario);
    } catch {
      await setTimeout(100);
    }
  }
  await check(server, origin, fixture, scenario);
}
