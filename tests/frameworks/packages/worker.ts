// Calls the mock at `env.MOCK` with the clients of Slack and Twilio, and sends its traces there.
import { instrument } from "@microlabs/otel-cf-workers";
import { WebClient } from "@slack/web-api";
import twilio from "twilio";

type Env = { MOCK: string };

async function slack(env: Env) {
  const client = new WebClient("token", { slackApiUrl: `${env.MOCK}/slack/`, retryConfig: { retries: 0 } });
  return (await client.chat.postMessage({ channel: "orders", text: "tea" })).ts;
}

async function sms(env: Env) {
  const client = twilio("AC1", "token");
  client.api.baseUrl = `${env.MOCK}/twilio`;
  return (await client.messages.create({ from: "+15550100", to: "+15550101", body: "tea" })).sid;
}

const handler = {
  fetch: async (request: Request, env: Env) => new Response(await (request.url.endsWith("/sms") ? sms : slack)(env)),
};

export default instrument(handler, (env: Env) => ({
  exporter: { url: `${env.MOCK}/traces` },
  service: { name: "packages" },
}));
