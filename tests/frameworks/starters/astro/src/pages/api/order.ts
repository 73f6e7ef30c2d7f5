import { env } from "cloudflare:workers";
import type { APIRoute } from "astro";

export const POST: APIRoute = async ({ request }) => Response.json({ shop: env.SHOP, order: await request.json() });
