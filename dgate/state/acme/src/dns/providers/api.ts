// Sends requests to DNS provider APIs and classifies failures as transient or permanent.

/** A retryable failure, such as a rate limit or a lost response. */
export class TransientError extends Error {
  /** The value of `Retry-After`, or 0. */
  readonly retryAfterSeconds: number;

  constructor(message: string, retryAfterSeconds = 0) {
    super(message);
    this.retryAfterSeconds = retryAfterSeconds;
  }
}

/** A response with a buffered body. */
export interface Reply {
  status: number;
  ok: boolean;
  text: string;
  retryAfterSeconds: number;
}

export const sleep = (seconds: number) => new Promise<void>((resolve) => setTimeout(resolve, seconds * 1000));

/** Builds an API URL. The environment variable `variable` overrides the default base URL. */
export function apiUrl(variable: string, defaultBase: string, path: string): URL {
  const base = process.env[variable] ?? defaultBase;
  return new URL(base.replace(/\/+$/, "") + path);
}

/** Sends a request. Redirects are not followed because they could leak credentials. */
export async function send(method: string, url: URL, headers: Record<string, string>, body?: string): Promise<Reply> {
  const request = new Request(url, { method, headers, body, redirect: "manual" });
  try {
    const response = await fetch(request);
    const retryAfterSeconds = Number(response.headers.get("retry-after")) || 0;
    return { status: response.status, ok: response.ok, text: await response.text(), retryAfterSeconds };
  } catch (error) {
    throw new TransientError(`${url.host} does not respond: ${(error as Error).message}`);
  }
}

export function sendJson(method: string, url: URL, headers: Record<string, string>, body?: object): Promise<Reply> {
  if (body === undefined) return send(method, url, headers);
  return send(method, url, { ...headers, "content-type": "application/json" }, JSON.stringify(body));
}

/** Builds the error for a failed response. `detail` is the provider's message. `advice` is appended on 401 and 403. */
export function failure(reply: Reply, detail: string | undefined, advice: string): Error {
  let message = `the API responds with ${reply.status}`;
  if (detail) message += ` (${detail.replace(/\s+/g, " ")})`;
  if (reply.status === 429 || reply.status >= 500) return new TransientError(message, reply.retryAfterSeconds);
  if (reply.status === 401 || reply.status === 403) message += `: ${advice}`;
  return new Error(message);
}

/** Parses the body of a successful response. */
export function parseJson<Body>(reply: Reply): Body {
  const body = tryParseJson<Body>(reply);
  if (body === undefined) throw new Error(`the API responds with ${reply.status}, but not with JSON`);
  return body;
}

/** Parses a body that may not be JSON, such as a load balancer's error page. */
export function tryParseJson<Body>(reply: Reply): Body | undefined {
  try {
    return JSON.parse(reply.text) ?? undefined;
  } catch {
    return undefined;
  }
}
