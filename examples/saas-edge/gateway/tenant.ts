// Tells the API which tenant a key belongs to. The plugin must be listed after `key-auth`.

import { HttpError, type RequestModifier } from "dgate";

export const identityHeaders = ["x-tenant"];

export const requestModifier: RequestModifier = (ctx) => {
  const tenant = (ctx.consumer?.metadata as { tenant?: unknown } | undefined)?.tenant;
  if (typeof tenant !== "string") throw new HttpError(403, { detail: "this key belongs to no tenant" });
  ctx.request.headers.set("x-tenant", tenant);
};
