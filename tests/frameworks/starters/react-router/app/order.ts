import { env } from "cloudflare:workers";

export const action = async ({ request }: { request: Request }) =>
  Response.json({ shop: env.SHOP, order: await request.json() });
