// Authenticates the API keys that customers create in the portal. List it on your API's service:
//
//   plugins:
//     - module/developer-portal-keys
//     - { name: rate-limit, config: { limit: 1000, period: month, plans: { pro: 100000 } } }

import { type Authentication, type ConfigSchema, type Context, type Credentials, HttpError, now } from "dgate";
import * as cache from "dgate/cache";
import { raise } from "dgate/conditions";
import { createHash, randomBytes } from "dgate/crypto";
import { collection, type Document, type StateError } from "dgate/state";

/** The request console has the same setting in console-key.js. */
const KEY_HEADER = "X-API-Key";
/** Lets people and secret scanners recognize a leaked key. */
const KEY_PREFIX = "key_";
/** A key's last use is written at most this often. */
const LAST_USE_INTERVAL_MS = 600_000;
/** A key is new for this long. */
const NEW_KEY_SECONDS = 60;
const REPLICATION_DELAYS_MS = [10, 20, 40, 80, 160, 320, 640, 1280];

export interface ApiKey {
  id: string;
  name: string;
  hash: string;
  /** The key's last characters, by which the customer can recognize it. */
  suffix: string;
  created: string;
  expires?: string;
  /** Absent in keys from the template of release 3.4, which get a status when they are first used. */
  has_status?: boolean;
}

/** All fields are optional, so that an operator can suspend somebody who has never logged in. */
export interface Customer {
  /** The OpenID provider, because a subject is unique only within one provider. */
  issuer?: string;
  /** The verified email address at sign-up. */
  email?: string;
  plan?: string;
  suspended?: boolean;
  keys?: ApiKey[];
}

/** What an operator sees of a key, and can change. */
export interface KeyStatus {
  customer: string;
  name: string;
  suffix: string;
  last_used?: string;
  revoked?: boolean;
}

/** An entry of the list in developer-portal.yaml. */
interface Plan {
  const: string;
  limits?: object;
}

interface Config {
  plans: Record<string, object>;
}

/** Customers by their OpenID subject. A key is valid only while its customer lists it. */
export const customers = collection<Customer>("developer-portal-customers");

/** An index from a key's hash to its customer's ID. */
export const keyOwners = collection<string>("developer-portal-key-owners");

/** The status of each key, by the key's ID. */
export const keyStatuses = collection<KeyStatus>("developer-portal-keys");

/** Returns the prefix, the current time in seconds, and 256 random bits. */
export function generateKey(): string {
  const seconds = Math.floor(now() / 1000).toString(16);
  return `${KEY_PREFIX}${seconds}_${randomHex(32)}`;
}

export function randomHex(bytes: number): string {
  return Array.from(randomBytes(bytes), (byte) => byte.toString(16).padStart(2, "0")).join("");
}

/** A key has 256 random bits, so it needs neither a salt nor a slow hash. */
export const hashKey = (key: string) => createHash("sha256").update(key).digest("hex");

/** An operator can revoke a key by marking or by deleting its status. */
export function isRevoked(key: ApiKey, status: Document<KeyStatus> | null): boolean {
  return status ? status.data.revoked === true : key.has_status === true;
}

/** Returns the customer's plan, which by default is the first one. */
export function planOf(customer: Customer, env: object): { name: string; limits?: object } {
  const plans = (env as { PLANS?: Plan[] }).PLANS ?? [{ const: "free" }];
  const name = customer.plan ?? plans[0].const;
  const plan = plans.find((candidate) => candidate.const === name);
  if (!plan) {
    const detail = `\`${name}\` gets the default limits: add it to developer-portal.yaml, or change the customers' plan`;
    raise("portal_unknown_plan", { summary: "a customer has a plan that no longer exists", detail });
  }
  return { name, limits: plan?.limits };
}

export const configSchema = {
  description: "Authenticates the API keys that customers create in the portal.",
  type: "object",
  properties: {
    plans: {
      description: "Overrides the plans' limits. Prefer developer-portal.yaml, because the portal shows only those.",
      type: "object",
      additionalProperties: { type: "object" },
      default: {},
    },
  },
  additionalProperties: false,
} satisfies ConfigSchema;

export const credentials = [{ header: KEY_HEADER, hide: true }] satisfies Credentials;

export async function authenticate(ctx: Context<Config>): Promise<Authentication> {
  const key = ctx.request.headers.get(KEY_HEADER);
  if (!key) throw unauthorized(`send your API key in the ${KEY_HEADER} header`);

  const hash = hashKey(key);
  const owner = (await keyOwners.get(hash)) ?? (isNew(key) ? await waitForOwner(hash) : null);
  const customer = owner && (await customers.get(owner.data));
  const stored = customer?.data.keys?.find((candidate) => candidate.hash === hash);
  const status = stored ? await keyStatuses.get(stored.id) : null;
  if (!customer || !stored || isRevoked(stored, status)) {
    throw invalidKey("the API key is unknown or has been revoked");
  }
  if (stored.expires && Date.parse(stored.expires) <= now()) throw invalidKey("the API key has expired");
  if (customer.data.suspended) {
    throw new HttpError(403, { detail: "your access is suspended", reason: `${customer.id} is suspended` });
  }

  const lastUse = Date.parse(status?.data.last_used ?? "") || 0;
  if (now() - lastUse > LAST_USE_INTERVAL_MS) ctx.waitUntil(recordUse(customer.id, stored, status));
  const { name: plan, limits } = planOf(customer.data, ctx.env);
  const metadata = { ...limits, ...ctx.config.plans[plan], plan, key_id: stored.id };
  return { name: customer.id, groups: [plan], metadata };
}

function isNew(key: string): boolean {
  const seconds = Number.parseInt(key.slice(KEY_PREFIX.length), 16);
  return Math.abs(now() / 1000 - seconds) <= NEW_KEY_SECONDS;
}

/**
 * In a cluster, a new key may not have reached this node yet. Anybody can forge a key's time, so this waits for the
 * local replica instead of asking the leader.
 */
async function waitForOwner(hash: string): Promise<Document<string> | null> {
  for (const delay of REPLICATION_DELAYS_MS) {
    await new Promise((resolve) => setTimeout(resolve, delay));
    const owner = await keyOwners.get(hash);
    if (owner) return owner;
  }
  return null;
}

/** The write is conditional, so that it cannot undo a revocation. */
async function recordUse(customer: string, key: ApiKey, status: Document<KeyStatus> | null): Promise<void> {
  try {
    // Of a burst of requests, only the first one writes.
    if ((await cache.increment(`developer-portal-use:${key.id}`, { ttl: "1m" })) > 1) return;
    const data = { customer, name: key.name, suffix: key.suffix, last_used: new Date(now()).toISOString() };
    await keyStatuses.put(key.id, data, { if_version: status?.version ?? 0 });
  } catch (error) {
    if ((error as StateError).code !== "conflict") console.warn(`cannot record the use of key ${key.id}: ${error}`);
  }
}

function unauthorized(detail: string): HttpError {
  return new HttpError(401, { detail, headers: { "www-authenticate": 'Key realm="api"' } });
}

/** The challenge lets the request console distinguish this response from the application's own 401. */
function invalidKey(detail: string): HttpError {
  return new HttpError(401, { detail, headers: { "www-authenticate": 'Key realm="api", error="invalid_key"' } });
}
