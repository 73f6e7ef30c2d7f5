// The portal's backend, with which customers manage their own API keys. To deploy the portal, save
// your OpenAPI document as openapi.json, and run:
//
//   npm install
//   export OIDC_ISSUER=https://id.example.com OIDC_CLIENT_ID=… OIDC_CLIENT_SECRET=…
//   dgate apply -f developer-portal.yaml
//
// Then open /developer-portal/, and protect your API as developer-portal-keys.ts describes.

import { type Context, HttpError } from "dgate";
import { randomBytes } from "dgate/crypto";
import type { StateError } from "dgate/state";
import { type Customer, customers, hashKey, keyOwners, revokedKeys } from "./developer-portal-keys";

const INITIAL_PLAN = "free";
const MAX_KEYS = 5;
/** Bounds each customer's permanent revocation records. */
const MAX_KEYS_CREATED = 1000;
const MAX_NAME_LENGTH = 60;
/** Lets people and secret scanners recognize a leaked key. */
const KEY_PREFIX = "key_";
const MAX_WRITE_ATTEMPTS = 10;
const NO_STORE = { "cache-control": "no-store" };

interface Login {
  subject: string;
  issuer: string;
  email?: string;
}

export async function requestHandler(ctx: Context): Promise<Response> {
  try {
    return await dispatch(ctx);
  } catch (error) {
    const { code, message } = error as StateError;
    if (code !== "unavailable") throw error;
    throw new HttpError(503, { detail: "Key management is unavailable. Try again later.", reason: message });
  }
}

async function dispatch(ctx: Context): Promise<Response> {
  const login = currentLogin(ctx);
  const { method, headers } = ctx.request;
  const id = ctx.url.searchParams.get("id");
  if (method === "GET" && !id) return listKeys(login);

  // Other sites cannot set this header, so writes stay protected even without the `csrf` plugin.
  if (!headers.has("x-requested-with")) {
    throw new HttpError(403, { detail: "A change requires the X-Requested-With header." });
  }
  if (method === "POST" && !id) return createKey(login, await readName(ctx.request));
  if (method === "DELETE" && id) return revokeKey(login, id);
  throw new HttpError(405, { headers: { allow: id ? "DELETE" : "GET, POST" } });
}

function currentLogin({ consumer }: Context): Login {
  const claims = consumer?.metadata as { iss?: string; email?: string; email_verified?: boolean } | undefined;
  if (!consumer || !claims?.iss) throw new HttpError(401, { reason: "the route needs the oidc plugin" });
  const email = claims.email_verified === true ? claims.email : undefined;
  return { subject: consumer.name, issuer: claims.iss, email };
}

async function readName(request: Request): Promise<string> {
  const body = await request.json().catch(() => null);
  const name = typeof body?.name === "string" ? body.name.trim() : "";
  if (!name || name.length > MAX_NAME_LENGTH || /[\p{Cc}\p{Cs}]/u.test(name)) {
    throw new HttpError(400, { detail: `Enter a name of 1 to ${MAX_NAME_LENGTH} printable characters.` });
  }
  return name;
}

async function listKeys(login: Login): Promise<Response> {
  const { data } = await loadCustomer(login);
  const profile = {
    name: login.email ?? login.subject,
    plan: data.plan,
    suspended: data.suspended ?? false,
    keys: data.keys.map(({ id, name, suffix, created }) => ({ id, name, suffix, created })),
  };
  return Response.json(profile, { headers: NO_STORE });
}

async function createKey(login: Login, name: string): Promise<Response> {
  const secret = Array.from(randomBytes(32), (byte) => byte.toString(16).padStart(2, "0"));
  const key = KEY_PREFIX + secret.join("");
  const id = crypto.randomUUID();
  const hash = hashKey(key);
  await updateCustomer(login, (customer) => {
    if (customer.suspended) throw new HttpError(403, { detail: "Your access is suspended." });
    if (customer.keys.length >= MAX_KEYS) {
      throw new HttpError(409, { detail: `You can have up to ${MAX_KEYS} keys. Revoke one first.` });
    }
    customer.keys_created = (customer.keys_created ?? 0) + 1;
    if (customer.keys_created > MAX_KEYS_CREATED) {
      throw new HttpError(409, { detail: "You have created too many keys. Contact the API's operator." });
    }
    customer.keys.push({ id, name, hash, suffix: key.slice(-4), created: new Date().toISOString() });
  });
  await keyOwners.put(hash, login.subject);
  return Response.json({ id, key }, { status: 201, headers: NO_STORE });
}

/** A suspended customer can still revoke a leaked key. */
async function revokeKey(login: Login, id: string): Promise<Response> {
  const { data } = await loadCustomer(login);
  const hash = data.keys.find((key) => key.id === id)?.hash;
  if (!hash) throw new HttpError(404, { detail: "You have no such key." });
  // This write revokes the key, even if the cleanup below fails.
  await revokedKeys.put(hash, login.subject);
  await keyOwners.delete(hash);
  await updateCustomer(login, (customer) => {
    customer.keys = customer.keys.filter((key) => key.hash !== hash);
  });
  return new Response(null, { status: 204 });
}

/** A customer is stored with their first key. Until then, the version is 0. */
async function loadCustomer({ subject, issuer, email }: Login): Promise<{ data: Customer; version: number }> {
  const stored = await customers.get(subject, { consistent: true });
  if (!stored) return { data: { issuer, email, plan: INITIAL_PLAN, keys: [] }, version: 0 };
  if (stored.data.issuer !== issuer) {
    const reason = `customer ${subject} has the issuer ${stored.data.issuer}, not ${issuer}`;
    throw new HttpError(403, { detail: "This user ID is registered with another login provider.", reason });
  }
  // After a restore, the document can list keys that have since been revoked.
  const revocations = await Promise.all(stored.data.keys.map(({ hash }) => revokedKeys.get(hash)));
  const keys = stored.data.keys.filter((_, index) => !revocations[index]);
  return { data: { ...stored.data, keys }, version: stored.version };
}

/** Uses optimistic locking, so that concurrent writes cannot exceed a limit or lift a suspension. */
async function updateCustomer(login: Login, change: (customer: Customer) => void): Promise<void> {
  for (let attempt = 0; attempt < MAX_WRITE_ATTEMPTS; attempt++) {
    const { data, version } = await loadCustomer(login);
    change(data);
    try {
      await customers.put(login.subject, data, { if_version: version });
      return;
    } catch (error) {
      // After any other error, the write may have been applied.
      if ((error as StateError).code !== "conflict") throw error;
    }
  }
  throw new HttpError(409, { detail: "Your keys are being changed elsewhere. Try again." });
}
