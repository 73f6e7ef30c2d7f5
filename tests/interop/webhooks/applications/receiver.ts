// Usage: receiver.ts PORT SECRET. Verifies events at /PROVIDER with the provider's library and its default settings.
// It responds with 503 until /recover is called, and /accepted lists the providers of the verified events.

import { createServer } from "node:http";
import { buffer } from "node:stream/consumers";
import { createNodeMiddleware, Webhooks } from "@octokit/webhooks";
import { Webhook } from "standardwebhooks";
import Stripe from "stripe";
import { Webhook as SvixWebhook } from "svix";

const [port, secret] = process.argv.slice(2);
const accepted: string[] = [];
let isDown = true;

const github = new Webhooks({ secret });
github.on("push", () => accepted.push("github"));
const githubMiddleware = createNodeMiddleware(github, { path: "/github" });

/** Each throws unless the signature is valid and at most five minutes old. */
const verifiers: Record<string, (body: Buffer, headers: Record<string, string>) => unknown> = {
  stripe: (body, headers) => Stripe.webhooks.constructEvent(body, headers["stripe-signature"], secret),
  standard: (body, headers) => new Webhook(secret).verify(body, headers),
  svix: (body, headers) => new SvixWebhook(secret).verify(body, headers),
};

createServer(async (request, response) => {
  const name = request.url?.slice(1) ?? "";
  if (name === "recover") isDown = false;
  if (name === "recover" || name === "accepted") return response.end(JSON.stringify(accepted));
  if (isDown) return response.writeHead(503).end();
  if (name === "github") return githubMiddleware(request, response);
  try {
    verifiers[name](await buffer(request), request.headers as Record<string, string>);
    accepted.push(name);
    response.end();
  } catch (error) {
    console.error(`${name}: ${error}`);
    response.writeHead(400).end();
  }
}).listen(Number(port), "127.0.0.1");
