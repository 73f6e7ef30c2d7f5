// Tells the API which tenant a key belongs to.

import { HttpError, type RequestModifier } from "dgate";

export const position = "after-auth";

export const identityHeaders = ["x-tenant"];

export const requestModifier: RequestModifier = (ctx) => {
  const tenant = (ctx.consumer?.metadata as { tenant?: unknown } | undefined)?.tenant;
  if (typeof tenant !== "string") throw new HttpError(403, { detail: "this key belongs to no tenant" });
  ctx.request.headers.set("x-tenant", tenant);
};
