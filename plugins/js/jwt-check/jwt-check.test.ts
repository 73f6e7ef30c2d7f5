import { beforeEach, describe, expect, gateway, mockFetch, test, type Upstream, upstream } from "dgate/test";

const utf8 = (text: string) => new TextEncoder().encode(text);
const base64url = (data: Uint8Array) =>
  btoa(String.fromCharCode(...data))
    .replace(/\+/g, "-")
    .replace(/\//g, "_")
    .replace(/=+$/, "");
const json = (value: unknown) => base64url(utf8(JSON.stringify(value)));

const SECRET = "a secret of at least 32 characters";
const validClaims = {
  sub: "ann",
  groups: ["staff"],
  iss: "https://login.example.com",
  aud: ["orders-api", "other"],
  exp: Date.now() / 1000 + 60,
};

async function sign(algorithm: SignParams, key: CryptoKey, header: object, claims: object): Promise<string> {
  const text = `${json(header)}.${json(claims)}`;
  return `${text}.${base64url(new Uint8Array(await crypto.subtle.sign(algorithm, key, utf8(text))))}`;
}

async function hs256(
  claims: object = validClaims,
  secret = SECRET,
  header: object = { alg: "HS256" },
): Promise<string> {
  const key = await crypto.subtle.importKey("raw", utf8(secret), { name: "HMAC", hash: "SHA-256" }, false, ["sign"]);
  return sign({ name: "HMAC" }, key, header, claims);
}

let up: Upstream;
beforeEach(() => {
  up = upstream();
});

function start(settings: object = { secret: SECRET }) {
  const config = { issuer: validClaims.iss, audience: "orders-api", ...settings };
  return gateway({ plugins: [{ name: "module/jwt-check", config }], service: up });
}

function send(authorization: string | undefined, settings?: object): Promise<Response> {
  const headers = { "x-consumer-username": "root", ...(authorization !== undefined && { authorization }) };
  return start(settings).fetch("/", { headers });
}

test("accepts a valid token, and sends the user instead of the token", async () => {
  expect((await send(`Bearer ${await hs256()}`)).status).toBe(200);
  expect(up.requests[0].headers.get("x-consumer-username")).toBe("ann");
  expect(up.requests[0].headers.get("x-consumer-groups")).toBe("staff");
  expect(up.requests[0].headers.has("authorization")).toBe(false);
});

describe("rejects", () => {
  const now = Date.now() / 1000;
  const cases: Record<string, () => string | undefined | Promise<string>> = {
    "no header": () => undefined,
    "another scheme": async () => `Basic ${await hs256()}`,
    "no token": () => "Bearer x",
    "invalid JSON": () => "Bearer a.b.c",
    "another key": async () => `Bearer ${await hs256(validClaims, "another secret of 32 characters !!")}`,
    "the algorithm none": async () => `Bearer ${await hs256(validClaims, SECRET, { alg: "none" })}`,
    "names of Object.prototype as algorithm": async () =>
      `Bearer ${await hs256(validClaims, SECRET, { alg: "constructor" })}`,
    "a changed payload": async () =>
      `Bearer ${(await hs256()).replace(/\.[\w-]+\./, `.${json({ ...validClaims, sub: "root" })}.`)}`,
    "an expired token": async () => `Bearer ${await hs256({ ...validClaims, exp: now - 60 })}`,
    "a token without an expiry": async () => `Bearer ${await hs256({ ...validClaims, exp: undefined })}`,
    "a token from the future": async () => `Bearer ${await hs256({ ...validClaims, nbf: now + 60 })}`,
    "another issuer": async () => `Bearer ${await hs256({ ...validClaims, iss: "https://evil.example" })}`,
    "a token without a subject": async () => `Bearer ${await hs256({ ...validClaims, sub: undefined })}`,
    "another audience": async () => `Bearer ${await hs256({ ...validClaims, aud: "billing" })}`,
  };
  for (const [name, authorization] of Object.entries(cases)) {
    test(name, async () => {
      const response = await send(await authorization());
      expect(response.status).toBe(401);
      expect(response.headers.get("www-authenticate")).toMatch(/^Bearer/);
      expect(up.requests).toHaveLength(0);
    });
  }
});

describe("public keys", () => {
  const header = { alg: "ES256", kid: "k1" };
  const signature = { name: "ECDSA", hash: "SHA-256" };

  async function generateKeyPair() {
    const { privateKey, publicKey } = await crypto.subtle.generateKey({ name: "ECDSA", namedCurve: "P-256" }, true, [
      "sign",
      "verify",
    ]);
    return { privateKey, jwk: { ...(await crypto.subtle.exportKey("jwk", publicKey)), kid: "k1", use: "sig" } };
  }

  test("verify ES256, and are loaded once", async () => {
    const { privateKey, jwk } = await generateKeyPair();
    const issuer = mockFetch("https://login.example.com/.well-known/jwks.json", () => Response.json({ keys: [jwk] }));
    const gw = start();
    const headers = { authorization: `Bearer ${await sign(signature, privateKey, header, validClaims)}` };
    for (let i = 0; i < 3; i++) expect((await gw.fetch("/", { headers })).status).toBe(200);
    expect(issuer.requests).toHaveLength(1);
  });

  test("reject a token of another key", async () => {
    const [{ jwk }, { privateKey }] = await Promise.all([generateKeyPair(), generateKeyPair()]);
    mockFetch("https://login.example.com/*", () => Response.json({ keys: [jwk] }));
    expect((await send(`Bearer ${await sign(signature, privateKey, header, validClaims)}`)).status).toBe(401);
  });

  test("reject all tokens if they cannot be loaded", async () => {
    const { privateKey } = await generateKeyPair();
    mockFetch("https://login.example.com/*", () => new Response("sorry", { status: 503 }));
    expect((await send(`Bearer ${await sign(signature, privateKey, header, validClaims)}`)).status).toBe(503);
    expect(up.requests).toHaveLength(0);
  });
});

test("rejects HS256 without its secret", async () => {
  expect((await send(`Bearer ${await hs256()}`, {})).status).toBe(401);
  expect(up.requests).toHaveLength(0);
});
