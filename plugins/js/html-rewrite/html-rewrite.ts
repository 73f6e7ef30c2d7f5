// Adds a line to the <head> of every HTML page while the page streams, without holding it in memory. Other
// content passes unchanged.

import type { Context } from "dgate";

const INSERT = '<script src="/assets/consent.js" defer></script>';
/** Search no further than this many bytes. */
const SEARCH_LIMIT = 256 * 1024;

export function requestModifier(ctx: Context): void {
  // Ask for a complete and uncompressed page: a compressed one cannot be changed, and a range of the original
  // would not fit the changed page.
  ctx.request.headers.set("accept-encoding", "identity");
  ctx.request.headers.delete("range");
}

export function responseModifier(ctx: Context): Response | void {
  const { body, headers, status, statusText } = ctx.response;
  const html = /^text\/html *(;|$)/i.test(headers.get("content-type") ?? "");
  if (!html || !body || status === 206 || headers.has("content-encoding")) return;

  // These headers describe the original bytes. Without a length, the page is sent chunked.
  for (const name of ["content-length", "content-md5", "digest", "content-digest", "repr-digest", "accept-ranges"])
    headers.delete(name);
  return new Response(body.pipeThrough(insertBefore("</head", INSERT)), { status, statusText, headers });
}

/**
 * Inserts `text` before the first `needle`, ignoring case. It works on bytes, so the page can have any encoding that
 * extends ASCII. `needle` must start with "<".
 */
export function insertBefore(needle: string, text: string): TransformStream<Uint8Array, Uint8Array> {
  const small = bytes(needle.toLowerCase());
  const large = bytes(needle.toUpperCase());
  let kept = new Uint8Array(0); // the end of the data, if it may be the start of the needle
  let seen = 0;
  let done = false;

  /** The position of the needle or of its possible start, or the end. */
  function find(data: Uint8Array): number {
    for (let at = data.indexOf(0x3c); at !== -1; at = data.indexOf(0x3c, at + 1)) {
      let i = 0;
      while (i < small.length && at + i < data.length && (data[at + i] === small[i] || data[at + i] === large[i])) i++;
      if (i === small.length || at + i === data.length) return at;
    }
    return data.length;
  }

  return new TransformStream<Uint8Array, Uint8Array>({
    transform(chunk, controller) {
      if (done) return controller.enqueue(chunk);
      const data = kept.length === 0 ? chunk : joined(kept, chunk);
      const at = find(data);
      if (data.length - at >= small.length) {
        done = true;
        controller.enqueue(joined(data.subarray(0, at), bytes(text), data.subarray(at)));
        return;
      }
      seen += chunk.length;
      done = seen > SEARCH_LIMIT;
      kept = done ? kept : data.slice(at);
      const ready = done ? data : data.subarray(0, at);
      if (ready.length > 0) controller.enqueue(ready);
    },
    flush(controller) {
      if (!done && kept.length > 0) controller.enqueue(kept);
    },
  });
}

function bytes(text: string): Uint8Array {
  return new TextEncoder().encode(text);
}

function joined(...parts: Uint8Array[]): Uint8Array {
  const all = new Uint8Array(parts.reduce((length, part) => length + part.length, 0));
  let at = 0;
  for (const part of parts) {
    all.set(part, at);
    at += part.length;
  }
  return all;
}
