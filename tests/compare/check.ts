// Checks a gateway's response before a run, so that a gateway that does less cannot win.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import http, { type IncomingHttpHeaders } from "node:http";
import http2 from "node:http2";
import https from "node:https";
import { text } from "node:stream/consumers";
import { setTimeout } from "node:timers/promises";
import { isRunning, type Program } from "./processes.ts";
import type { Scenario } from "./scenarios.ts";
import type { Site } from "./site.ts";

const START_TIMEOUT = 60_000;
const ROUTES_TIMEOUT = 10_000;

interface Response {
  status: number;
  headers: IncomingHttpHeaders;
  body: string;
}

async function send(origin: string, site: Site, scenario: Scenario): Promise<Response> {
  const {
    paths: [path],
    body,
    headers: sent,
    h2,
    tls,
  } = scenario;
  const method = body ? "POST" : "GET";
  const [ca, signal] = [readFileSync(site.cert), AbortSignal.timeout(START_TIMEOUT)];
  if (!h2) {
    const request = (tls ? https : http).request(origin + path, { method, headers: sent, ca, signal, agent: false });
    const [response] = await once(request.end(body), "response");
    return { status: response.statusCode, headers: response.headers, body: await text(response) };
  }
  const session = http2.connect(origin, { ca });
  try {
    await once(session, "connect", { signal });
    // The stream reports the errors of the session too.
    const stream = session.on("error", () => {}).request({ ":method": method, ":path": path, ...sent }, { signal });
    const [headers] = await once(stream.end(body), "response", { signal });
    return { status: headers[":status"], headers, body: await text(stream) };
  } finally {
    session.destroy();
  }
}

/** Waits until the server accepts connections, and throws unless its first response is right. */
export async function check(server: Program, origin: string, site: Site, scenario: Scenario): Promise<void> {
  const end = Date.now() + START_TIMEOUT;
  let response: Response | undefined;
  while (!response) {
    if (!isRunning(server) || Date.now() > end)
      throw new Error(`the server did not start:\n${server.output().slice(-600)}`);
    response = await send(origin, site, scenario).catch((error) => {
      if (error.code !== "ECONNREFUSED") throw error;
      return setTimeout(20, undefined);
    });
  }
  const { status, headers, body } = response;
  assert.equal(status, 200, `the status is ${status}: ${body.slice(0, 200)}\n${server.output().slice(-600)}`);
  const received = typeof scenario.response === "string" ? body : JSON.parse(body);
  assert.deepEqual(received, scenario.response, `wrong body: ${body.slice(0, 200)}`);
  for (const [name, value] of Object.entries(scenario.responseHeaders ?? {})) {
    assert.equal(headers[name], value, `the header ${name} is not ${value}`);
  }
}

/** Repeats the check, for a server that accepts connections before it has its routes and its certificate. */
export async function checkPatiently(server: Program, origin: string, site: Site, scenario: Scenario): Promise<void> {
  const end = Date.now() + ROUTES_TIMEOUT;
  while (Date.now() < end && isRunning(server)) {
    try {
      return await check(server, origin, site, scenario);
    } catch {
      await setTimeout(100);
    }
  }
  await check(server, origin, site, scenario);
}
