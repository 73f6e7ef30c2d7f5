// Authenticates the API keys that customers create in the portal. List it on your API's service:
//
//   plugins:
//     - { name: module/developer-portal-keys, config: { plans: { pro: { monthly: 100000 } } } }
//     - { name: rate-limit, config: { limit: 1000, period: month, by: consumer, limit_from: monthly } }

import { type Authentication, type ConfigSchema, type Context, type Credentials, HttpError } from "dgate";
import { createHash } from "dgate/crypto";
import { collection } from "dgate/state";

/** The request console has the same setting in reference.js. */
const KEY_HEADER = "X-API-Key";

export interface ApiKey {
  id: string;
  name: string;
  hash: string;
  /** The key's last characters, by which the customer can recognize it. */
  suffix: string;
  created: string;
}

export interface Customer {
  /** The OpenID provider, because a subject is unique only within one provider. */
  issuer: string;
  /** The verified email address at sign-up. */
  email?: string;
  plan: string;
  suspended?: boolean;
  keys: ApiKey[];
  /** How many keys the customer has created, including revoked keys. */
  keys_created?: number;
}

interface Config {
  plans: Record<string, object>;
}

/** Customers by their OpenID subject. A key is valid only while its customer lists it. */
export const customers = collection<Customer>("developer-portal-customers");

/** An index from a key's hash to its customer's ID. */
export const keyOwners = collection<string>("developer-portal-key-owners");

/**
 * The customer's ID for each revoked key's hash. `dgate restore` overwrites customers but deletes
 * no documents, so these records survive it. They never expire, because a restored customer can
 * list a revoked key indefinitely.
 */
export const revokedKeys = collection<string>("developer-portal-revoked-keys");

/** A key has 256 random bits, so it needs neither a salt nor a slow hash. */
export const hashKey = (key: string) => createHash("sha256").update(key).digest("hex");

export const configSchema = {
  description: "Authenticates the API keys that customers create in the portal.",
  type: "object",
  properties: {
    plans: {
      description: "The consumer metadata for each plan, such as the limit that `limit_from` reads.",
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
  const owner = await keyOwners.get(hash);
  const customer = owner && (await customers.get(owner.data));
  const stored = customer?.data.keys.find((candidate) => candidate.hash === hash);
  if (!customer || !stored || (await revokedKeys.get(hash))) {
    throw unauthorized("the API key is unknown or has been revoked");
  }

  const { plan, suspended } = customer.data;
  if (suspended) {
    throw new HttpError(403, { detail: "your access is suspended", reason: `${customer.id} is suspended` });
  }
  return { name: customer.id, groups: [plan], metadata: { ...ctx.config.plans[plan], plan, key_id: stored.id } };
}

function unauthorized(detail: string): HttpError {
  return new HttpError(401, { detail, headers: { "www-authenticate": 'Key realm="api"' } });
}
