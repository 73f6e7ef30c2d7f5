// Normalizes the URL, finds its route with path-to-regexp, and chooses a format and a language.

import Negotiator from "negotiator";
import normalizeUrl from "normalize-url";
import { compile, match } from "path-to-regexp";

const PATHS = ["/users/:id", "/files{/*path}", "/docs/:lang{/:page}", "/packages/router/:shop/:item"];
const routes = PATHS.map((path) => match(path, { decode: decodeURIComponent }));
const link = compile("/shops/:shop/items/:item", { encode: encodeURIComponent });

export default {
  fetch(request) {
    const url = new URL(normalizeUrl(request.url));
    const found = routes.map((route) => route(url.pathname)).find(Boolean);
    if (!found) return new Response("not found", { status: 404 });
    const negotiator = new Negotiator({ headers: Object.fromEntries(request.headers) });
    return Response.json({
      link: link(found.params),
      query: Object.fromEntries(url.searchParams),
      type: negotiator.mediaType(["application/json", "text/html"]),
      language: negotiator.language(["de", "en", "fr"]),
    });
  },
};
