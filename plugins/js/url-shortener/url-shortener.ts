// A URL shortener. `POST {"url": "https://…"}` creates a link, and `GET /s/{id}` redirects and counts the hit. Links are stored in the `links` collection.

import { type Context, HttpError } from "dgate";
import { createHash } from "dgate/crypto";
import { collection, type Document, type StateError } from "dgate/state";

/** A document in the `links` collection. */
export interface Link {
  url: string;
  hits: number;
}

const links = collection<Link>("links");

export const position = "last";

export async function requestHandler(ctx: Context): Promise<Response> {
  if (ctx.params.id === undefined) {
    if (ctx.request.method !== "POST") throw new HttpError(405, { headers: { allow: "POST" } });
    return shorten(ctx);
  }
  if (ctx.request.method !== "GET" && ctx.request.method !== "HEAD")
    throw new HttpError(405, { headers: { allow: "GET, HEAD" } });
  return follow(ctx, ctx.params.id);
}

async function shorten(ctx: Context): Promise<Response> {
  const url = parseTargetUrl(await ctx.request.text());
  if (!url) throw new HttpError(400, { detail: "the body must be JSON with an absolute http or https `url`" });

  // The ID is a prefix of the URL's hash, so the same URL always gets the same link. On a collision, a longer prefix is used. `if_version: 0` prevents concurrent requests from overwriting each other.
  const hash = createHash("sha256").update(url).digest("base64url");
  for (let length = 7; length <= hash.length; length++) {
    const id = hash.slice(0, length);
    const link: Document<Link> = (await links.get(id)) ?? (await create(id, url));
    if (link.data.url === url)
      return Response.json({ id, url, short: `${ctx.url.origin}${ctx.url.pathname}/${id}` }, { status: 201 });
  }
  throw new Error("two URLs have the same SHA-256");
}

async function create(id: string, url: string): Promise<Document<Link>> {
  try {
    return await links.put(id, { url, hits: 0 }, { if_version: 0 });
  } catch (error) {
    const other = (error as StateError).code === "conflict" ? await links.get(id) : null;
    if (!other) throw error;
    return other;
  }
}

async function follow(ctx: Context, id: string): Promise<Response> {
  const link = await links.get(id);
  if (!link) throw new HttpError(404, { detail: "unknown link" });
  if (ctx.request.method === "GET") ctx.waitUntil(countHit(id)); // the response does not wait for the counter
  return new Response(null, { status: 302, headers: { location: link.data.url, "cache-control": "no-store" } });
}

/** Increments the hit count. Retries after conflicts are limited, because a few lost hits are harmless. */
async function countHit(id: string): Promise<void> {
  for (let attempt = 0; attempt < 5; attempt++) {
    const link = await links.get(id);
    if (!link) return;
    try {
      await links.put(id, { ...link.data, hits: link.data.hits + 1 }, { if_version: link.version });
      return;
    } catch (error) {
      if ((error as StateError).code !== "conflict") throw error;
    }
  }
}

/** Returns the normalized URL from a request body, or undefined if it is not a valid HTTP(S) URL. */
function parseTargetUrl(body: string): string | undefined {
  try {
    const { url } = JSON.parse(body) as { url?: unknown };
    if (typeof url !== "string") return undefined;
    const parsed = new URL(url);
    return ["http:", "https:"].includes(parsed.protocol) ? parsed.href : undefined;
  } catch {
    return undefined;
  }
}
