// The `webhook-relay` template between the libraries of Stripe, Octokit, Standard Webhooks and Svix. The receiver is
// down until the senders' signatures have expired, so it accepts the events only if the relay signs them again.

import { resolve } from "node:path";
import { setTimeout } from "node:timers/promises";
import type { Result, Suite } from "../suite.ts";

const PROVIDERS = ["github", "standard", "stripe", "svix"];
const SECRET = `whsec_${btoa("the secret of the senders")}`;
const FOREIGN_SECRET = `whsec_${btoa("a secret of somebody else")}`;
/** The libraries accept signatures of up to 300 seconds, so these expire during the outage. */
const SIGNATURE_AGE_SECONDS = 285;
const OUTAGE_MS = 17_000;
const DELIVERY_TIMEOUT_MS = 90_000;

export const webhooks: Suite = {
  name: "webhooks",
  async run(workspace) {
    await workspace.checkTypes("applications/sender.ts", "applications/receiver.ts");
    const receiver = await workspace.serve("receiver", (port) => [
      "node",
      "applications/receiver.ts",
      `${port}`,
      SECRET,
    ]);
    const gateway = await workspace.gateway("gateway", resources(receiver));
    const results: Result[] = [];
    function record(group: string, check: string, found: string | number, expected: string | number): void {
      results.push({ group, check, failure: found === expected ? undefined : `${found} instead of ${expected}` });
    }

    for (const provider of PROVIDERS) {
      const url = `${gateway}/${provider}`;
      const send = (secret: string) =>
        workspace.run("node", ["applications/sender.ts", url, provider, secret, `${SIGNATURE_AGE_SECONDS}`]);
      record(provider, "a foreign signature is rejected", await send(FOREIGN_SECRET), "401");
      record(provider, "an event is acknowledged during the outage", await send(SECRET), "202");
      record(provider, "a repeated event is dropped", await send(SECRET), "200");
    }
    await setTimeout(OUTAGE_MS);
    await fetch(`${receiver}/recover`);
    const accepted = await waitForEvents(receiver);
    for (const provider of PROVIDERS) {
      record(provider, "the receiver accepts the event once", accepted.filter((name) => name === provider).length, 1);
    }
    return results;
  },
};

function resources(receiver: string): object {
  const relay = {
    name: "webhook-relay",
    source_file: resolve("plugins/js/webhook-relay/webhook-relay.ts"),
    consumes: [{ queue: "webhook-relay-queue" }],
    limits: { cpu: "30s", wall: "1m" },
    env: { SECRET, SERVICE: "receiver" },
  };
  return {
    services: [{ name: "receiver", urls: [receiver] }],
    collections: [{ name: "webhook-relay-queue", queue: true }, { name: "webhook-relay-state" }],
    modules: [relay],
    routes: PROVIDERS.map((name) => ({
      name,
      paths: [`/${name}`],
      modules: [{ name: relay.name, env: { PROVIDER: name === "svix" ? "standard" : name } }],
    })),
  };
}

async function waitForEvents(receiver: string): Promise<string[]> {
  const deadline = Date.now() + DELIVERY_TIMEOUT_MS;
  while (true) {
    const accepted = (await (await fetch(`${receiver}/accepted`)).json()) as string[];
    if (accepted.length >= PROVIDERS.length || Date.now() > deadline) return accepted;
    await setTimeout(500);
  }
}
