// Usage: sender.ts URL PROVIDER SECRET AGE_SECONDS. Signs one event with the provider's library, posts it, and prints
// the response's status.

import { Webhooks } from "@octokit/webhooks";
import { Webhook } from "standardwebhooks";
import Stripe from "stripe";
import { Webhook as SvixWebhook } from "svix";

const [url, provider, secret, age] = process.argv.slice(2);
const id = `evt_${provider}`;
const date = new Date(Date.now() - Number(age) * 1000);
const timestamp = Math.floor(date.getTime() / 1000);
// Parsing and serializing this JSON would change its bytes.
const payload = `{ "id": "${id}",\r\n "amount": 1.0, "name": "Zoë \\u00e9 🍵" }`;

const signers: Record<string, () => Promise<Record<string, string>>> = {
  github: async () => ({
    "x-github-delivery": id,
    "x-github-event": "push",
    "x-hub-signature-256": await new Webhooks({ secret }).sign(payload),
  }),
  stripe: async () => ({
    "stripe-signature": Stripe.webhooks.generateTestHeaderString({ payload, secret, timestamp }),
  }),
  standard: async () => ({
    "webhook-id": id,
    "webhook-timestamp": String(timestamp),
    "webhook-signature": new Webhook(secret).sign(id, date, payload),
  }),
  svix: async () => ({
    "svix-id": id,
    "svix-timestamp": String(timestamp),
    "svix-signature": new SvixWebhook(secret).sign(id, date, payload),
  }),
};

const headers = { "content-type": "application/json", ...(await signers[provider]()) };
const response = await fetch(url, { method: "POST", headers, body: payload });
process.stdout.write(String(response.status));
