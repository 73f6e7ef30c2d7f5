// A notes API written with Hono. Reads are public, and writes require a bearer token.

import { Hono } from "hono";
import { bearerAuth } from "hono/bearer-auth";

interface Env {
  API_TOKEN: string;
  NOTES: KVNamespace;
}

const app = new Hono<{ Bindings: Env }>();

app.on(["PUT", "DELETE"], "/notes/*", (c, next) => bearerAuth<{ Bindings: Env }>({ token: c.env.API_TOKEN })(c, next));

app.get("/notes", async (c) => {
  const { keys } = await c.env.NOTES.list({ limit: 1000 });
  return c.json(keys.map((key) => key.name));
});

app.get("/notes/:id{[a-z0-9-]+}", async (c) => {
  const text = await c.env.NOTES.get(c.req.param("id"));
  return text === null ? c.notFound() : c.json({ text });
});

app.put("/notes/:id{[a-z0-9-]+}", async (c) => {
  const note = await c.req.json().catch(() => null);
  if (typeof note?.text !== "string") return c.json({ error: 'the body must be {"text": "…"}' }, 400);
  await c.env.NOTES.put(c.req.param("id"), note.text);
  return c.body(null, 204);
});

app.delete("/notes/:id{[a-z0-9-]+}", async (c) => {
  await c.env.NOTES.delete(c.req.param("id"));
  return c.body(null, 204);
});

app.notFound((c) => c.json({ error: "not found" }, 404));

export const position = "last";

export default app;
