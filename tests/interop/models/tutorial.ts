// The tutorial on language models, with a mock in place of the providers. Each call must return its text, and the
// access log must show the expected cost. A cancelled call must be charged as an estimate.

import assert from "node:assert/strict";
import { once } from "node:events";
import type { AddressInfo } from "node:net";
import { resolve } from "node:path";
import type { Result } from "../suite.ts";
import type { Workspace } from "../workspace.ts";
import { type Client, ORDINARY, type Scenario, SPECIAL } from "./calls.ts";
import { createProvider, PAUSE_MS, TEXT } from "./provider.ts";
import { type AccessRecord, attempt, Reader } from "./reader.ts";

const KEY = "the-key-of-ann-0123456789abcdef";
const LANGUAGES = [
  { language: "JavaScript", program: "node", script: "applications/client.ts", hasVercel: true },
  { language: "Python", program: "python3", script: "applications/client.py", hasVercel: false },
];

interface Call {
  client: Client;
  mode: "whole" | "streamed" | "paused" | "cancelled";
  scenario: Scenario;
}

export async function checkTutorial(workspace: Workspace): Promise<Result[]> {
  const provider = createProvider().listen(0, "127.0.0.1");
  await once(provider, "listening");
  try {
    const reader = new Reader(workspace, "tutorial", "docs/start/models.md");
    const gateway = await followTutorial(reader, (provider.address() as AddressInfo).port);
    const results: Result[] = [];
    for (const { language, program, script, hasVercel } of LANGUAGES) {
      const calls = allCalls().filter(({ client }) => hasVercel || !client.startsWith("vercel"));
      const input = calls.map(({ client, mode, scenario }) => [client, mode, scenario.model, scenario.name]);
      const texts: string[] = JSON.parse(await workspace.run(program, [script, gateway, KEY], JSON.stringify(input)));
      const records = await reader.newRecords(calls.length);
      assert.equal(records.length, calls.length, "each call has one access record");
      const byStart = records.toSorted((a, b) => startTime(a) - startTime(b));
      // The record of a cancelled call can be written after that of the next call, with a later timestamp.
      const cancelled = byStart.filter(isCancelled);
      const completed = byStart.filter((record) => !isCancelled(record));
      for (const [index, call] of calls.entries()) {
        const check = `${call.mode}: ${call.scenario.name}`;
        const record = (call.mode === "cancelled" ? cancelled : completed).shift();
        results.push(await attempt(`${call.client}, ${language}`, check, () => checkCall(call, texts[index], record)));
      }
    }
    return results;
  } finally {
    provider.close().closeAllConnections();
  }
}

async function followTutorial(reader: Reader, providerPort: number): Promise<string> {
  await reader.run(`npm init --yes && '${resolve("dgate/dist/npm-packages")}' .`);
  await reader.run(reader.block("npm install"));
  const config = reader
    .block("hide_client")
    .replaceAll(/urls: .*/g, `urls: ["http://127.0.0.1:${providerPort}"]`)
    .replaceAll("ping: 15s", `ping: ${PAUSE_MS / 5}ms`)
    .replaceAll(/\$\{(\w+)_KEY\}/g, (_, name) => `the-key-of-${name.toLowerCase()}-0123456789abcdef`);
  return reader.serve(config);
}

function allCalls(): Call[] {
  const calls = (scenarios: Scenario[], modes: Call["mode"][]) =>
    scenarios.flatMap((scenario) =>
      scenario.clients.flatMap((client) => modes.map((mode) => ({ client, mode, scenario }))),
    );
  const all = [
    ...calls(ORDINARY, ["whole", "streamed", "paused", "cancelled"]),
    ...calls(SPECIAL, ["whole", "streamed"]),
  ];
  return all.filter(({ client, mode }) => client !== "openai-embeddings" || mode === "whole");
}

function isCancelled(record: AccessRecord): boolean {
  return record["error.kind"] === "client_closed" && record["tokens.estimated"] === true;
}

function startTime(record: AccessRecord): number {
  return Date.parse(String(record.timestamp)) - Number(record.latency_ms);
}

function checkCall({ client, mode, scenario }: Call, text: string | undefined, record: AccessRecord = {}): void {
  const cost = Number(record.cost);
  if (mode === "cancelled") {
    assert.equal(text, "Tea ");
    assert.equal(record["tokens.estimated"], true);
    assert.ok(cost > 0 && cost < scenario.cost, `the cost is ${cost}`);
    return;
  }
  assert.equal(text, client === "openai-embeddings" ? "0.5" : TEXT);
  assert.equal(cost.toFixed(9), scenario.cost.toFixed(9));
  assert.equal(record["tokens.estimated"], scenario.isEstimated);
}
