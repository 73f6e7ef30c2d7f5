// One login for several subdomains, with a real provider in the gateway's own network and a real browser.

import assert from "node:assert/strict";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { get } from "node:http";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { after, test } from "node:test";
import * as world from "./world.js";

const SECRET = "the secret of the client";
const API = "https://api.shop.test";
const started = [];
after(() => Promise.all(started.map((one) => one.close())));

async function start(promise) {
  started.push(await promise);
  return started.at(-1);
}

const app = await start(world.application());
const gateway = await start(world.gateway());
const site = (name) => `http://${name}.shop.test:${gateway.port}`;

// Only the browser finds the provider at its public address. For the gateway, that is a server that fails.
const broken = await start(world.listen((_, res) => res.writeHead(500).end()));
const issuer = broken.url.replace("127.0.0.1", "id.localhost");
const provider = await start(
  world.provider(site("auth"), SECRET, {
    issuer,
    client: {
      grant_types: ["authorization_code", "refresh_token", "client_credentials"],
      backchannel_logout_uri: `http://127.0.0.1:${gateway.port}/oidc/backchannel-logout`,
      backchannel_logout_session_required: true,
    },
    features: {
      backchannelLogout: { enabled: true },
      clientCredentials: { enabled: true },
      resourceIndicators: {
        defaultResource: () => API,
        useGrantedResource: () => true,
        getResourceServerInfo: () => ({ scope: "api", accessTokenFormat: "jwt", accessTokenTTL: 600 }),
      },
    },
    // By default, the provider sends no logout to a loopback address.
    fetch: (url, options) => fetch(url, { ...options, dispatcher: undefined }),
    acrValues: ["mfa"],
    extraTokenClaims: (_, token) => ({ realm_access: { roles: [token.accountId ? "editor" : "batch"] } }),
  }),
);
const hostRules = `MAP *.shop.test 127.0.0.1, MAP id.localhost ${new URL(provider.url).host}, MAP * ~NOTFOUND`;
const browser = await start(world.browser(`--host-resolver-rules=${hostRules}`));

function route(name, paths, more, ...plugins) {
  const config = {
    issuer,
    internal_url: provider.url,
    client_id: "app",
    client_secret: SECRET,
    cookie_domain: "shop.test",
    callback_host: "auth.shop.test",
    groups_claim: "realm_access.roles",
    bearer_audiences: [API],
    ...more,
  };
  return { name, paths, service: "app", plugins: [{ name: "oidc", config }, ...plugins] };
}

const routes = [
  route("all", ["/**"]),
  route("boss", ["/boss"], {}, { name: "acl", config: { allow: ["boss"] } }),
  route("strong", ["/strong"], { parameters: { acr_values: "mfa" } }),
  route("recent", ["/recent"], { parameters: { max_age: "600" } }),
  { name: "public", paths: ["/public"], service: "app" },
];
writeFileSync(join(gateway.cwd, "shop.json"), JSON.stringify({ services: [{ name: "app", urls: [app.url] }], routes }));
gateway.run("apply", "-f", "shop.json");

async function loggedIn(url, target = url) {
  const page = await (await browser.newContext()).newPage();
  await page.goto(url);
  await page.fill("[name=login]", "ann@example.com");
  await page.fill("[name=password]", "any");
  await page.click("text=Sign-in >> nth=-1");
  await page.click("text=Continue");
  await page.waitForURL(target);
  return page;
}

const shown = async (page) => JSON.parse(await page.innerText("pre"));
const statusOf = (page) => page.evaluate(async () => (await fetch("/data")).status);

test("one callback serves all subdomains, and the roles come from the access token", async () => {
  const page = await loggedIn(`${site("wiki")}/page?a=1`);
  assert.equal((await shown(page)).headers["x-consumer-groups"], "editor");
  const response = await page.goto(`${site("mail")}/inbox`);
  assert.equal(response.request().redirectedFrom(), null);
  assert.equal((await shown(page)).headers["x-consumer-username"], "ann@example.com");
});

test("a link logs in and returns to a public page", async () => {
  const page = await loggedIn(`${site("wiki")}/oidc/login?next=/public`, `${site("wiki")}/public`);
  assert.equal(await statusOf(page), 200);
});

test("a refusal is a page that leads to the logout", async () => {
  const page = await loggedIn(`${site("wiki")}/boss`);
  await page.click("text=Log out");
  await page.getByText("Yes, sign me out").waitFor();
});

test("a route gets the login that its parameters ask for, or none", async () => {
  const page = await loggedIn(`${site("wiki")}/`);
  assert.equal((await page.goto(`${site("wiki")}/recent`)).status(), 200);
  assert.equal((await page.goto(`${site("wiki")}/strong`)).status(), 401);
  assert.match(await page.innerText("body"), /\(acr\)/);
});

test("a logout at the provider ends the session", async () => {
  const page = await loggedIn(`${site("wiki")}/`);
  const other = await page.context().newPage();
  await other.goto(`${issuer}/session/end`);
  await other.click("text=Yes, sign me out");
  await other.waitForURL("**/session/end/success*");
  assert.equal(await statusOf(page), 401);
});

test("a program passes with a token for the API", async () => {
  const response = await fetch(`${provider.url}/token`, {
    method: "POST",
    headers: { authorization: `Basic ${btoa(`app:${encodeURIComponent(SECRET)}`)}` },
    body: new URLSearchParams({ grant_type: "client_credentials", scope: "api" }),
  });
  const { access_token } = await response.json();
  const headers = { host: "wiki.shop.test", authorization: `Bearer ${access_token}` };
  const [answer] = await once(get(`http://127.0.0.1:${gateway.port}/orders`, { headers }), "response");
  assert.equal(JSON.parse(await text(answer)).headers["x-consumer-groups"], "batch");
});
