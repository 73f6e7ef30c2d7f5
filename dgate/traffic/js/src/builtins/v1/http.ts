// DGate 1's `dgate/http` module: wraps the global `fetch`, accepting the `redirects` option and empty bodies.

export const fetch = (url: string, options?: RequestInit & { redirects?: RequestInit["redirect"] }) =>
  globalThis.fetch(url, { redirect: options?.redirects, ...options, body: options?.body || undefined });
