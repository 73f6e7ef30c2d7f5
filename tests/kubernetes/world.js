// The network of the test: a bridge, with DNS and an upstream at its address.

import { execFile } from "node:child_process";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { createServer, request } from "node:http";
import { request as requestTls } from "node:https";
import { join, resolve } from "node:path";
import { text } from "node:stream/consumers";
import { setTimeout } from "node:timers/promises";

export const top = join(import.meta.dirname, "../..");
export const binary = resolve(process.env.DGATE_BIN ?? join(top, "target/debug/dgate"));
export const work = process.argv[2];
export const bridge = "10.88.0.1";
export const upstream = `http://${bridge}:9000`;

/** Functions that return the addresses of a DNS name. */
export const zones = [];

/** Runs a program, and returns its output. A failure has the error output as its message. */
export function run(program, args, { input, ...options } = {}) {
  return new Promise((resolve, reject) => {
    const done = (error, output, errors) => (error ? reject(new Error(errors || error.message)) : resolve(output));
    execFile(program, args, options, done)
      .stdin.on("error", () => {})
      .end(input);
  });
}

export const shell = (script) => run("sh", ["-ec", script]);

/** Repeats `check` until it throws no error. */
export async function eventually(check) {
  for (const end = Date.now() + 90_000; ; await setTimeout(300)) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > end) throw error;
    }
  }
}

/** Sends a request on a new connection, unless `options` has an agent. */
export async function ask(url, { body, ...options } = {}) {
  const send = url.startsWith("https:") ? requestTls : request;
  const sent = send(url, { agent: false, signal: AbortSignal.timeout(20_000), ...options });
  const [response] = await once(sent.on("error", () => {}).end(body), "response");
  return { status: response.statusCode, text: await text(response) };
}

function answer(query) {
  const labels = [];
  let at = 12;
  for (; query[at] > 0; at += query[at] + 1) labels.push(query.toString("latin1", at + 1, at + 1 + query[at]));
  const known = zones.flatMap((zone) => zone(labels.join(".")));
  const found = query.readUInt16BE(at + 1) === 1 ? known : [];
  const head = [query[0], query[1], 0x85, known.length > 0 ? 0x80 : 0x83, 0, 1, 0, found.length, 0, 0, 0, 0];
  const records = found.flatMap((ip) => [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 1, 0, 4, ...ip.split(".").map(Number)]);
  return Buffer.from([...head, ...query.subarray(12, at + 5), ...records]);
}

export async function startNetwork() {
  // Without its own MAC address, a bridge changes it when containers come and go.
  await shell(`
    mount -t tmpfs tmpfs ${work}
    ip link set lo up
    ip link add pods address 02:00:00:00:00:01 up type bridge
    ip address add ${bridge}/16 dev pods`);
  const dns = createSocket("udp4", (query, from) => dns.send(answer(query), from.port, from.address));
  const application = createServer((request, response) => response.end(`upstream ${request.url}`));
  await once(dns.bind(53, bridge).unref(), "listening");
  await once(application.listen(9000, bridge).unref(), "listening");
}
