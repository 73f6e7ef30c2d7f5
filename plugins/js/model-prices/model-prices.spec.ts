// The expected costs are calculated from the providers' list prices on the catalogue's date.

import type { ModelCall } from "dgate";
import { expect, test } from "dgate/test";
import { tokenCost } from "./model-prices";

type Overrides = NonNullable<Parameters<typeof tokenCost>[1]["config"]>["overrides"];

/** Prices a call with 1000 input and 100 output tokens. An estimate is returned as `~COST`. */
function cost(model: string, more: Partial<ModelCall> = {}, overrides?: Overrides): number | string | undefined {
  const call = { model, path: "/v1/responses", service: "provider", tokens: tokens({}), ...more };
  const result = tokenCost(call, { config: overrides && { overrides } });
  const rounded = (amount: number) => Number(amount.toFixed(9));
  return typeof result === "object" ? `~${rounded(result.cost)}` : result && rounded(result);
}

function tokens(counts: Partial<ModelCall["tokens"]>): ModelCall["tokens"] {
  return { input: 1000, cached: 0, cacheWrite: 0, output: 100, ...counts };
}

test("each model has its own price", () => {
  expect(cost("gpt-5-2025-08-07")).toBe(0.00225);
  expect(cost("gpt-5-nano")).toBe(0.00009);
  expect(cost("text-embedding-3-small", { tokens: tokens({ output: 0 }) })).toBe(0.00002);
});

test("cached input is cheaper, and a long prompt is dearer", () => {
  expect(cost("gpt-5", { tokens: tokens({ cached: 8000 }) })).toBe(0.00325);
  expect(cost("gemini-2.5-pro", { tokens: tokens({ input: 300_000 }) })).toBe(0.7515);
});

test("a tier has its own price, or is an estimate", () => {
  expect(cost("gpt-5", { serviceTier: "priority" })).toBe(0.0045);
  expect(cost("gpt-5", { serviceTier: "flex" })).toBe(0.001125);
  expect(cost("gemini-2.5-pro", { serviceTier: "ON_DEMAND" })).toBe(0.00225);
  expect(cost("gemini-2.5-pro", { serviceTier: "ON_DEMAND_FLEX" })).toBe("~0.00225");
  expect(cost("claude-sonnet-4-5", { extras: ["speed.fast"] })).toBe("~0.0045");
});

test("long cache writes have their own price, at Anthropic and at Bedrock", () => {
  const writes = tokens({ cacheWrite: 2000 });
  for (const usage of [
    { cache_creation: { ephemeral_5m_input_tokens: 1000, ephemeral_1h_input_tokens: 1000 } },
    { cacheDetails: [{ ttl: "1h", inputTokens: 1000 }] },
  ]) {
    expect(cost("claude-sonnet-4-5", { tokens: writes, usage, extras: ["cache_write_1h_tokens"] })).toBe(0.01425);
  }
});

test("cache writes after the first event of a stream are not free", () => {
  const usage = { cache_creation: { ephemeral_5m_input_tokens: 100, ephemeral_1h_input_tokens: 0 } };
  expect(cost("claude-sonnet-4-5", { tokens: tokens({ cacheWrite: 2000 }), usage })).toBe(0.012);
});

test("audio has its own price in each API, or is an estimate", () => {
  const chat = { prompt_tokens: 1000, completion_tokens: 100, prompt_tokens_details: { audio_tokens: 500 } };
  const extras = ["input_audio_tokens"];
  expect(cost("gpt-audio", { usage: chat, extras })).toBe(0.01825);
  expect(cost("gpt-5", { usage: chat, extras })).toBe("~0.00225");
  for (const usage of [
    { promptTokenCount: 1000, promptTokensDetails: [{ modality: "AUDIO", tokenCount: 500 }] },
    { total_input_tokens: 1000, input_tokens_by_modality: [{ modality: "audio", tokens: 500 }] },
  ]) {
    expect(cost("gemini-2.5-flash", { usage, extras })).toBe(0.0009);
  }
});

test("details that exceed the totals give an estimate", () => {
  const usage = { prompt_tokens: 1000, prompt_tokens_details: { audio_tokens: 5000 } };
  expect(cost("gpt-audio", { usage })).toBe("~0.0035");
});

test("a usage that the catalogue cannot read does not make the call free", () => {
  const usage = { input_tokens: 1000, output_tokens: 100, input_tokens_details: { image_tokens: 500 } };
  expect(cost("gpt-5", { usage })).toBe("~0.00225");
  expect(cost("own", { usage, extras: ["input_image_tokens"] }, { own: { input: 1, output: 0 } })).toBe("~0.001");
});

test("an embedding can report null output tokens", () => {
  const usage = { prompt_tokens: 1000, completion_tokens: null };
  expect(cost("text-embedding-3-small", { tokens: tokens({ output: 0 }), usage })).toBe(0.00002);
});

test.each(["groq", "groq-eu", "groq_2"])("the service %s has the prices of its provider", (service) => {
  expect(cost("openai/gpt-oss-120b", { service })).toBe(0.00021);
});

test("searches are billed, by Gemini 2.5 once for each prompt", () => {
  expect(cost("claude-sonnet-4-5", { searches: { web: 5, file: 0 } })).toBe(0.0545);
  expect(cost("gpt-5", { searches: { web: 1, file: 2 }, extras: ["file_searches", "web_searches"] })).toBe(0.01725);
  expect(cost("gemini-2.5-pro", { searches: { web: 3, file: 0 } })).toBe(0.03725);
});

test.each(["image_generation_call", "new_units", "web_searches"])(
  "%s without a count and a price gives an estimate",
  (extra) => {
    expect(cost("gpt-5", { extras: [extra] })).toBe("~0.00225");
  },
);

test("the cost that the provider states is charged, even for an unknown model", () => {
  const extras = ["cost"];
  expect(cost("gpt-5", { usage: { cost: 0.5 }, extras })).toBe(0.5);
  expect(cost("gpt-5", { usage: { cost: 0 } })).toBe(0);
  expect(cost("unknown", { usage: { cost: { request_cost: 0.005, total_cost: 0.02 } }, extras })).toBe(0.02);
  expect(cost("unknown", { usage: { cost_in_usd_ticks: 3e8 }, extras })).toBe(0.03);
  expect(cost("gpt-5", { usage: { cost: -1 }, extras })).toBe("~0.00225");
});

test("with your own key, OpenRouter's fee is added to the provider's bill", () => {
  const usage = { cost: 0.05, cost_details: { upstream_inference_cost: 1 } };
  expect(cost("gpt-5", { usage: { ...usage, is_byok: true } })).toBe(1.05);
  expect(cost("gpt-5", { usage: { ...usage, is_byok: false } })).toBe(0.05);
  expect(cost("gpt-5", { usage: { cost: 0.05, is_byok: true }, extras: ["cost"] })).toBe("~0.00225");
});

test("an unknown model is left to `prices`", () => {
  expect(cost("our-own-model")).toBe(undefined);
  expect(cost("")).toBe(undefined);
});

test("the fallback for an unknown model is the highest price", () => {
  expect(cost("*")).toBe("~0.21");
});

test("the most specific override replaces the catalogue", () => {
  const overrides = {
    "gpt-*": { input: 1, output: 0 },
    "gpt-5*": { input: 2, output: 10 },
    free: { input: 0, output: 0 },
  };
  expect(cost("gpt-5", { tokens: tokens({ cached: 1000 }) }, overrides)).toBe(0.005);
  expect(cost("gpt-4o", {}, overrides)).toBe(0.001);
  expect(cost("free", {}, overrides)).toBe(0);
  expect(cost("gpt-5", { serviceTier: "priority" }, overrides)).toBe("~0.003");
  expect(cost("claude-sonnet-4-5", {}, overrides)).toBe(0.0045);
});

test("an old catalogue still prices calls", () => {
  const call = { model: "gpt-5", path: "/v1/responses", tokens: tokens({ output: 0 }) };
  expect(tokenCost(call, { config: { overrides: {}, max_age_days: 1 } })).toBe(0.00125);
});
