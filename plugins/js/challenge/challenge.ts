// Makes browsers solve a proof of work before they reach the service, which slows down crawlers.
//
//   plugins:
//     - { name: module/challenge, config: { secret: "${secret:challenge}", exempt_paths: ["/api/**"] } }
//
// Nothing is stored. The page receives a signed puzzle, and saves it with its solution in a cookie. Such a *pass* is
// `ISSUED-SIGNATURE-NONCE`, and is valid if the SHA-256 hash of that string starts with `difficulty` zero bits.
import { type ConfigSchema, type HandlerContext, HttpError, now } from "dgate";
import { createHash, createHmac, timingSafeEqual } from "dgate/crypto";
import { count } from "dgate/metrics";
import { NetworkSet, PathSet, parseDuration, toNetwork } from "dgate/values";

const names = { type: "array", items: { type: "string", minLength: 1 }, default: [] };

export const configSchema = {
  description: "Slows down crawlers with a proof of work that browsers solve.",
  type: "object",
  properties: {
    secret: {
      type: "string",
      minLength: 32,
      writeOnly: true,
      description:
        "A random string of at least 32 characters that signs the cookie. Gateways with the same secret accept each other's cookies, and changing it invalidates all cookies.",
    },
    difficulty: {
      type: "integer",
      minimum: 1,
      maximum: 24,
      default: 18,
      description:
        "The leading zero bits of a solution's SHA-256 hash, up to 24. Each additional bit doubles the work.",
    },
    ttl: {
      type: "string",
      format: "dgate-duration",
      pattern: "^[1-9][0-9]*[mhd]([0-9]+[mh])*$",
      "x-expect": "a duration in whole minutes, such as `30m` or `7d`",
      default: "7d",
      description: "How long a solved challenge is accepted.",
    },
    exempt: {
      type: "array",
      items: { type: "string", format: "dgate-network" },
      default: [],
      description:
        "IP addresses and CIDR ranges that are never challenged, such as the published ranges of a search engine.",
    },
    exempt_paths: {
      type: "array",
      // With these limits, and without regular expressions, the list fits into the module's `limits`.
      maxItems: 2000,
      items: {
        type: "string",
        maxLength: 256,
        pattern: "^/([^\\s?#{}]|\\{[^\\s:{}]*\\})*$",
        "x-expect": "a path such as `/api/**`, without a query or a regular expression",
        anyOf: [{ format: "dgate-path" }, { pattern: "^[^{]*$" }],
      },
      default: [],
      description:
        "Up to 2,000 paths that are never challenged, as in a route but without regular expressions. In a path without parameters, `*` (within a segment) and `**` (across segments) can be anywhere.",
    },
    exempt_feeds: {
      type: "boolean",
      default: true,
      description: "Exempts the usual paths of feeds and sitemaps: `/feed`, `/rss`, `/*.atom`, `/*.rss` and `/*.xml`.",
    },
    exempt_groups: {
      ...names,
      description:
        "Consumer groups that are never challenged. The authentication plugin needs `anonymous` to let browsers through.",
    },
    exempt_user_agents: {
      ...names,
      description:
        "Exempts requests whose `User-Agent` contains one of these strings, in any case. Any crawler can send them too.",
    },
    title: { type: "string", maxLength: 200, default: "Checking your browser", description: "The page's heading." },
    message: {
      type: "string",
      maxLength: 2000,
      default: "This check protects the site from crawlers. It takes a moment, and needs JavaScript and cookies.",
      description: "The page's text.",
    },
    language: {
      type: "string",
      pattern: "^[a-z]{2,3}(-[A-Za-z0-9]{2,8})*$",
      "x-expect": "a language tag such as `de` or `pt-BR`",
      default: "en",
      description: "The language of `title` and `message`.",
    },
  },
  required: ["secret"],
  additionalProperties: false,
} satisfies ConfigSchema;

interface Config {
  secret: string;
  difficulty: number;
  ttl: string;
  exempt: string[];
  exempt_paths: string[];
  exempt_feeds: boolean;
  exempt_groups: string[];
  exempt_user_agents: string[];
  title: string;
  message: string;
  language: string;
}

const COOKIE = "dgate_challenge";
const COOKIE_VALUE = new RegExp(`(?:^|; *)${COOKIE}=([^;]*)`);
/** A browser that alternates between networks, such as IPv4 and IPv6, keeps a pass for each. */
const MAX_PASSES = 4;
const PASS_SYNTAX = /^(\d{1,11})-([0-9a-f]{24})-\d{1,12}$/;
/** The longest lifetime that browsers allow. All routes of a host share the cookie, so each enforces its own `ttl`. */
const COOKIE_SECONDS = 400 * 86_400;
const PUBLIC_PATHS = ["/robots.txt", "/favicon.ico", "/.well-known/**", "/manifest.json", "/{name}.webmanifest"];
const FEED_PATHS = ["/feed", "/feed/", "/rss", "/rss/", "/{name}.atom", "/{name}.rss", "/{name}.xml"];
/** Browsers request a web app manifest without cookies. */
const MANIFEST_PATHS = new PathSet(["~manifest[^/]*$"]);
/** Few large regular expressions compile faster than many small ones, but their size is limited. */
const GLOBS_PER_REGEX = 20;
const MAX_VERIFIED_PASSES = 4096;

/** The parsed settings of a plugin entry. */
interface Rules {
  ttlSeconds: number;
  paths: PathSet;
  networks: NetworkSet;
  userAgents: string[];
  /** The parts of the page before and after the attributes that depend on the request. */
  pageStart: string;
  pageEnd: string;
}

const parsedRules = new WeakMap<Config, Rules>();
/** For each `IP PASS` with a correct signature and solution, the settings that it was verified with. */
const verifiedPasses = new Map<string, Config>();

export const position = "listed";

// A request handler runs after all authentication, so `exempt_groups` works in any order of plugins.
export function requestHandler(ctx: HandlerContext<Config>) {
  const { config, request } = ctx;
  const rules = parsedRules.get(config) ?? addRules(config);
  const passes = readPasses(request);
  if (hasValidPass(ctx, rules, passes) || isExempt(ctx, rules)) return ctx.next();

  const isPage = request.headers.get("accept")?.includes("text/html");
  ctx.log.challenge = isPage ? "page" : "rejected";
  count("challenges", 1, { result: isPage ? "page" : "rejected" });
  if (isPage) return challengePage(ctx, rules, passes);
  throw new HttpError(403, {
    detail: "Open this site in a browser, to pass its check against crawlers.",
    headers: { "cache-control": "no-store" },
  });
}

function addRules(config: Config): Rules {
  const paths = [...PUBLIC_PATHS, ...(config.exempt_feeds ? FEED_PATHS : []), ...routePatterns(config.exempt_paths)];
  const rules = {
    ttlSeconds: parseDuration(config.ttl) / 1000,
    paths: new PathSet(paths),
    networks: new NetworkSet(config.exempt),
    userAgents: config.exempt_user_agents.map((name) => name.toLowerCase()),
    pageStart: pageStart(config),
    pageEnd: pageEnd(config),
  };
  parsedRules.set(config, rules);
  return rules;
}

/** Unlike a route, `exempt_paths` allows wildcards anywhere. Such globs become `~regex` patterns. */
function routePatterns(paths: string[]): string[] {
  const patterns: string[] = [];
  const globs: string[] = [];
  for (const path of paths) (isRoutePattern(path) ? patterns : globs).push(path);
  while (globs.length > 0) patterns.push(`~^(?:${globs.splice(0, GLOBS_PER_REGEX).map(globRegex).join("|")})$`);
  return patterns;
}

function isRoutePattern(path: string): boolean {
  try {
    new PathSet([path]);
    return true;
  } catch {
    return false;
  }
}

function globRegex(glob: string): string {
  return glob.replace(/\/\*\*(?=\/|$)|\*+|[$()+.[\\\]^|]/g, (token) => {
    if (token === "/**") return "(?:/.*)?";
    if (token.startsWith("*")) return token === "*" ? "[^/]*" : ".*";
    return `\\${token}`;
  });
}

function isExempt({ client, config, consumer, request }: HandlerContext<Config>, rules: Rules): boolean {
  if (rules.paths.match(request.url) === "yes" || rules.networks.has(client.ip)) return true;
  if (request.headers.get("sec-fetch-dest") === "manifest" && MANIFEST_PATHS.match(request.url) === "yes") return true;
  if (consumer?.groups.some((group) => config.exempt_groups.includes(group))) return true;
  if (rules.userAgents.length === 0) return false;
  const userAgent = request.headers.get("user-agent")?.toLowerCase() ?? "";
  return rules.userAgents.some((name) => userAgent.includes(name));
}

function hasValidPass(ctx: HandlerContext<Config>, rules: Rules, passes: string[]): boolean {
  for (const pass of passes) {
    const isCurrent = now() / 1000 < parseInt(pass, 10) + rules.ttlSeconds;
    if (isCurrent && isSolved(ctx, pass)) return true;
  }
  return false;
}

function readPasses({ headers }: Request): string[] {
  const cookies = headers.get("cookie");
  if (!cookies) return [];
  return COOKIE_VALUE.exec(cookies)?.[1].split(".", MAX_PASSES) ?? [];
}

function isSolved(ctx: HandlerContext<Config>, pass: string): boolean {
  const { client, config } = ctx;
  const key = `${client.ip} ${pass}`;
  const verifiedWith = verifiedPasses.get(key);
  if (verifiedWith?.secret === config.secret && verifiedWith.difficulty >= config.difficulty) return true;
  if (zeroBits(pass) < config.difficulty || !isSigned(ctx, pass)) return false;
  if (verifiedPasses.size >= MAX_VERIFIED_PASSES) verifiedPasses.clear();
  verifiedPasses.set(key, config);
  return true;
}

function zeroBits(pass: string): number {
  return Math.clz32(parseInt(createHash("sha256").update(pass).digest("hex").slice(0, 8), 16));
}

function isSigned(ctx: HandlerContext<Config>, pass: string): boolean {
  const [, issued, signature] = PASS_SYNTAX.exec(pass) ?? [];
  if (!issued) return false;
  const encoder = new TextEncoder();
  return timingSafeEqual(encoder.encode(signature), encoder.encode(sign(ctx, issued)));
}

/** Binds a puzzle to the client's /24 or /64 network, so that a botnet cannot share one solution. */
function sign({ client, config }: HandlerContext<Config>, issued: string): string {
  const network = toNetwork(client.ip, { ipv4: 24, ipv6: 64 });
  const text = `challenge ${issued} ${network ? prefixBits(network) : "unknown"}`;
  return createHmac("sha256", config.secret).update(text).digest("hex").slice(0, 24);
}

/** The IP version and the significant bits of a /24 or /64 network. Another notation would invalidate all cookies. */
function prefixBits(network: string): string {
  if (network.includes(".")) {
    const octets = network.split(".", 3);
    const prefix = (Number(octets[0]) << 16) | (Number(octets[1]) << 8) | Number(octets[2]);
    return `v4:${prefix.toString(2).padStart(24, "0")}`;
  }
  const groups = network.split("::")[0].split(":");
  const bits = groups.map((group) => (parseInt(group, 16) || 0).toString(2).padStart(16, "0"));
  return `v6:${bits.join("").padEnd(64, "0")}`;
}

/**
 * The pass that the next solution replaces in a full cookie. Otherwise, a route with a short `ttl` would displace the
 * passes for other networks, secrets and difficulties.
 */
function weakestPass(ctx: HandlerContext<Config>, passes: string[]): string {
  if (passes.length === 0) return "";
  const signed = passes.filter((pass) => isSigned(ctx, pass));
  return signed.sort((a, b) => zeroBits(a) - zeroBits(b))[0] ?? "";
}

/** How the page repeats the request after it has saved a pass. */
type Repeat = "navigate" | "navigate-cross-site" | "reload" | "never";

/**
 * A request from the page is same-origin and has all cookies. If another site has caused the first request, repeating
 * it that way would defeat the application's CSRF protection.
 */
function howToRepeat({ headers, method, url }: Request): Repeat {
  const site = headers.get("sec-fetch-site");
  // Browsers send `Sec-Fetch-Site` only over HTTPS. A missing `Origin` or `Referer` proves nothing.
  const source = headers.get(method === "GET" ? "referer" : "origin");
  // `none` means that the user has caused the request, for example with a search in the address bar.
  const isOwnRequest = site ? site === "same-origin" || site === "none" : source !== null && isSameHost(source, url);
  if (method !== "GET") return isOwnRequest ? "reload" : "never";
  return isOwnRequest || site === "same-site" ? "navigate" : "navigate-cross-site";
}

function isSameHost(first: string, second: string): boolean {
  return URL.canParse(first) && URL.canParse(second) && new URL(first).host === new URL(second).host;
}

function challengePage(ctx: HandlerContext<Config>, rules: Rules, passes: string[]): Response {
  const issued = String(Math.floor(now() / 1000));
  const attributes = `data-puzzle="${issued}-${sign(ctx, issued)}-" data-difficulty="${ctx.config.difficulty}"
 data-repeat="${howToRepeat(ctx.request)}" data-weakest="${weakestPass(ctx, passes)}"`;
  // With a status of 200, search engines and feed readers would store this page as the content.
  return new Response(rules.pageStart + attributes + rules.pageEnd, { status: 403, headers: PAGE_HEADERS });
}

function pageStart({ title, language }: Config): string {
  return `<!doctype html>
<html lang="${language}">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>${escapeHtml(title)}</title>
<style>${STYLE}</style>
<main `;
}

function pageEnd({ title, message }: Config): string {
  return `>
<h1>${escapeHtml(title)}</h1>
<p>${escapeHtml(message)}</p>
<progress hidden></progress>
<p role="alert" lang="en"></p>
</main>
<script>${SCRIPT}</script>
</html>
`;
}

function escapeHtml(text: string): string {
  return text.replace(/[&<>]/g, (character) => `&#${character.charCodeAt(0)};`);
}

const STYLE = `
:root { color-scheme: light dark; font: 1rem/1.5 system-ui, sans-serif }
main { max-width: 32rem; margin: 20vh auto; padding: 1rem; text-align: center }
`;

/** Runs in a sandboxed frame, whose name is the URL. The frame has no origin, so its navigation is cross-site. */
const FRAME_SCRIPT = "top.location.replace(name)";

/** Runs in the browser. It has its own SHA-256 (FIPS 180-4), because `crypto.subtle` is slow and needs HTTPS. */
const SCRIPT = `
const { puzzle, difficulty, repeat, weakest } = document.querySelector("main").dataset;
const progress = document.querySelector("progress");

const primes = [];
for (let n = 2; primes.length < 64; n++) if (primes.every((prime) => n % prime)) primes.push(n);
const fraction = (root) => ((root % 1) * 2 ** 32) | 0;
const K = Int32Array.from(primes, (prime) => fraction(Math.cbrt(prime)));
const H = Int32Array.from(primes.slice(0, 8), (prime) => fraction(Math.sqrt(prime)));
const w = new Int32Array(64);
const rotate = (x, n) => (x >>> n) | (x << (32 - n));

// The first 32 bits of the hash of up to 55 ASCII characters.
function hash(text) {
  w.fill(0, 0, 16);
  for (let i = 0; i <= text.length; i++) w[i >> 2] |= (text.charCodeAt(i) || 128) << (24 - (i % 4) * 8);
  w[15] = text.length * 8;
  let a = H[0], b = H[1], c = H[2], d = H[3], e = H[4], f = H[5], g = H[6], h = H[7];
  for (let i = 0; i < 64; i++) {
    if (i >= 16) {
      const x = w[i - 15], y = w[i - 2];
      w[i] = w[i - 16] + (rotate(x, 7) ^ rotate(x, 18) ^ (x >>> 3)) + w[i - 7] + (rotate(y, 17) ^ rotate(y, 19) ^ (y >>> 10));
    }
    const t1 = (h + (rotate(e, 6) ^ rotate(e, 11) ^ rotate(e, 25)) + ((e & f) ^ (~e & g)) + K[i] + w[i]) | 0;
    const t2 = ((rotate(a, 2) ^ rotate(a, 13) ^ rotate(a, 22)) + ((a & b) ^ (a & c) ^ (b & c))) | 0;
    h = g; g = f; f = e; e = (d + t1) | 0; d = c; c = b; b = a; a = (t1 + t2) | 0;
  }
  return (a + H[0]) | 0;
}

function stop(message) {
  progress.hidden = true;
  document.querySelector("[role=alert]").textContent = message;
}

function save(pass) {
  const passes = () => (/(?:^|; )${COOKIE}=([^;]*)/.exec(document.cookie) || ["", ""])[1].split(".").filter(Boolean);
  const kept = passes().filter((other, _, all) => all.length < ${MAX_PASSES} || other !== weakest);
  const value = [pass, ...kept].slice(0, ${MAX_PASSES}).join(".");
  // A form from another site, such as a login provider, needs the pass. Browsers accept SameSite=None only with Secure.
  const scope = location.protocol === "https:" ? "; SameSite=None; Secure" : "";
  document.cookie = "${COOKIE}=" + value + "; Path=/; Max-Age=${COOKIE_SECONDS}" + scope;
  if (!passes().includes(pass)) return stop("Allow cookies for this site, and reload the page.");
  // Counts the attempts of this tab, to end a loop of reloads.
  const recent = JSON.parse(sessionStorage.getItem("${COOKIE}") || "[]").filter((time) => Date.now() - time < 60000);
  if (recent.length >= ${MAX_PASSES}) {
    return stop("The site does not accept the result. Your IP address may be changing, or a proxy removes cookies.");
  }
  sessionStorage.setItem("${COOKIE}", JSON.stringify([...recent, Date.now()]));
  repeatRequest();
}

function repeatRequest() {
  if (repeat === "never") return stop("The check is complete. Go back, and submit the form again.");
  // This page stays open if the response is a download.
  progress.hidden = true;
  setTimeout(stop, 2000, "The check is complete. If no page or download opens, reload this page.");
  if (repeat === "reload") return location.reload();
  // A sandboxed frame can navigate only the top window.
  if (repeat === "navigate-cross-site" && window !== top) return;

  // A reload would not jump to the fragment, and a navigation within the same URL would only jump.
  const url = location.href;
  const [base] = url.split("#");
  if (base !== url) history.replaceState(null, "", base + (base.includes("?") ? "&" : "?") + location.hash);
  if (repeat === "navigate") return location.replace(url);
  const frame = Object.assign(document.createElement("iframe"), { hidden: true, name: url });
  frame.setAttribute("sandbox", "allow-scripts allow-top-navigation allow-downloads");
  frame.srcdoc = "<script>${FRAME_SCRIPT}<\\/script>";
  document.body.append(frame);
}

// Browsers slow down the timers of background tabs, but not their messages.
const channel = new MessageChannel();
channel.port1.onmessage = ({ data: first }) => {
  const bits = Number(difficulty);
  for (let nonce = first; nonce < first + 5000; nonce++) {
    if (Math.clz32(hash(puzzle + nonce)) >= bits) return save(puzzle + nonce);
  }
  channel.port2.postMessage(first + 5000);
};
progress.hidden = false;
channel.port2.postMessage(0);
`;

const sourceHash = (source: string) => `'sha256-${createHash("sha256").update(source).digest("base64")}'`;

const PAGE_HEADERS = {
  "content-type": "text/html; charset=utf-8",
  "cache-control": "no-store",
  "content-security-policy": [
    "default-src 'none'",
    `script-src ${sourceHash(SCRIPT)} ${sourceHash(FRAME_SCRIPT)}`,
    `style-src ${sourceHash(STYLE)}`,
  ].join("; "),
};
