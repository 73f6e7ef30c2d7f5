import { createHmac } from "dgate/crypto";
import { beforeEach, describe, expect, gateway, test, type Upstream, upstream } from "dgate/test";

const SECRET = "whsec_test";
const BODY = '{ "amount": 100,  "note": "ü" }';
const now = () => Math.floor(Date.now() / 1000);

function sign(body: string | Uint8Array, time: number | string = now(), secret = SECRET): string {
  return `t=${time},v1=${createHmac("sha256", secret).update(`${time}.`).update(body).digest("hex")}`;
}

let up: Upstream;
beforeEach(() => {
  up = upstream();
});

// biome-ignore lint/suspicious/noTemplateCurlyInString: the gateway resolves this reference
function send(signature: string | undefined, body: string | Uint8Array = BODY, secrets = ["${secret:key}"]) {
  const plugins = [{ name: "module/webhook-signature", config: { secrets } }];
  const gw = gateway({ plugins, service: up, secrets: { key: SECRET } });
  return gw.fetch("/hook", {
    method: "POST",
    body,
    headers: signature === undefined ? {} : { "webhook-signature": signature },
  });
}

test("forwards signed webhooks unchanged", async () => {
  expect((await send(sign(BODY))).status).toBe(200);
  expect(await up.requests[0].text()).toBe(BODY);
});

test("verifies binary bodies", async () => {
  const body = Uint8Array.from({ length: 256 }, (_, i) => i);
  expect((await send(sign(body), body)).status).toBe(200);
  expect(new Uint8Array(await up.requests[0].arrayBuffer())).toEqual(body);
});

test("one valid signature of several is enough", async () => {
  const time = now();
  const current = sign(BODY, time).split(",")[1];
  expect((await send(`${sign(BODY, time, "old key")},${current},v0=whatever`)).status).toBe(200);
});

describe("rejects", () => {
  const cases: Record<string, string | undefined> = {
    "no signature": undefined,
    "an empty signature": "",
    "a signature without a time": sign(BODY).split(",")[1],
    "a time without a signature": `t=${now()}`,
    "a signature of another body": sign(`${BODY} `),
    "a signature with another key": sign(BODY, now(), "another"),
    "a signature that is too old": sign(BODY, now() - 600),
    "a signature from the future": sign(BODY, now() + 600),
    "a changed time": sign(BODY).replace(/t=(\d+)/, (_, time) => `t=${Number(time) - 1}`),
    "an invalid time": sign(BODY, "NaN"),
    "a truncated signature": sign(BODY).slice(0, -2),
  };
  for (const [name, signature] of Object.entries(cases)) {
    test(name, async () => {
      expect((await send(signature)).status).toBe(401);
      expect(up.requests).toHaveLength(0);
    });
  }
});

test("requires a secret", async () => {
  await expect(send(sign(BODY), BODY, [])).rejects.toThrow("secrets");
});
