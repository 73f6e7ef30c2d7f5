// Adds a line to the <head> of every HTML page while the page streams, without holding it in memory. Other
// content passes unchanged.

import type { Context } from "dgate";

const INSERT = '<script src="/assets/consent.js" defer></script>';

export function requestModifier(ctx: Context): void {
  // Ask for a complete page, because a range of the original would not fit the changed page. An uncompressed one
  // needs no time for decoding.
  ctx.request.headers.set("accept-encoding", "identity");
  ctx.request.headers.delete("range");
}

export function responseModifier(ctx: Context): Response | void {
  const { body, headers, status } = ctx.response;
  const type = headers.get("content-type") ?? "";
  // HTMLRewriter supports only charsets that extend ASCII.
  const html = /^text\/html *(;|$)/i.test(type) && !/utf-16|iso-2022/i.test(type);
  if (!html || !body || status === 206 || headers.has("content-encoding")) return;

  headers.delete("accept-ranges");
  return new HTMLRewriter().on("head", new AppendOnce(INSERT)).transform(ctx.response);
}

/** A handler with state, so each page needs its own. */
class AppendOnce {
  private done = false;

  constructor(private readonly html: string) {}

  element(element: Element): void {
    element.onEndTag((tag) => {
      // An element without its own end tag ends with that of its parent.
      if (this.done || tag.name !== "head") return;
      tag.before(this.html, { html: true });
      this.done = true;
    });
  }
}
