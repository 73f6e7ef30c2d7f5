// Verifies a webhook with Stripe's SDK and the secret in `env`. It is the largest module of the project scenarios.

import Stripe from "stripe";

const stripe = new Stripe("sk_test_unused");

export default {
  async fetch(request: Request, env: { SECRET: string }): Promise<Response> {
    const signature = request.headers.get("Stripe-Signature") ?? "";
    const { type } = await stripe.webhooks.constructEventAsync(await request.text(), signature, env.SECRET);
    return Response.json({ type });
  },
};
