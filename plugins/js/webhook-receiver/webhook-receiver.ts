// Receives GitHub-style webhooks: verifies the signature, stores each delivery once, responds immediately, and then posts a chat notification.

import type { Context } from "dgate";

interface Env {
  WEBHOOK_SECRET: string;
  CHAT_URL: string;
  DELIVERIES: KVNamespace;
}

/** How long a delivery is stored, and therefore how long duplicates are detected. */
const RETENTION_SECONDS = 3 * 24 * 3600;

export default {
  async fetch(request: Request, env: Env, ctx: Context): Promise<Response> {
    if (request.method !== "POST") return new Response(null, { status: 405, headers: { allow: "POST" } });

    // The signature covers the original bytes: JSON that was parsed and serialized again can differ.
    const body = await request.arrayBuffer();
    const [, signature] = /^sha256=([0-9a-f]{64})$/.exec(request.headers.get("x-hub-signature-256") ?? "") ?? [];
    if (!signature || !(await verify(env.WEBHOOK_SECRET, signature, body))) {
      return Response.json({ error: "the signature is missing or invalid" }, { status: 401 });
    }

    // Deduplicate by signature, because it identifies the body and the delivery ID header is unsigned.
    if ((await env.DELIVERIES.get(signature)) !== null) return Response.json({ duplicate: true });
    const event = (request.headers.get("x-github-event") ?? "unknown").slice(0, 64);
    await env.DELIVERIES.put(signature, body, { expirationTtl: RETENTION_SECONDS, metadata: { event } });

    // Senders wait only a few seconds, so slow work runs after the response.
    ctx.waitUntil(notify(env.CHAT_URL, event));
    return Response.json({ duplicate: false }, { status: 202 });
  },
};

/** `crypto.subtle.verify` compares in constant time. */
async function verify(secret: string, hex: string, body: ArrayBuffer): Promise<boolean> {
  const algorithm = { name: "HMAC", hash: "SHA-256" };
  const key = await crypto.subtle.importKey("raw", new TextEncoder().encode(secret), algorithm, false, ["verify"]);
  const signature = Uint8Array.from(hex.match(/../g) ?? [], (pair) => parseInt(pair, 16));
  return crypto.subtle.verify("HMAC", key, signature, body);
}

/** Posts the chat notification. Errors are only logged, because the response has already been sent. */
async function notify(url: string, event: string): Promise<void> {
  const response = await fetch(url, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ text: `New event: ${event}` }),
    signal: AbortSignal.timeout(5000),
  });
  if (!response.ok) throw new Error(`the chat responded with ${response.status}`);
}
