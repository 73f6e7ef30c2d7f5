// Sends a percentage of clients to a canary version, which is the service's last URL. The assignment is sticky, based on the consumer or a cookie, and testers can override it with a header. If the canary is down, the retry uses the stable version.

import type { Context } from "dgate";

/** The percentage of clients that are assigned to the canary. */
const PERCENT = 10;
const COOKIE = "canary";
/** Testers send `always` or `never`. */
const HEADER = "x-canary";
const COOKIE_MAX_AGE_SECONDS = 7 * 24 * 3600;

export function requestModifier(ctx: Context): void {
  // An unauthenticated client is identified by a random ID in a cookie.
  const existingId = ctx.consumer?.name ?? readClientId(ctx.request.headers.get("cookie") ?? "");
  const id = existingId ?? crypto.randomUUID();
  if (existingId === undefined) ctx.state.canaryId = id;

  const override = ctx.request.headers.get(HEADER);
  ctx.state.canary = override === "always" || (override !== "never" && bucket(id) < PERCENT);
}

export function fetchUpstream(ctx: Context): string | undefined {
  const urls = ctx.service?.urls ?? [];
  if (urls.length < 2) return undefined;
  // Leave later retries to the load balancer, which can fail over to the backup endpoints.
  if (ctx.service?.backups && ctx.attempt >= 2) return undefined;
  const [canary, ...stable] = urls.toReversed();
  if (ctx.state.canary && ctx.attempt === 0) return canary;
  return stable[(bucket(ctx.id) + ctx.attempt) % stable.length];
}

export function responseModifier(ctx: Context): void {
  const { headers } = ctx.response;
  const { canary, canaryId } = ctx.state;
  if (typeof canaryId === "string") {
    headers.append(
      "set-cookie",
      `${COOKIE}=${canaryId}; Path=/; Max-Age=${COOKIE_MAX_AGE_SECONDS}; HttpOnly; SameSite=Lax`,
    );
    headers.append("vary", "Cookie"); // shared caches must not serve this cookie to other clients
  }
  headers.set("x-version", canary ? "canary" : "stable");
}

/** Returns the client ID from a `Cookie` header, if it looks like a UUID. */
function readClientId(header: string): string | undefined {
  for (const pair of header.split(";")) {
    const [name, value] = pair.trim().split("=", 2);
    if (name === COOKIE && value !== undefined && /^[0-9a-f-]{36}$/.test(value)) return value;
  }
  return undefined;
}

/** Hashes a string to a number from 0 to 99 with FNV-1a. Exported for the tests. */
export function bucket(text: string): number {
  let h = 2166136261;
  for (let i = 0; i < text.length; i++) h = Math.imul(h ^ text.charCodeAt(i), 16777619);
  return ((h ^ (h >>> 15)) >>> 0) % 100;
}
