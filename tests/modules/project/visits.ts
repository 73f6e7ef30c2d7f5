import type { HandlerContext } from "dgate";
import { collection } from "dgate/state";

export async function requestHandler(ctx: HandlerContext) {
  const visits = collection("visits");
  await visits.put("last", ctx.env.REGION);
  return Response.json({
    greeting: (await visits.get("greeting"))?.data,
    region: ctx.env.REGION,
    token: ctx.env.TOKEN,
  });
}
