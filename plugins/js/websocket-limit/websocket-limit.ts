// Limits the size and rate of WebSocket messages, and closes a connection that exceeds a limit.
//
//   plugins:
//     - { name: module/websocket-limit, config: { max_message_bytes: 64KiB, limit: 20, window: 1s } }
import { type ConfigSchema, HttpError, type ResponseContext } from "dgate";
import { count } from "dgate/metrics";
import { parseDuration, parseSize } from "dgate/values";

const size = {
  type: ["integer", "string"],
  format: "dgate-size",
  minimum: 1,
  pattern: "[1-9]",
  "x-expect": "a size above 0, such as `64KiB`",
};

export const configSchema = {
  description: "Limits the size and rate of WebSocket messages.",
  type: "object",
  properties: {
    max_message_bytes: {
      ...size,
      default: "1MiB",
      description: "The maximum size of a client's message, with all its fragments.",
    },
    max_upstream_message_bytes: {
      ...size,
      description: "The maximum size of the upstream's message, after decompression.",
    },
    limit: {
      type: "integer",
      minimum: 1,
      description: "The messages that a client can send on one connection in each window. By default, any number.",
    },
    window: {
      type: "string",
      format: "dgate-duration",
      pattern: "^[1-9][0-9]*[smhd]([0-9]+[smh])*$",
      "x-expect": "a duration in whole seconds, such as `1s` or `1m`",
      description: "The time window of `limit`, by default 1m. The allowance refills continuously.",
    },
    burst: {
      type: "integer",
      minimum: 1,
      description: "How much of the allowance can be used at one time. By default, `limit`.",
    },
  },
  dependentRequired: { window: ["limit"], burst: ["limit"] },
  additionalProperties: false,
} satisfies ConfigSchema;

interface Config {
  max_message_bytes: number | string;
  max_upstream_message_bytes?: number | string;
  limit?: number;
  window?: string;
  burst?: number;
}

/** Close codes from RFC 6455. */
const GOING_AWAY = 1001;
const NO_CODE = 1005;
const CONNECTION_LOST = 1006;
const POLICY_VIOLATION = 1008;
const TOO_BIG = 1009;

export function responseModifier({ config, response }: ResponseContext<Config>) {
  if (response.status !== 101) return;
  const upstream = response.webSocket;
  if (!upstream) throw new HttpError(502, { reason: "cannot limit the messages of this upgraded connection" });
  const [returned, client] = Object.values(new WebSocketPair());
  upstream.accept({ maxMessageBytes: parseSize(config.max_upstream_message_bytes ?? Number.MAX_SAFE_INTEGER) });
  client.accept({ maxMessageBytes: parseSize(config.max_message_bytes) });

  relay("client", client, upstream, rateLimiter(config));
  relay("upstream", upstream, client, () => true);
  return new Response(null, { status: 101, webSocket: returned, headers: response.headers });
}

/** Forwards the messages and the close of one direction. */
function relay(from: string, sender: WebSocket, receiver: WebSocket, isWithinRate: () => boolean) {
  function reportLimit(limit: "size" | "rate") {
    count("websocket_limit_closes", 1, { from, limit });
    receiver.close(GOING_AWAY, `the ${from} exceeded the ${limit} limit`);
  }
  sender.addEventListener("message", ({ data }) => {
    // Messages that were already on their way still arrive after a close.
    if (receiver.readyState !== WebSocket.OPEN) return;
    if (isWithinRate()) return receiver.send(data);
    sender.close(POLICY_VIOLATION, "too many messages");
    reportLimit("rate");
  });
  sender.addEventListener("close", ({ code, reason, wasClean }) => {
    // The close is not clean if the gateway, and not the sender, has chosen the code.
    if (code === TOO_BIG && !wasClean) reportLimit("size");
    // These two codes only describe what happened, and cannot be sent.
    else if (code === NO_CODE) receiver.close();
    else if (code === CONNECTION_LOST) receiver.close(GOING_AWAY, `the connection to the ${from} was lost`);
    else receiver.close(code, reason);
  });
}

/** Returns a token bucket for one connection. Each call takes a message from it, if it has one. */
function rateLimiter({ limit, window = "1m", burst }: Config): () => boolean {
  if (limit === undefined) return () => true;
  const capacity = burst ?? limit;
  const messagesPerMs = limit / parseDuration(window);
  let available = capacity;
  let refilledAt = performance.now();
  return () => {
    const time = performance.now();
    available = Math.min(capacity, available + (time - refilledAt) * messagesPerMs) - 1;
    refilledAt = time;
    return available >= 0;
  };
}
