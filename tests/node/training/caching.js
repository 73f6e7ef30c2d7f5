// Keeps responses by the rules of http-cache-semantics, under keys from object-hash.

import CachePolicy from "http-cache-semantics";
import hash from "object-hash";
import QuickLRU from "quick-lru";

const stored = new QuickLRU({ maxSize: 20 });

async function load(request) {
  const body = JSON.stringify({ url: request.url, at: new Date().toISOString() });
  const digest = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(body));
  const etag = `"${btoa(String.fromCharCode(...new Uint8Array(digest)))}"`;
  const headers = { etag, vary: "Accept", date: new Date().toUTCString(), "cache-control": "public, max-age=60" };
  return { body, policy: new CachePolicy(request, { status: 200, headers }) };
}

export default {
  async fetch({ url, method, headers }) {
    const request = { url: url.replace(/\d+(?=\d$)/, ""), method, headers: Object.fromEntries(headers) };
    const key = hash({ url: request.url, method });
    if (!stored.get(key)?.policy.satisfiesWithoutRevalidation(request)) stored.set(key, await load(request));
    const { body, policy } = stored.get(key);
    return new Response(body, { headers: policy.responseHeaders() });
  },
};
