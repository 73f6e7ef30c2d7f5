// Looks up the tenant for the request's host in PostgreSQL, and sends its plan to the upstream.

import { HttpError } from "dgate";
import postgres from "postgres";

const sql = postgres(process.env.DATABASE_URL!, { max: 4 });

export const identityHeaders = ["x-plan"];

// Unauthenticated clients cause no query.
export const position = "after-auth";

export async function requestModifier(ctx: Context) {
  const [tenant] = await sql`select plan from tenants where host = ${ctx.url.hostname}`;
  if (!tenant) throw new HttpError(404, { detail: "unknown tenant" });
  ctx.request.headers.set("x-plan", tenant.plan);
}
