// A Hono application that validates an order with zod.

import { Hono } from "hono";
import * as z from "zod";

const Line = z.object({ sku: z.string().min(2), count: z.int().positive(), cents: z.int().nonnegative() });
const Order = z.object({ email: z.email(), currency: z.enum(["EUR", "USD"]), lines: z.array(Line).min(1) });

const app = new Hono();

app.get("/shops/:shop/orders", (c) => c.json([]));

app.post("/shops/:shop/orders", async (c) => {
  const order = Order.safeParse(await c.req.json());
  if (!order.success) return c.json({ issues: order.error.issues }, 400);
  const { currency, lines } = order.data;
  const total = lines.reduce((sum, { count, cents }) => sum + count * cents, 0);
  return c.json({ shop: c.req.param("shop"), currency, total });
});

export default { fetch: app.fetch };
