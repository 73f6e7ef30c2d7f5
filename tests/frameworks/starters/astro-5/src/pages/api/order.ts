import type { APIRoute } from "astro";

export const POST: APIRoute = async ({ request, locals }) =>
  Response.json({ shop: locals.runtime.env.SHOP, order: await request.json() });
