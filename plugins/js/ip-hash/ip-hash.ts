// Sends each client to the same endpoint by rendezvous hashing: each endpoint gets a score from its URL and the client's
// IP address, and the highest score wins. If an endpoint is added, removed or unhealthy, only its clients move.

import type { Context, Endpoint } from "dgate";

export function fetchUpstream(ctx: Context): Endpoint | undefined {
  const { ip } = ctx.client;
  if (ip === null) return undefined; // the service's load balancer decides

  const score = (key: string) => hash(`${ip}|${key}`);
  const untried = ctx.endpoints.filter((endpoint) => !endpoint.tried);
  // The IP addresses of one host name share a URL, and differ in their IDs.
  return untried.sort((a, b) => score(b.url) - score(a.url) || score(b.id) - score(a.id))[0];
}

/** FNV-1a with a final mix. Without it, URLs that differ in the last character only would have similar scores. */
function hash(text: string): number {
  let h = 2166136261;
  for (let i = 0; i < text.length; i++) h = Math.imul(h ^ text.charCodeAt(i), 16777619);
  h = Math.imul(h ^ (h >>> 16), 0x85ebca6b);
  h = Math.imul(h ^ (h >>> 13), 0xc2b2ae35);
  return (h ^ (h >>> 16)) >>> 0;
}
