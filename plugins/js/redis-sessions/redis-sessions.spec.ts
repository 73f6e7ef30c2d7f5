// `dgate module test` runs this file only if it is passed explicitly, because it requires `npm install` and a Redis server.

import { expect, gateway, test, upstream } from "dgate/test";

const APPLICATION = `
  import Redis from "ioredis";
  const redis = new Redis(process.env.REDIS_URL);
  export const requestHandler = async (ctx) => Response.json(await redis.call(...(await ctx.request.json())));`;

const up = upstream();
const gw = gateway({ plugins: ["module/redis-sessions"], service: up, limits: { cpu: "5s" } });
const application = gateway({ modules: [{ source: APPLICATION }], limits: { cpu: "5s" } });

// The first request bundles and compiles the driver.
const SLOW = { timeout: "2m" };

/** Sends a command to Redis, as the application would. */
async function command(...words: string[]): Promise<unknown> {
  return (await application.fetch("/", { method: "POST", body: JSON.stringify(words) })).json();
}

test(
  "a session identifies its user, and is extended",
  async () => {
    await command("SET", "session:of-the-test", "ann", "EX", "60");
    const headers = { cookie: "theme=dark; session=of-the-test", "x-consumer-username": "root" };
    const response = await gw.fetch("/", { headers });
    expect(response.status).toBe(200);
    expect(up.requests.at(-1)?.headers.get("x-consumer-username")).toBe("ann");
    expect(await command("TTL", "session:of-the-test")).toBeGreaterThan(60);
    await command("DEL", "session:of-the-test");
  },
  SLOW,
);

test(
  "requests without a known session are rejected",
  async () => {
    for (const cookie of ["", "session=unknown", "old-session=of-the-test"])
      expect((await gw.fetch("/", { headers: { cookie } })).status).toBe(401);
  },
  SLOW,
);
