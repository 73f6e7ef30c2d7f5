// Calls three services concurrently and merges their responses. Parts that fail or time out are listed in `errors`. If all parts fail, the status is 502.

import { type Context, retry } from "dgate";
import { recordFailure, recordSuccess } from "dgate/conditions";

/** The URL for each part of the response. `{id}` is replaced with the path parameter. */
const SOURCES: Record<string, string> = {
  user: "http://users.internal:8080/users/{id}",
  orders: "http://orders.internal:8080/orders?user={id}",
  recommended: "http://recommender.internal:8080/for/{id}",
};

/** The timeout for one part, including its retry. */
const TIMEOUT_MS = 800;

const FORWARDED_HEADERS = ["authorization", "accept-language", "traceparent"];

export const position = "last";

export async function requestHandler(ctx: Context): Promise<Response> {
  const headers = new Headers({ accept: "application/json", "x-request-id": ctx.id });
  for (const name of FORWARDED_HEADERS) {
    const value = ctx.request.headers.get(name);
    if (value !== null) headers.set(name, value);
  }

  const names = Object.keys(SOURCES);
  const parts = await Promise.allSettled(names.map((name) => load(SOURCES[name], ctx.params.id, headers)));

  const data: Record<string, unknown> = {};
  const errors: string[] = [];
  parts.forEach((part, i) => {
    if (part.status === "fulfilled") {
      data[names[i]] = part.value;
      recordSuccess("part_missing", names[i]);
    } else {
      errors.push(names[i]);
      console.warn(`${names[i]} is missing:`, part.reason); // the reason must not reach the client
      recordFailure("part_missing", { key: names[i], summary: `merged responses lack the part ${names[i]}` });
    }
  });
  return Response.json({ data, errors }, { status: errors.length === names.length ? 502 : 200 });
}

async function load(template: string, id: string, headers: Headers): Promise<unknown> {
  const url = template.replace("{id}", encodeURIComponent(id));
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  return retry(2, async () => {
    signal.throwIfAborted();
    const response = await fetch(url, { headers, signal });
    if (!response.ok) throw new Error(`${url} responded with ${response.status}`);
    return response.json();
  });
}
