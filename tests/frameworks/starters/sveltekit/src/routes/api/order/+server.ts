import { env } from "cloudflare:workers";

export const POST = async ({ request }: { request: Request }) =>
  Response.json({ shop: env.SHOP, order: await request.json() });
