// Request payloads and expected responses for the benchmark functions in `workers/`.

import { createHash, createHmac } from "node:crypto";
import { AUDIENCE, ISSUER, SECRET } from "./workers/issuer.ts";

export const ORDER = JSON.stringify({
  email: "ann@example.com",
  currency: "EUR",
  lines: [
    { sku: "tea-green", count: 2, cents: 450 },
    { sku: "cup-white", count: 4, cents: 700 },
    { sku: "pot-glass", count: 1, cents: 2900 },
  ],
});

function signedToken(claims: object): string {
  const encode = (part: object) => Buffer.from(JSON.stringify(part)).toString("base64url");
  const content = `${encode({ alg: "HS256", typ: "JWT" })}.${encode(claims)}`;
  const signature = createHmac("sha256", SECRET).update(content).digest("base64url");
  return `${content}.${signature}`;
}

/** A JWT with fixed timestamps, so that each run sends the same bytes. It expires in 2096. */
export const TOKEN = signedToken({ iss: ISSUER, aud: AUDIENCE, sub: "ann", scope: "orders", iat: 17e8, exp: 40e8 });

const markdownSection = (title: string) => `## ${title}

A gateway stands between **clients** and *services*. It reads each request, finds its route, and sends it to an
upstream. The [manual](https://example.com/manual) explains the settings, and \`--help\` lists the commands.

- Routes match the host and the path.
- Plugins check **who** sends a request.
- Modules change requests and responses.

> A change is validated as a whole, before it serves any request.

\`\`\`sh
curl --include http://localhost:8080/hello
\`\`\`

`;

const htmlSection = (title: string) => `<h2>${title}</h2>
<p>A gateway stands between <strong>clients</strong> and <em>services</em>. It reads each request, finds its route, and sends it to an
upstream. The <a href="https://example.com/manual">manual</a> explains the settings, and <code>--help</code> lists the commands.</p>
<ul>
<li>Routes match the host and the path.</li>
<li>Plugins check <strong>who</strong> sends a request.</li>
<li>Modules change requests and responses.</li>
</ul>
<blockquote>
<p>A change is validated as a whole, before it serves any request.</p>
</blockquote>
<pre><code class="language-sh">curl --include http://localhost:8080/hello
</code></pre>
`;

const TITLES = ["Installation", "Configuration", "Operation", "Upgrades"];

/** About 2 KiB of Markdown, and the expected HTML. */
export const ARTICLE = { markdown: TITLES.map(markdownSection).join(""), html: TITLES.map(htmlSection).join("") };

const list = <T>(length: number, item: (n: number) => T) => Array.from({ length }, (_, n) => item(n));

const commit = (n: number) => ({
  id: createHash("sha1").update(String(n)).digest("hex"),
  message: `Correct the price of the room ${n}\n\nThe list had the price of last year.`,
  timestamp: "2026-05-04T10:20:30+02:00",
  author: { name: "Ann Example", email: "ann@example.com" },
  modified: ["CHANGELOG.md", `rooms/${n}.json`],
});
const push = JSON.stringify({ ref: "refs/heads/main", commits: list(10, commit) });

export const PUSH = { body: push, signature: `sha256=${createHmac("sha256", SECRET).update(push).digest("hex")}` };

/** A webhook with Stripe's signature, which is valid for five minutes. */
export function stripeWebhook(secret: string) {
  const type = "invoice.paid";
  const body = JSON.stringify({ id: "evt_1", object: "event", type });
  const time = Math.floor(Date.now() / 1000);
  const signature = createHmac("sha256", secret).update(`${time}.${body}`).digest("hex");
  return { body, headers: { "Stripe-Signature": `t=${time},v1=${signature}` }, response: { type } };
}

const HOTELS = ["north", "east", "south", "west"];

const booking = (n: number) => ({
  id: n,
  hotel: HOTELS[n % HOTELS.length],
  arrival_day: `2026-07-${10 + (n % 20)}`,
  is_cancelled: n >= 96,
  staff_note: "Asks for a quiet room on an upper floor, and arrives late in the evening.",
  guest: { given_name: "Zoë", family_name: `Example ${n}`, email: `guest${n}@example.com`, country: "NL" },
  nights: list(3, (night) => ({ room: 100 + n, cents: 9000 + 500 * night, meals: ["breakfast", "dinner"] })),
});

function publicBooking(n: number) {
  return { id: n, arrivalDay: booking(n).arrival_day, guest: `Zoë Example ${n}`, cents: 28_500 };
}

/** About 44 KiB of JSON, and its public form. */
export const BOOKINGS = {
  internal: JSON.stringify(list(100, booking)),
  public: Object.fromEntries(HOTELS.map((hotel, first) => [hotel, list(24, (n) => publicBooking(first + 4 * n))])),
};

const episode = (n: number) => `
    <item>
      <title>Part ${n}: questions &amp; answers</title>
      <link>https://example.com/parts/${n}</link>
      <pubDate>Mon, 04 May 2026 10:20:30 GMT</pubDate>
      <enclosure url="https://example.com/parts/${n}.mp3" length="${1000 * n}" type="audio/mpeg"/>
    </item>`;

/** About 5 KiB of XML, and the expected JSON. */
export const FEED = {
  xml: `<?xml version="1.0"?>\n<rss version="2.0">\n  <channel>${list(18, episode).join("")}\n  </channel>\n</rss>`,
  items: list(18, (n) => ({
    title: `Part ${n}: questions & answers`,
    link: `https://example.com/parts/${n}`,
    bytes: 1000 * n,
  })),
};

export const USER_AGENT =
  "Mozilla/5.0 (Linux; Android 15; Pixel 9) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/139.0.0.0 Mobile Safari/537.36";

/** A GraphQL query with 12 fields. */
export const QUERY = `query Search($city: String!, $guests: Int = 2) {
  hotels(city: $city, first: 10) { id name rooms(guests: $guests) { ...Offer } reviews(first: 3) { text score } }
}
fragment Offer on Room { number beds price { cents currency } }`;

const room = (n: number) => ({ number: 100 + n, about: "Bed & breakfast, <5 min to the beach", isFree: n % 2 === 0 });
const roomRow = (n: number) =>
  `<tr><td>${100 + n}<td>Bed &amp; breakfast, &lt;5 min to the beach<td>${n % 2 === 0 ? "free" : "taken"}`;

/** Template data, and the expected HTML. */
export const ROOMS = {
  data: JSON.stringify({ hotel: "North", rooms: list(30, room) }),
  html: `<!doctype html><h1>North</h1><table>${list(30, roomRow).join("")}</table>`,
};
