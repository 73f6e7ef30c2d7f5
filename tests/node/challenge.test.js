// The `challenge` plugin in Chromium, behind a load balancer that alternates between two independent gateways.

import assert from "node:assert/strict";
import { request } from "node:http";
import { after, test } from "node:test";
import axe from "axe-core";
import { configured } from "./gateway.js";
import { install, publish, SECRET } from "./ready-made.js";
import * as world from "./world.js";

const SECTION = '<p id="section" style="margin-top: 300vh">Section</p>';
const received = [];
const app = await world.listen((req, res) => {
  received.push(req);
  if (req.url === "/download") return res.writeHead(200, { "content-disposition": "attachment" }).end("file");
  res.writeHead(200, { "content-type": "text/html", "cache-control": "max-age=0, s-maxage=600" });
  res.end(
    `<h2>${req.method} ${req.url}</h2><form method="post" action="/order"><button>Order</button></form>${SECTION}`,
  );
});
const nodes = [await configured(), await configured()];
for (const node of nodes) {
  await install(node, "challenge");
  await publish(node, app.url, [{ name: "module/challenge", config: { secret: SECRET } }, "cache", "compress"]);
}
let turn = 0;
const balancer = await world.listen((req, res) => {
  const headers = { ...req.headers, ...(req.url === "/without-cookies" && { cookie: "" }) };
  const node = nodes[req.url === "/favicon.ico" ? 0 : turn++ % 2];
  const forwarded = request(node.proxy + req.url, { method: req.method, headers, agent: false }, (response) => {
    response.pipe(res.writeHead(response.statusCode, response.headers));
  });
  req.pipe(forwarded.on("error", () => res.destroy()));
});
// `localhost` and 127.0.0.1 are different sites.
const otherSite = await world.listen((req, res) => {
  const fragment = req.url === "/linked" ? "#section" : "";
  res.writeHead(200, { "content-type": "text/html" });
  res.end(`<a href="${balancer.url}${req.url}${fragment}">Link</a>
    <form method="post" action="${balancer.url}${req.url}"><button>Submit</button></form>`);
});
const browser = await world.browser();
after(() => Promise.all([browser, otherSite, balancer, app, ...nodes].map((running) => running.close())));

async function open(t, path, prepare = () => {}, origin = balancer.url) {
  const context = await browser.newContext();
  t.after(() => context.close());
  const page = await context.newPage();
  page.setDefaultTimeout(120_000);
  const statuses = [];
  page.on("response", (response) => response.request().isNavigationRequest() && statuses.push(response.status()));
  await prepare(page);
  await page.goto(origin + path, { waitUntil: "commit" });
  return { context, page, statuses };
}

test("one solution is valid on both nodes, and after a restart", async (t) => {
  const { page, statuses } = await open(t, "/a?b=c#section");
  await page.getByText("GET /a?b=c").waitFor();
  assert.equal(page.url(), `${balancer.url}/a?b=c#section`);
  await page.waitForFunction("scrollY > 0");
  await nodes[0].restart();
  await page.goto(`${balancer.url}/second`);
  await page.goto(`${balancer.url}/third`);
  assert.deepEqual(statuses, [403, 200, 200, 200]);
  for (const node of nodes) assert.equal((await fetch(`${node.proxy}/second`)).status, 403);
});

test("a form is submitted again after its pass has expired", async (t) => {
  const { context, page } = await open(t, "/");
  await page.getByText("GET /").waitFor();
  await context.clearCookies();
  await page.getByRole("button").click();
  await page.getByText("POST /order").waitFor();
});

/** Opens the other site in a browser that is signed in to the application. */
function openOtherSite(t, path) {
  const session = { name: "session", value: "1", url: balancer.url, sameSite: "Strict" };
  const origin = otherSite.url.replace("127.0.0.1", "localhost");
  return open(t, path, (page) => page.context().addCookies([session]), origin);
}

function assertArrivedCrossSite(path) {
  const requests = received.filter(({ url }) => url === path);
  const seen = requests.map(({ headers }) => [headers["sec-fetch-site"], /session=/.test(headers.cookie)]);
  assert.deepEqual(seen, [["cross-site", false]]);
}

test("another site's form is not repeated, and stays cross-site when it is submitted again", async (t) => {
  const { page, statuses } = await openOtherSite(t, "/transfer");
  await page.getByRole("button").click();
  await page.getByText("submit the form again").waitFor();
  await page.goBack();
  await page.getByRole("button").click();
  await page.getByText("POST /transfer").waitFor();
  assert.equal(statuses.filter((status) => status === 403).length, 1);
  assertArrivedCrossSite("/transfer");
});

test("another site's link stays cross-site, and jumps to its fragment", async (t) => {
  const { page } = await openOtherSite(t, "/linked");
  await page.getByRole("link").click();
  await page.getByText("GET /linked").waitFor();
  await page.waitForFunction("scrollY > 0");
  assert.equal(page.url(), `${balancer.url}/linked#section`);
  assertArrivedCrossSite("/linked");
});

test("the page ends after a download, and the cookie outlasts the route's ttl", async (t) => {
  const { context, page } = await openOtherSite(t, "/download");
  await Promise.all([page.waitForEvent("download"), page.getByRole("link").click()]);
  assertArrivedCrossSite("/download");
  await page.getByText("The check is complete").waitFor();
  assert.equal(await page.getByRole("progressbar").count(), 0);
  const { expires } = (await context.cookies()).find(({ name }) => name === "dgate_challenge");
  assert.ok(expires > Date.now() / 1000 + 30 * 86_400);
});

test("the page stops with a message if the cookie never arrives", async (t) => {
  const { page, statuses } = await open(t, "/without-cookies");
  await page.getByText("does not accept the result").waitFor();
  assert.equal(statuses.length, 5);
});

test("the page asks for cookies if they are blocked, and is accessible", async (t) => {
  const blockCookies = () => Object.defineProperty(document, "cookie", { get: () => "", set() {} });
  const { page, statuses } = await open(t, "/", (page) => page.addInitScript(blockCookies));
  await page.getByText("Allow cookies").waitFor();
  assert.deepEqual(statuses, [403]);
  await page.evaluate(axe.source);
  const { violations } = await page.evaluate("axe.run()");
  assert.deepEqual(
    violations.map(({ id }) => id),
    [],
  );
});
