// The portal's backend, with which customers manage their own API keys. To deploy the portal, save
// your OpenAPI document as openapi.json, and run:
//
//   npm install
//   export OIDC_ISSUER=https://id.example.com OIDC_CLIENT_ID=… OIDC_CLIENT_SECRET=…
//   dgate apply -f developer-portal.yaml
//
// Then open /developer-portal/, and protect your API as developer-portal-keys.ts describes.

import { type Context, HttpError, now } from "dgate";
import type { StateError } from "dgate/state";
import { type QuotaUsage, quotas } from "dgate/usage";
import {
  type ApiKey,
  type Customer,
  customers,
  generateKey,
  hashKey,
  isRevoked,
  keyOwners,
  keyStatuses,
  planOf,
  randomHex,
} from "./developer-portal-keys";

const MAX_KEYS = 5;
const MAX_NAME_LENGTH = 60;
const MAX_LIFETIME_DAYS = 3650;
const DAY_MS = 86_400_000;
const MAX_WRITE_ATTEMPTS = 10;
const NO_STORE = { "cache-control": "no-store" };

interface Login {
  subject: string;
  issuer: string;
  email?: string;
}

interface KeyRequest {
  name: string;
  /** By default, a key does not expire. */
  expires?: string;
}

type SignedUpCustomer = Customer & { keys: ApiKey[] };

export const position = "last";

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
  if (method === "GET" && !id) return showAccount(login, ctx.env);

  // Other sites cannot set this header, so writes stay protected even without the `csrf` plugin.
  if (!headers.has("x-requested-with")) {
    throw new HttpError(403, { detail: "A change requires the X-Requested-With header." });
  }
  if (method === "POST" && !id) return createKey(login, ctx.env, await readKeyRequest(ctx.request));
  if (method === "DELETE" && id) return revokeKey(login, ctx.env, id);
  throw new HttpError(405, { headers: { allow: id ? "DELETE" : "GET, POST" } });
}

function currentLogin({ consumer }: Context): Login {
  const claims = consumer?.metadata as { iss?: string; email?: string; email_verified?: boolean } | undefined;
  if (!consumer || !claims?.iss) throw new HttpError(401, { reason: "the route needs the oidc plugin" });
  const email = claims.email_verified === true ? claims.email : undefined;
  return { subject: consumer.name, issuer: claims.iss, email };
}

async function readKeyRequest(request: Request): Promise<KeyRequest> {
  const body = await request.json().catch(() => null);
  const name = typeof body?.name === "string" ? body.name.trim() : "";
  if (!name || name.length > MAX_NAME_LENGTH || /[\p{Cc}\p{Cs}]/u.test(name)) {
    throw new HttpError(400, { detail: `Enter a name of 1 to ${MAX_NAME_LENGTH} printable characters.` });
  }
  const days = body.expires_in_days;
  if (days === undefined) return { name };
  if (!Number.isInteger(days) || days < 1 || days > MAX_LIFETIME_DAYS) {
    throw new HttpError(400, { detail: `Set expires_in_days to a whole number from 1 to ${MAX_LIFETIME_DAYS}.` });
  }
  return { name, expires: new Date(now() + days * DAY_MS).toISOString() };
}

/** The first visit stores the customer, so that an operator can find them before they have a key. */
async function showAccount(login: Login, env: object): Promise<Response> {
  const { data, version } = await loadCustomer(login, env);
  if (version === 0) await updateCustomer(login, env, () => {});
  const plan = planOf(data, env);
  const account = {
    id: login.subject,
    name: login.email ?? login.subject,
    plan: plan.name,
    suspended: data.suspended ?? false,
    keys: await Promise.all(data.keys.map(describeKey)),
    usage: await readUsage(login, plan),
  };
  return Response.json(account, { headers: NO_STORE });
}

async function describeKey({ id, name, suffix, created, expires }: ApiKey): Promise<object> {
  const status = await keyStatuses.get(id);
  return { id, name, suffix, created, expires, last_used: status?.data.last_used };
}

/** Omits the quotas of unrelated routes, which neither depend on the plan nor have been used. */
async function readUsage(login: Login, plan: { name: string; limits?: object }): Promise<Partial<QuotaUsage>[]> {
  const source = "module/developer-portal-keys";
  const all = await quotas({ source, name: login.subject, groups: [plan.name], metadata: plan.limits });
  const relevant = all.filter((quota) => quota.hasPlans || quota.limitFrom !== null || quota.used > 0);
  return relevant.map(({ budget, count, period, used, limit, enforced, resetsAt }) => ({
    budget,
    count,
    period,
    used,
    limit,
    enforced,
    resetsAt,
  }));
}

async function createKey(login: Login, env: object, { name, expires }: KeyRequest): Promise<Response> {
  checkMayCreateKey((await loadCustomer(login, env)).data);
  const key = generateKey();
  const id = randomHex(8);
  const hash = hashKey(key);
  const suffix = key.slice(-4);
  const created = new Date(now()).toISOString();
  // This write comes first, because a listed key without a status counts as revoked.
  await keyStatuses.put(id, { customer: login.subject, name, suffix });
  try {
    await updateCustomer(login, env, (customer) => {
      checkMayCreateKey(customer);
      customer.keys.push({ id, name, hash, suffix, created, expires, has_status: true });
    });
  } catch (error) {
    await keyStatuses.delete(id);
    throw error;
  }
  // This write comes last, so a node that has received it also has the other two.
  await keyOwners.put(hash, login.subject);
  return Response.json({ id, key }, { status: 201, headers: NO_STORE });
}

function checkMayCreateKey(customer: SignedUpCustomer): void {
  if (customer.suspended) throw new HttpError(403, { detail: "Your access is suspended." });
  if (customer.keys.length >= MAX_KEYS) {
    throw new HttpError(409, { detail: `You can have up to ${MAX_KEYS} keys. Revoke one first.` });
  }
}

/** A suspended customer can still revoke a leaked key. */
async function revokeKey(login: Login, env: object, id: string): Promise<Response> {
  const { data } = await loadCustomer(login, env);
  const hash = data.keys.find((key) => key.id === id)?.hash;
  if (!hash) throw new HttpError(404, { detail: "You have no such key." });
  // This write revokes the key, even if the cleanup below fails or a restore undoes it.
  await updateCustomer(login, env, (customer) => {
    customer.keys = customer.keys.filter((key) => key.id !== id);
  });
  await Promise.all([keyOwners.delete(hash), keyStatuses.delete(id)]);
  return new Response(null, { status: 204 });
}

/** Returns the customer without the keys that an operator has revoked. The version of a new customer is 0. */
async function loadCustomer(login: Login, env: object): Promise<{ data: SignedUpCustomer; version: number }> {
  const { subject, issuer, email } = login;
  const stored = await customers.get(subject, { consistent: true });
  const data = { issuer, email, plan: planOf({}, env).name, keys: [], ...stored?.data };
  if (data.issuer !== issuer) {
    const reason = `customer ${subject} has the issuer ${data.issuer}, not ${issuer}`;
    throw new HttpError(403, { detail: "This user ID is registered with another login provider.", reason });
  }
  const statuses = await Promise.all(data.keys.map(({ id }) => keyStatuses.get(id)));
  data.keys = data.keys.filter((key, index) => !isRevoked(key, statuses[index]));
  return { data, version: stored?.version ?? 0 };
}

/** Uses optimistic locking, so that concurrent writes cannot exceed a limit or lift a suspension. */
async function updateCustomer(login: Login, env: object, change: (customer: SignedUpCustomer) => void): Promise<void> {
  for (let attempt = 0; attempt < MAX_WRITE_ATTEMPTS; attempt++) {
    const { data, version } = await loadCustomer(login, env);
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
