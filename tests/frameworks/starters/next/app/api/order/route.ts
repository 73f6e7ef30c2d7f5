import { getCloudflareContext } from "@opennextjs/cloudflare";

export async function POST(request: Request) {
  return Response.json({ shop: getCloudflareContext().env.SHOP, order: await request.json() });
}
