// Sends requests through the files that production gets, with mocks in place of the services.

import { expect, gateway, type ProjectOptions, test, upstream } from "dgate/test";

const SITE = "https://saas.example.com";
const STRIPE_WEBHOOK_SECRET = "whsec_test";

const keyOf = (name: string) => `the-test-key-of-${name}`;
const as = (name: string) => ({ headers: { apikey: keyOf(name) } });

function edge(options: Partial<ProjectOptions> = {}) {
  return gateway({
    project: "../gateway",
    overlay: "../overlays/production.yaml",
    namespace: "saas",
    consumers: [
      { name: "ann", metadata: { tenant: "acme" }, credentials: [{ key: keyOf("ann") }] },
      { name: "bob", groups: ["pro"], metadata: { tenant: "globex" }, credentials: [{ key: keyOf("bob") }] },
    ],
    ...options,
    variables: { LOGIN_SECRET: "test", STRIPE_WEBHOOK_SECRET, ...options.variables },
  });
}

test("the API needs a key, and the key selects the tenant", async () => {
  const api = upstream();
  const gw = edge({ services: { api } });
  expect((await gw.fetch(`${SITE}/v1/items`)).status).toBe(401);
  await gw.fetch(`${SITE}/v1/items`, { headers: { apikey: keyOf("ann"), "x-tenant": "globex" } });
  expect(api.requests.map(({ headers }) => headers.get("x-tenant"))).toEqual(["acme"]);
});

test("reports need a paid plan", async () => {
  const gw = edge({ services: { api: upstream() } });
  expect((await gw.fetch(`${SITE}/v1/reports/sales`, as("ann"))).status).toBe(403);
  expect((await gw.fetch(`${SITE}/v1/reports/sales`, as("bob"))).status).toBe(200);
});

test("customers see their plan", async () => {
  const response = await edge().fetch(`${SITE}/account`, as("bob"));
  expect(await response.json()).toEqual({ name: "bob", plan: "pro" });
});

test("the console sends a browser to the login", async () => {
  const provider = upstream((): Response => {
    const issuer = provider.url;
    return Response.json({
      issuer,
      authorization_endpoint: `${issuer}/authorize`,
      token_endpoint: `${issuer}/token`,
      jwks_uri: `${issuer}/keys`,
    });
  });
  const gw = edge({ variables: { LOGIN_ISSUER: provider.url } });
  const response = await gw.fetch(`${SITE}/console/`, { headers: { accept: "text/html" } });
  expect(response.headers.get("location")).toContain(`${provider.url}/authorize?`);
});

async function stripeSignature(body: string, secret: string) {
  const time = Math.floor(Date.now() / 1000);
  const bytes = (text: string) => new TextEncoder().encode(text);
  const key = await crypto.subtle.importKey("raw", bytes(secret), { name: "HMAC", hash: "SHA-256" }, false, ["sign"]);
  const signature = new Uint8Array(await crypto.subtle.sign("HMAC", key, bytes(`${time}.${body}`)));
  const hex = Array.from(signature, (byte) => byte.toString(16).padStart(2, "0")).join("");
  return `t=${time},v1=${hex}`;
}

test("only Stripe's webhooks are accepted", async () => {
  const gw = edge();
  const body = JSON.stringify({ id: "evt_1", type: "invoice.paid" });
  const send = async (secret: string) => {
    const headers = { "stripe-signature": await stripeSignature(body, secret) };
    return (await gw.fetch(`${SITE}/webhooks/stripe`, { method: "POST", headers, body })).status;
  };
  expect(await send("whsec_wrong")).toBe(401);
  expect(await send(STRIPE_WEBHOOK_SECRET)).toBe(202);
});
