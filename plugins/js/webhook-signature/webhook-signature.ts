// Authenticates webhooks by an HMAC-SHA-256 signature over `<timestamp>.<body>`, similar to Stripe's and Slack's schemes.
//
//   Webhook-Signature: t=1700000000,v1=5257a869…

import { type Authentication, type ConfigSchema, type Context, HttpError } from "dgate";
import { createHmac, timingSafeEqual } from "dgate/crypto";

export const credentials = [{ header: "webhook-signature" }];

export const configSchema = {
  description: "Authenticates webhooks by their signature.",
  type: "object",
  properties: {
    secrets: {
      type: "array",
      items: { type: "string", minLength: 1 },
      minItems: 1,
      writeOnly: true,
      description: "The accepted keys. List two during a key rotation.",
    },
    sender: { type: "string", minLength: 1, default: "webhook", description: "The name of the consumer." },
    tolerance: { type: "integer", minimum: 1, default: 300, description: "Maximum age of a signature in seconds." },
  },
  required: ["secrets"],
  additionalProperties: false,
} satisfies ConfigSchema;

interface Config {
  secrets: string[];
  sender: string;
  tolerance: number;
}

export async function authenticate(ctx: Context<Config>): Promise<Authentication> {
  const { secrets, sender, tolerance } = ctx.config;
  const signature = parse(ctx.request.headers.get("webhook-signature") ?? "");
  if (!signature) throw rejection("missing or malformed signature");
  if (Math.abs(Date.now() / 1000 - signature.time) > tolerance) throw rejection("too old, or from the future");

  // The signature covers the original bytes: JSON that was parsed and serialized again can differ.
  // The route's `max_body` limits this read. The upstream still receives the body.
  const body = new Uint8Array(await ctx.request.arrayBuffer());
  for (const secret of secrets) {
    const expected = createHmac("sha256", secret).update(`${signature.time}.`).update(body).digest();
    const matches = (value: Uint8Array) => value.length === expected.length && timingSafeEqual(value, expected);
    if (signature.values.some(matches)) return { name: sender };
  }
  throw rejection("no secret matches");
}

interface Signature {
  time: number;
  values: Uint8Array[];
}

/** Parses `t=…,v1=…`, with one `v1` for each of the sender's secrets. Other versions are ignored. */
function parse(header: string): Signature | undefined {
  let time: number | undefined;
  const values: Uint8Array[] = [];
  for (const element of header.split(",")) {
    const [, name, value] = /^ *(\w+)=([\w.-]+) *$/.exec(element) ?? [];
    if (name === "t" && /^\d{1,12}$/.test(value)) time = Number(value);
    if (name === "v1" && /^[0-9a-f]{64}$/i.test(value))
      values.push(Uint8Array.from(value.match(/../g) ?? [], (pair) => parseInt(pair, 16)));
  }
  return time !== undefined && values.length > 0 ? { time, values } : undefined;
}

/** The reason goes to the log only, because it would help attackers. */
function rejection(reason: string): HttpError {
  return new HttpError(401, { detail: "the signature is missing or invalid", reason });
}
