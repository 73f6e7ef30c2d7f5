// Fetches exchange rates on a schedule and serves the latest result, so clients never wait for the source and still receive rates while it is down.

interface Env {
  RATES_URL: string;
  STORE: KVNamespace;
}

export const position = "last";

export default {
  // An exception marks the run as failed in the log. The stored rates stay until a later run succeeds.
  async scheduled(event: { scheduledTime: number }, env: Env): Promise<void> {
    const response = await fetch(env.RATES_URL, { signal: AbortSignal.timeout(10_000) });
    if (!response.ok) throw new Error(`the source responded with ${response.status}`);
    const { rates } = await response.json();
    if (typeof rates !== "object" || rates === null) throw new Error("the source's response contains no rates");
    await env.STORE.put("latest", JSON.stringify({ rates, time: new Date(event.scheduledTime).toISOString() }));
  },

  async fetch(_request: Request, env: Env): Promise<Response> {
    const latest = await env.STORE.get("latest");
    if (latest === null) return Response.json({ error: "the rates are not loaded yet" }, { status: 503 });
    return new Response(latest, { headers: { "content-type": "application/json" } });
  },
};
