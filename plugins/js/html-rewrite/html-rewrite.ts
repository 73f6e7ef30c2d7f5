// Appends a script to the `<head>` of every HTML page while streaming, without buffering the page. Other content passes through unchanged.

import type { Context } from "dgate";

const INSERT = '<script src="/assets/consent.js" defer></script>';

export const position = "after-auth";

export function requestModifier(ctx: Context): void {
  // Request the complete page, because byte ranges of the original do not match the rewritten page. Requesting it uncompressed avoids decoding it.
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

/** Appends HTML to the first `<head>`. The handler is stateful, so each page needs a new instance. */
class AppendOnce {
  private done = false;

  constructor(private readonly html: string) {}

  element(element: Element): void {
    element.onEndTag((tag) => {
      // If the element has no end tag, this callback receives its parent's end tag.
      if (this.done || tag.name !== "head") return;
      tag.before(this.html, { html: true });
      this.done = true;
    });
  }
}
