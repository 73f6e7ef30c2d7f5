// An example module that responds to requests itself, so its route needs no service.
import type { HandlerContext } from "dgate";

export const position = "last";

export function requestHandler(ctx: HandlerContext) {
  const name = ctx.params.name;
  return { message: `hello ${name}`, path: ctx.url.pathname, id: ctx.id };
}
