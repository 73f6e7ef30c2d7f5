// Prices calls to language models in US dollars, with the catalogue of @pydantic/genai-prices. The catalogue is bundled
// into the module, so it needs no network. Build it, and name it in `token-usage`:
//
//   npm install --save-exact @pydantic/genai-prices@0.1.13 esbuild
//   dgate module build model-prices.ts --out dist/model-prices.js
//
//   plugins:
//     - name: token-usage
//       config: { price_with: model-prices }
//
// To price a self-hosted model, list the module on its service:
//
//   plugins:
//     - name: module/model-prices
//       config:
//         overrides: { "*": { input: 0.1, output: 0.1 } }

import { calcPrice, extractUsage, findProvider, type PriceCalculation, type Usage } from "@pydantic/genai-prices";
import type { ConfigSchema, Context, ModelCall } from "dgate";
import { raise } from "dgate/conditions";

/** The release date of the bundled version of genai-prices. Change it with that version. */
export const CATALOGUE_DATE = "2026-10-15";
/** The model with that version's highest prices. */
const MOST_EXPENSIVE_MODEL = "o1-pro";
const DEFAULT_MAX_AGE_DAYS = 120;
const DAY_MS = 86_400_000;

const price = { type: "number", minimum: 0, maximum: 1e12 } as const;

export const configSchema = {
  description: "Prices calls to language models with the catalogue of genai-prices.",
  type: "object",
  properties: {
    overrides: {
      type: "object",
      description: "Prices per million tokens that replace the catalogue's, in the form of token-usage's prices.",
      additionalProperties: {
        type: "object",
        properties: { input: price, cached: price, cache_write: price, output: price },
        required: ["input", "output"],
        additionalProperties: false,
      },
      default: {},
    },
    max_age_days: {
      type: "integer",
      description: "The age of the catalogue above which its use raises a condition.",
      minimum: 1,
      default: DEFAULT_MAX_AGE_DAYS,
    },
  },
  additionalProperties: false,
} satisfies ConfigSchema;

interface Price {
  input: number;
  cached?: number;
  cache_write?: number;
  output: number;
}

interface Config {
  overrides: Record<string, Price>;
  max_age_days?: number;
}

type Cost = number | { cost: number; estimated: true };
type ProviderUsage = NonNullable<ModelCall["usage"]>;

/** The names of the tier with the list prices, at OpenAI, Anthropic, Groq and Google. */
const STANDARD_TIERS = ["default", "standard", "auto", "on_demand", "unspecified"];
/** The providers to try for a name that does not reveal its maker, such as `text-embedding-3-small`. */
const FALLBACK_PROVIDERS = ["openai", "google"];
/** The extras that the catalogue can price: the unit in its usage, and the name of the price. */
const EXTRAS = new Map([
  ["cache_write_1h_tokens", { unit: "cache_write_1h_tokens", price: "cache_write_1h_mtok" }],
  ["input_audio_tokens", { unit: "input_audio_tokens", price: "input_audio_mtok" }],
  ["input_image_tokens", { unit: "input_image_tokens", price: "input_image_mtok" }],
  ["output_audio_tokens", { unit: "output_audio_tokens", price: "output_audio_mtok" }],
  ["output_image_tokens", { unit: "output_image_tokens", price: "output_image_mtok" }],
  ["file_searches", { unit: "storage_searches", price: "storage_searches_kcount" }],
  ["web_searches", { unit: "web_searches", price: "web_searches_kcount" }],
]);

export function tokenCost(call: ModelCall, ctx: Pick<Context<Config | undefined>, "config">): Cost | undefined {
  const extras = call.extras ?? [];
  const override = findOverride(ctx.config?.overrides ?? {}, call.model);
  if (override) return marked(overrideCost(override, call), specialTier(call) === undefined && extras.length === 0);
  const stated = statedCost(call.usage ?? {});
  if (stated !== undefined) return stated;

  reportAge(ctx.config?.max_age_days ?? DEFAULT_MAX_AGE_DAYS);
  // Without `prices`, `token-usage` asks for `*` after a model that has no price.
  if (call.model === "*") {
    const highest = calcPrice(totals(call), MOST_EXPENSIVE_MODEL, { providerId: "openai" });
    return highest === null ? undefined : marked(highest.total_price, false);
  }
  const details = readableDetails(call);
  const usage = { ...details, ...searches(call), ...totals(call) };
  const result = lookUp(call, usage);
  if (result === null) return undefined;
  const hasAllPrices = hasTier(result, specialTier(call)) && extras.every((extra) => isPriced(extra, usage, result));
  return marked(result.total_price, details !== undefined && result.hasDetails && hasAllPrices);
}

/** The provider's own bill for the call, which includes its tools and fees. */
function statedCost(usage: ProviderUsage): number | undefined {
  const amount = (value: unknown) => (typeof value === "number" && value >= 0 ? value : undefined);
  // xAI counts in ticks.
  const ticks = amount(usage.cost_in_usd_ticks);
  if (ticks !== undefined) return ticks / 1e10;
  // OpenRouter states a number, and Perplexity an object.
  const cost = amount(usage.cost) ?? amount(usage.cost?.total_cost);
  if (cost === undefined || usage.is_byok !== true) return cost;
  // With your own key at the model's provider, OpenRouter's cost is only its fee.
  const upstream = amount(usage.cost_details?.upstream_inference_cost);
  return upstream === undefined ? undefined : cost + upstream;
}

function reportAge(maxAgeDays: number): void {
  if (Date.now() - Date.parse(CATALOGUE_DATE) <= maxAgeDays * DAY_MS) return;
  raise("prices_outdated", {
    summary: "the catalogue of model prices is old, so costs may be wrong",
    detail: `it is from ${CATALOGUE_DATE}: install a newer package, or raise \`max_age_days\``,
    ttl: "24h",
  });
}

function marked(cost: number, isExact: boolean): Cost {
  return isExact ? cost : { cost, estimated: true };
}

/** Finds the price as `token-usage` does: the pattern with the most literal characters wins. */
function findOverride(overrides: Config["overrides"], model: string): Price | undefined {
  const stars = (pattern: string) => pattern.split("*").length - 1;
  const literals = (pattern: string) => pattern.length - stars(pattern);
  const [best] = Object.keys(overrides)
    .filter((pattern) => matches(pattern, model))
    .sort((a, b) => literals(b) - literals(a) || stars(a) - stars(b));
  return best === undefined ? undefined : overrides[best];
}

function matches(pattern: string, model: string): boolean {
  const [start = "", ...parts] = pattern.split("*");
  const end = parts.pop();
  if (end === undefined) return pattern === model;
  if (!model.startsWith(start)) return false;
  let position = start.length;
  for (const part of parts) {
    const index = model.indexOf(part, position);
    if (index < 0) return false;
    position = index + part.length;
  }
  return model.slice(position).endsWith(end);
}

function overrideCost(price: Price, { tokens }: ModelCall): number {
  const cached = tokens.cached * (price.cached ?? price.input);
  const cacheWrite = tokens.cacheWrite * (price.cache_write ?? price.input);
  return (tokens.input * price.input + cached + cacheWrite + tokens.output * price.output) / 1e6;
}

/** Prices a call. `hasDetails` is false if only the totals could be priced. */
function lookUp(call: ModelCall, usage: Usage): (PriceCalculation & { hasDetails: boolean }) | null {
  try {
    const result = calculate(call, usage);
    return result && { ...result, hasDetails: true };
  } catch {
    // The catalogue rejects details that contradict the totals.
    const result = calculate(call, totals(call));
    return result && { ...result, hasDetails: false };
  }
}

/** Tries the provider that the service is named after, because resellers have their own prices, and then the maker. */
function calculate(call: ModelCall, usage: Usage): PriceCalculation | null {
  const model = call.model.replace(/^models\//, "");
  const tier = specialTier(call);
  const priceContext = tier === undefined ? undefined : { service_tier: tier };
  for (const providerId of [namedProvider(call.service), undefined, ...FALLBACK_PROVIDERS]) {
    const result = calcPrice(usage, model, { providerId, priceContext });
    if (result !== null) return result;
  }
  return null;
}

/** The provider that a service is named after, also with a suffix, as in `groq-eu`. */
function namedProvider(service = ""): string | undefined {
  const provider = findProvider({ providerId: service }) ?? findProvider({ providerId: service.split(/[-_.]/)[0] });
  return provider?.id;
}

/** The gateway's counts, which are also known for an interrupted call. The catalogue's input includes the cache. */
function totals({ tokens }: ModelCall): Usage {
  return {
    input_tokens: tokens.input + tokens.cached + tokens.cacheWrite,
    cache_read_tokens: tokens.cached,
    cache_write_tokens: tokens.cacheWrite,
    output_tokens: tokens.output,
  };
}

function searches({ model, searches }: ModelCall): Usage {
  if (searches === undefined) return {};
  // Before Gemini 3, Google bills a prompt with searches once, however many queries it needs.
  const web = /gemini-[12]\./.test(model) ? Math.min(searches.web, 1) : searches.web;
  return { web_searches: web, storage_searches: searches.file };
}

/** Returns undefined if the catalogue cannot read the usage. The totals still have a price then. */
function readableDetails(call: ModelCall): Usage | undefined {
  try {
    return usageDetails(call.usage ?? {});
  } catch {
    return undefined;
  }
}

/** The parts of the totals that can have their own prices, such as audio. The API determines their format. */
function usageDetails(usage: ProviderUsage): Usage {
  if ("promptTokenCount" in usage) return extract("google", "default", { usageMetadata: usage });
  if ("total_input_tokens" in usage) return interactionDetails(usage);
  if ("prompt_tokens" in usage)
    return extract("openai", "chat", { usage: { ...usage, completion_tokens: usage.completion_tokens ?? 0 } });
  if (usage.input_tokens_details?.image_tokens !== undefined) return extract("openai", "images", { usage });
  const atBedrock = usage.cacheDetails?.find((write: { ttl: string }) => write.ttl === "1h")?.inputTokens;
  return {
    // Short cache writes are the rest of the total, because a stream lists only those before its first tool call.
    cache_write_1h_tokens: usage.cache_creation?.ephemeral_1h_input_tokens ?? atBedrock ?? 0,
    input_audio_tokens: (usage.input_token_details ?? usage.input_tokens_details)?.audio_tokens ?? 0,
  };
}

function extract(providerId: string, api: string, response: object): Usage {
  const provider = findProvider({ providerId });
  if (provider === undefined) throw new Error(`the catalogue has no provider \`${providerId}\``);
  return extractUsage(provider, response, api).usage;
}

/** The catalogue cannot read Gemini's Interactions API. */
function interactionDetails(usage: ProviderUsage): Usage {
  const count = (list: { modality: string; tokens: number }[] | undefined, modality: string) =>
    list?.find((item) => item.modality === modality)?.tokens ?? 0;
  return {
    input_audio_tokens: count(usage.input_tokens_by_modality, "audio"),
    cache_audio_read_tokens: count(usage.cached_tokens_by_modality, "audio"),
    output_audio_tokens: count(usage.output_tokens_by_modality, "audio"),
    output_image_tokens: count(usage.output_tokens_by_modality, "image"),
  };
}

function specialTier({ serviceTier }: ModelCall): string | undefined {
  const tier = serviceTier?.toLowerCase();
  return tier === undefined || STANDARD_TIERS.includes(tier) ? undefined : tier;
}

/** The catalogue silently uses the standard prices for a tier that it does not list. */
function hasTier({ model }: PriceCalculation, tier: string | undefined): boolean {
  return tier === undefined || (model.price_variants ?? []).some(({ when }) => when.service_tier === tier);
}

function isPriced(extra: string, usage: Usage, { model_price }: PriceCalculation): boolean {
  const known = EXTRAS.get(extra);
  return known !== undefined && Boolean(usage[known.unit]) && model_price[known.price] !== undefined;
}
