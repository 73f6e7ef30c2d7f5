// Google's SDKs for Gemini, through a gateway with `timeouts.ping` and a budget. Each call must return its whole text,
// and cost exactly the tokens that the provider reports.

import assert from "node:assert/strict";
import { once } from "node:events";
import type { AddressInfo } from "node:net";
import type { Result, Suite } from "../suite.ts";
import type { Workspace } from "../workspace.ts";
import { createProvider, PAUSE_MS, TEXT, TOKENS_PER_CALL } from "./provider.ts";

const CALLS = ["streamed-content", "streamed-interaction", "whole-interaction"];
const CLIENTS = [
  { group: "JavaScript", program: "node", script: "applications/client.ts" },
  { group: "Python", program: "python3", script: "applications/client.py" },
];

export const gemini: Suite = {
  name: "gemini",
  async run(workspace) {
    const provider = createProvider().listen(0, "127.0.0.1");
    await once(provider, "listening");
    try {
      const { port } = provider.address() as AddressInfo;
      return await checkCalls(workspace, await workspace.gateway("gateway", resources(port)));
    } finally {
      provider.close().closeAllConnections();
    }
  },
};

function resources(providerPort: number): object {
  const budget = { name: "rate-limit", config: { count: "tokens", limit: 1_000_000, period: "month", by: "global" } };
  return {
    services: [{ name: "gemini", urls: [`http://127.0.0.1:${providerPort}`], timeouts: { ping: `${PAUSE_MS / 5}ms` } }],
    routes: [
      { name: "gemini", paths: ["/v1beta/**"], service: "gemini" },
      { name: "balance", paths: ["/balance"], plugins: [{ name: "mock", config: { body: "" } }] },
    ],
    namespaces: [{ name: "default", plugins: ["token-usage", budget] }],
  };
}

async function remainingTokens(gateway: string): Promise<number> {
  const response = await fetch(`${gateway}/balance`);
  return Number(response.headers.get("x-ratelimit-remaining-tokens"));
}

async function checkCalls(workspace: Workspace, gateway: string): Promise<Result[]> {
  await workspace.checkTypes("applications/client.ts");
  const results: Result[] = [];
  for (const { group, program, script } of CLIENTS) {
    for (const check of CALLS) {
      try {
        const before = await remainingTokens(gateway);
        assert.equal(await workspace.run(program, [script, gateway, check]), TEXT);
        assert.equal(before - (await remainingTokens(gateway)), TOKENS_PER_CALL);
        results.push({ group, check });
      } catch (error) {
        results.push({ group, check, failure: String(error) });
      }
    }
  }
  return results;
}
