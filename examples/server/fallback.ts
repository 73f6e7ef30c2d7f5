// Serves an empty list while the upstream fails, times out, or has an open circuit breaker.
import type { Context } from "dgate";

export const position = "listed";

export async function requestHandler(ctx: Context): Promise<Response> {
  const response = await ctx.next();
  if (response.status < 500) return response;
  return Response.json({ orders: [], degraded: true, upstreamStatus: response.status });
}
