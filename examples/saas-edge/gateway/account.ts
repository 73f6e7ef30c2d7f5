// Shows customers their own account, without using their quota.

import type { RequestHandler } from "dgate";

const PAID_PLANS = ["enterprise", "pro"];

export const position = "last";

export const requestHandler: RequestHandler = (ctx) => {
  const plan = PAID_PLANS.find((name) => ctx.consumer?.groups.includes(name)) ?? "free";
  return Response.json({ name: ctx.consumer?.name, plan });
};
