// Module sources for the plugin benchmark scenarios. functions/plugins.lua implements the same logic for nginx.

const CHAIN = {
  blocklist: `
    import * as cache from "dgate/cache";
    export async function requestModifier(ctx) {
      if (await cache.get("blocked:" + ctx.client.ip)) return new Response(null, { status: 403 });
    }
    export async function responseModifier(ctx) {
      if (ctx.response.status === 403) await cache.increment("denials:" + ctx.client.ip, { ttl: "5m" });
    }`,
  session: `
    import * as cache from "dgate/cache";
    import { createHmac } from "dgate/crypto";
    export async function authenticate({ request }) {
      const match = /^Bearer (.+)$/.exec(request.headers.get("authorization") ?? "");
      if (!match) return;
      const digest = createHmac("sha1", "pepper").update(match[1]).digest("base64");
      let user = await cache.get(digest);
      if (!user) {
        user = { id: "app", scopes: ["orders", "stock"], tier: "pro" };
        await cache.set(digest, user, { ttl: "1h" });
      }
      request.headers.delete("authorization");
      return { name: user.id, groups: user.scopes, metadata: { tier: user.tier } };
    }`,
  region: `
    export function requestModifier(ctx) {
      const region = ctx.query.get("region") ?? "";
      if (!/^[a-z]+$/.test(region)) return new Response(null, { status: 400 });
      ctx.request.headers.set("x-req", region);
    }`,
  experiment: `
    export function requestModifier(ctx) {
      const match = /(?:^|; )group=([a-z]+)/.exec(ctx.request.headers.get("cookie") ?? "");
      ctx.state.group = match ? match[1] : "control";
      ctx.request.headers.set("x-group", ctx.state.group);
    }
    export function responseModifier(ctx) {
      ctx.response.headers.set("x-group", ctx.state.group);
    }`,
  hardening: `
    export function responseModifier(ctx) {
      ctx.response.headers.set("referrer-policy", "no-referrer");
      ctx.response.headers.set("x-content-type-options", "nosniff");
      ctx.response.headers.delete("x-runtime");
    }`,
};

/** Rewrites a module of `CHAIN` to use the synchronous cache, which is what Lua has. */
function withSynchronousCache(source: string): string {
  return source.replaceAll("async function", "function").replaceAll(/await cache\.(\w+)/g, "cache.$1Sync");
}

/** Module sources by name, in the order of the route's `plugins`. */
export const PLUGINS = {
  chain: CHAIN,
  "chain-sync": Object.fromEntries(Object.entries(CHAIN).map(([name, source]) => [name, withSynchronousCache(source)])),
  middleware: {
    worker: `
      export const position = "listed";
      export default {
        async fetch(original, env, ctx) {
          const request = new Request(original);
          request.headers.set("x-req", "1");
          const received = await ctx.next(request);
          const response = new Response(received.body, received);
          response.headers.set("x-res", "1");
          return response;
        },
      };`,
  },
};
