// The inputs of the functions in the folder `workers`.

import { createHmac } from "node:crypto";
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

/** Its times are fixed, so that each run sends the same bytes. It expires in 2096. */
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

/** About 2 KiB of text, and the HTML that it must become. */
export const ARTICLE = { markdown: TITLES.map(markdownSection).join(""), html: TITLES.map(htmlSection).join("") };
