// An example module that changes each request to an upstream, and each response from it.
import type { RequestContext, ResponseContext } from "dgate";

export function requestModifier(ctx: RequestContext) {
  ctx.state.begun = performance.now();
  ctx.request.headers.set("x-demo-module", ctx.module.name);
}

export function responseModifier(ctx: ResponseContext) {
  const begun = ctx.state.begun as number;
  ctx.response.headers.set("x-demo-ms", (performance.now() - begun).toFixed(1));
}
