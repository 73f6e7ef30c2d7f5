import { expect, gateway, mockFetch, test } from "dgate/test";
import job from "./cron-job";

const RATES_URL = "https://rates.example.com/latest";

/** Creates an `env` with an in-memory store, for calling the module's functions directly. */
function environment() {
  const values = new Map<string, string>();
  const store = {
    get: async (key: string) => values.get(key) ?? null,
    put: async (key: string, value: string) => void values.set(key, value),
  };
  return { RATES_URL, STORE: store as unknown as KVNamespace };
}

const served = async (env: ReturnType<typeof environment>) => (await job.fetch(new Request(RATES_URL), env)).json();

test("serves the rates of the last run", async () => {
  const env = environment();
  mockFetch(RATES_URL, () => Response.json({ rates: { EUR: 0.9 } }));
  await job.scheduled({ scheduledTime: 0 }, env);
  expect(await served(env)).toEqual({ rates: { EUR: 0.9 }, time: "1970-01-01T00:00:00.000Z" });
});

test("keeps the rates if a run fails", async () => {
  const env = environment();
  mockFetch(RATES_URL, () => Response.json({ rates: { EUR: 0.9 } }));
  await job.scheduled({ scheduledTime: 0 }, env);
  for (const status of [200, 500]) {
    mockFetch(RATES_URL, () => Response.json({ error: "down" }, { status }));
    await expect(job.scheduled({ scheduledTime: 1 }, env)).rejects.toThrow("the source");
  }
  expect((await served(env)).rates).toEqual({ EUR: 0.9 });
});

test("responds with 503 before the first run", async () => {
  const gw = gateway({
    plugins: ["module/cron-job"],
    collections: ["rates"],
    env: { RATES_URL, STORE: { collection: "rates" } },
  });
  expect((await gw.fetch("/")).status).toBe(503);
});
