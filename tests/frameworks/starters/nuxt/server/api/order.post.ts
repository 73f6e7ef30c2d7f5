export default defineEventHandler(async (event) => ({
  shop: event.context.cloudflare.env.SHOP,
  order: await readBody(event),
}));
