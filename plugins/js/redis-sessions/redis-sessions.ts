// Authenticates requests by their session in Redis. Each request extends its session.

import { HttpError } from "dgate";
import Redis from "ioredis";

const redis = new Redis(process.env.REDIS_URL!, { maxRetriesPerRequest: 1, commandTimeout: 1000 });
redis.on("error", (error) => console.warn(`Redis: ${error.message}`));

export const credentials = [{ cookie: "session" }];

export async function authenticate(ctx: Context) {
  const id = ctx.request.headers.get("cookie")?.match(/(?:^|;\s*)session=([\w-]+)/)?.[1];
  const user = id && (await redis.getex(`session:${id}`, "EX", 3600));
  if (!user) throw new HttpError(401, { detail: "please sign in" });
  return { name: user };
}
