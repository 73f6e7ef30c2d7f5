// Three gateways in a cluster on loopback, whose inbound cluster connections can be blocked.

import { once } from "node:events";
import { connect, createServer } from "node:net";

import { setTimeout as sleep } from "node:timers/promises";
import { configured } from "./gateway.js";
import { reservePort } from "./ports.js";

/** Repeats `probe` until it returns a truthy value without throwing. */
export async function until(what, probe) {
  let cause;
  for (const deadline = Date.now() + 120_000; Date.now() < deadline; await sleep(200)) {
    try {
      const value = await probe();
      if (value) return value;
    } catch (error) {
      cause = error;
    }
  }
  throw new Error(`timed out waiting for ${what}`, { cause });
}

async function firewall(t) {
  const port = await reservePort();
  const sockets = new Set();
  let blocks = false;
  const server = createServer({ noDelay: true }, (client) => {
    if (blocks) return client.destroy();
    const node = connect({ port, host: "127.0.0.1", noDelay: true });
    sockets.add(client);
    client.on("error", () => {}).on("close", () => node.destroy());
    node.on("error", () => {}).on("close", () => client.destroy());
    client.pipe(node).pipe(client);
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  t.after(() => server.close());
  return {
    listen: `127.0.0.1:${port}`,
    advertise: `127.0.0.1:${server.address().port}`,
    blockInbound(isBlocked) {
      blocks = isBlocked;
      if (isBlocked) for (const socket of sockets) socket.destroy();
    },
  };
}

export async function startCluster(t, env = (_index) => ({})) {
  const nodes = [];
  const seeds = [];
  for (const index of [0, 1, 2]) {
    const { listen, advertise, blockInbound } = await firewall(t);
    const discovery = index === 0 ? { bootstrap: true } : { seeds: [...seeds] };
    const cluster = { listen, advertise, secret: "a secret of the test cluster", ...discovery };
    const gateway = await configured({ node: { id: index + 1 }, proxy: { workers: 1 }, cluster }, env(index));
    t.after(gateway.close);
    nodes.push(Object.assign(gateway, { blockInbound }));
    seeds.push(advertise);
  }
  for (const node of nodes) {
    await until("three voters", async () => (await node.api("GET", "status")).cluster.reachable_voters === 3);
  }
  return nodes;
}

export function leaderOf(nodes) {
  return until("a leader", async () => nodes[(await nodes[0].api("GET", "cluster")).leader - 1]);
}

/** Waits until the nodes have applied every acknowledged change. */
export async function converge(nodes) {
  for (const node of nodes) await until("the state", () => node.api("GET", "namespace?consistent=true"));
}
