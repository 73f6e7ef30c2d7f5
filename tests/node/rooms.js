// A module with rooms on `BroadcastChannel`, and clients for it.

import assert from "node:assert/strict";
import { on, once } from "node:events";
import { get } from "node:http";
import { createInterface } from "node:readline";
import { WebSocket } from "ws";

/** A POST publishes the items of a JSON array. The query of a GET selects how the stream is built. */
export const ROOMS = `
const encoder = new TextEncoder();
const event = (data) => encoder.encode("data: " + data + "\\n\\n");
export default {
  async fetch(request) {
    const { pathname, searchParams } = new URL(request.url);
    const channel = new BroadcastChannel(pathname);
    if (request.method === "POST") {
      for (const item of await request.json()) channel.postMessage(item.repeat(searchParams.get("repeat") ?? 1));
      return new Response(null, { status: 204 });
    }
    if (request.headers.get("upgrade") === "websocket") {
      const [client, server] = Object.values(new WebSocketPair());
      server.accept();
      channel.onmessage = ({ data }) => server.send(data);
      server.onmessage = ({ data }) => channel.postMessage(data);
      server.onclose = () => channel.close();
      return new Response(null, { status: 101, webSocket: client });
    }
    const headers = { "content-type": searchParams.get("type") ?? "text/event-stream" };
    if (searchParams.has("transform")) {
      const { readable, writable } = new TransformStream();
      const writer = writable.getWriter();
      writer.write(encoder.encode(": open\\n\\n"));
      channel.onmessage = ({ data }) => writer.write(event(data)).catch(() => channel.close());
      return new Response(readable, { headers });
    }
    return new Response(new ReadableStream({
      start(controller) {
        controller.enqueue(encoder.encode(": open\\n\\n"));
        channel.onmessage = ({ data }) => controller.enqueue(event(data));
        request.signal.onabort = () => channel.close();
        if (searchParams.has("timer")) setTimeout(() => {}, 600_000);
        if (searchParams.has("fetch")) fetch(searchParams.get("fetch"));
      },
      cancel: () => channel.close(),
    }), { headers });
  },
};`;

export function serving(source, module = {}) {
  return {
    modules: [{ name: "app", source, ...module }],
    routes: [{ name: "app", paths: ["/**"], plugins: ["module/app"] }],
  };
}

export async function publish(gateway, items, path = "/room") {
  const response = await fetch(gateway.proxy + path, { method: "POST", body: JSON.stringify(items) });
  assert.equal(response.status, 204);
}

/** Adds `take(count)`, and `rest()`, which returns the items before the end. */
function reading(iterator, members) {
  const take = async (count) => {
    const items = [];
    while (items.length < count) {
      const { done, value } = await iterator.next();
      if (done) break;
      items.push(value);
    }
    return items;
  };
  return { ...members, take, rest: () => take(Number.POSITIVE_INFINITY) };
}

/** Opens a WebSocket. `closed` resolves to its close code. */
export async function join(t, gateway, path = "/room") {
  const socket = new WebSocket(gateway.proxy.replace("http", "ws") + path);
  t.after(() => socket.terminate());
  const messages = on(socket, "message", { close: ["close"] });
  const closed = new Promise((resolve) => socket.on("close", resolve));
  await once(socket, "open");
  async function* texts() {
    for await (const [data] of messages) yield String(data);
  }
  return reading(texts(), { socket, closed });
}

/** Opens an event stream, which is not read before the first `take`. `ended` resolves to whether it is complete. */
export async function subscribe(t, gateway, path = "/room") {
  const request = get(gateway.proxy + path, { agent: false }).on("error", () => {});
  t.after(() => request.destroy());
  const [response] = await once(request, "response");
  assert.equal(response.statusCode, 200);
  const ended = new Promise((resolve) => response.on("error", () => {}).on("close", () => resolve(response.complete)));
  async function* events() {
    const lines = createInterface(response).on("error", () => {});
    ended.then(() => lines.close());
    try {
      for await (const line of lines) if (line.startsWith("data: ")) yield line.slice("data: ".length);
    } catch {
      // `ended` reports the abort.
    }
  }
  return reading(events(), { ended });
}

/** Returns the codes of a gateway's problems and notices. */
export async function conditions(gateway) {
  const { problems, notices } = await gateway.api("GET", "status");
  return [...problems, ...notices].map(({ code }) => code);
}

export async function dropped(gateway) {
  const metrics = await (await fetch(`${gateway.admin}/metrics`)).text();
  return Number(metrics.match(/^dgate_broadcast_dropped_total (\d+)/m)[1]);
}
