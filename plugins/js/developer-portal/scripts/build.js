// Builds the site in public/ from pages/. Each Markdown file becomes a guide with an entry in the sidebar and in the
// search index, each HTML file a page, and other files are copied. Scalar, which shows the API reference, is copied too,
// so that the portal needs no CDN.

import { isUtf8 } from "node:buffer";
import { cpSync, existsSync, mkdirSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { posix, sep } from "node:path";
import { Marked } from "marked";

const BASE = "/developer-portal/";
const OUTPUT = "public/developer-portal";
/** Lists the files of the previous build, which the next build deletes. */
const MANIFEST = "built-files.json";
const MARKDOWN = /\.(md|markdown)$/i;
const FRONT_MATTER = /^---\n[\w-]+:.*?\n---(\n|$)/s;
const TITLES = new Map([
  ["reference.html", "API reference"],
  ["keys.html", "API keys"],
]);
const NOT_FOUND = `<main class="prose narrow"><h1>Page not found</h1>
<p>This page does not exist. Use the search, or go to the <a href="/developer-portal/">home page</a>.</p></main>`;
const ENTITIES = { "&amp;": "&", "&lt;": "<", "&gt;": ">", "&quot;": '"', "&#39;": "'" };

/** @typedef {{ file: string, name: string, link: string, title: string, html: string }} Guide */

/**
 * @param {string} message
 * @returns {never}
 */
function fail(message) {
  console.error(`cannot build the portal: ${message}`);
  process.exit(1);
}

/** @param {string} file */
function read(file) {
  const bytes = readFileSync(`pages/${file}`);
  if (!isUtf8(bytes) || bytes.includes(0)) fail(`${file} is not UTF-8 text: save it as UTF-8`);
  return new TextDecoder().decode(bytes).normalize().replace(/\r\n?/g, "\n");
}

/** @param {string} html */
const withoutTags = (html) => html.replace(/<[^>]*>/g, "");

/** @param {string} html */
const toText = (html) =>
  withoutTags(html).replace(/&(amp|lt|gt|quot|#39);/g, (entity) => Reflect.get(ENTITIES, entity));

/** @param {string} html */
const titleOf = (html) => withoutTags(html.match(/<h1[^>]*>(.*?)<\/h1>/is)?.[1] ?? "").trim();

/**
 * Returns a heading's ID, with a number if the page already uses that ID.
 * @param {string} html
 * @param {Set<string>} used
 */
function uniqueAnchor(html, used) {
  const words = toText(html).toLowerCase();
  const base = words.replace(/[^\p{L}\p{N}]+/gu, "-") || "section";
  let anchor = base;
  for (let number = 1; used.has(anchor); number++) anchor = `${base}-${number}`;
  used.add(anchor);
  return anchor;
}

/**
 * A number at the start of a file's name sets the guide's position, and is not part of its URL.
 * @param {string} file
 */
const guideName = (file) => file.replace(MARKDOWN, "").replace(/(?<=^|\/)\d+-(?=[^/]+$)/, "");

/**
 * Lets a link name a guide's file, as in `2-quickstart.md#create-a-key`.
 * @param {import("marked").Token} token
 */
function linkToGuide(token) {
  if (token.type !== "link") return;
  const [path] = token.href.split("#");
  const isRelative = !URL.canParse(path) && !path.startsWith("/");
  if (isRelative && MARKDOWN.test(path)) token.href = guideName(path) + token.href.slice(path.length);
}

/** @param {string} text */
function renderMarkdown(text) {
  const used = new Set(Array.from(layout.matchAll(/\sid=["']?([^"'\s>]+)/g), ([, id]) => id));
  const markdown = new Marked({
    walkTokens: linkToGuide,
    renderer: {
      heading({ tokens, depth }) {
        const html = this.parser.parseInline(tokens);
        return `<h${depth} id="${uniqueAnchor(html, used)}">${html}</h${depth}>\n`;
      },
    },
  });
  // Pasted text can have a no-break space after the #, which would turn the heading into a paragraph.
  const body = text.replace(FRONT_MATTER, "").replace(/^(#+)\u00a0/gm, "$1 ");
  return markdown.parse(body, { async: false });
}

/**
 * @param {string} file
 * @returns {Guide}
 */
function readGuide(file) {
  const name = guideName(file);
  const path = name.replace(/(?<=^|\/)index$/, "");
  const link = BASE + path.split("/").map(encodeURIComponent).join("/");
  const html = renderMarkdown(read(file));
  const title = titleOf(html) || fail(`${file} has no title: start it with a line such as "# Pagination"`);
  return { file, name, link, title, html };
}

/**
 * @param {Guide[]} guides
 * @param {Guide} current
 */
function withSidebar(guides, current) {
  const links = guides.map(({ name, link, title }) => {
    const attribute = name === current.name ? ' aria-current="page"' : "";
    return `<a href="${link}"${attribute}>${title}</a>`;
  });
  const sidebar = `<nav aria-label="Guides">${links.join("")}</nav>`;
  return `<div class="guide">${sidebar}<main class="prose">${current.html}${pager(guides, current)}</main></div>`;
}

/**
 * Links to the previous and the next guide.
 * @param {Guide[]} guides
 * @param {Guide} current
 */
function pager(guides, current) {
  const index = guides.indexOf(current);
  const previous = guides[index - 1];
  const next = guides[index + 1];
  const back = previous ? `<a rel="prev" href="${previous.link}">← ${previous.title}</a>` : "";
  const forward = next ? `<a rel="next" href="${next.link}">${next.title} →</a>` : "";
  return `<nav class="pager" aria-label="More guides">${back}${forward}</nav>`;
}

/**
 * Returns one search entry for each section.
 * @param {Guide} guide
 */
function searchEntries({ link, title, html }) {
  const sections = html.matchAll(/<h[1-3] id="(.*?)">(.*?)<\/h[1-3]>(.*?)(?=<h[1-3] |$)/gs);
  return Array.from(sections, ([, anchor, heading, body]) => ({
    link: `${link}#${anchor}`,
    title: toText(heading),
    context: toText(title),
    text: toText(body),
  }));
}

/**
 * @param {string} title
 * @param {string} content
 */
const withLayout = (title, content) =>
  layout.replace(/%TITLE%|%CONTENT%/g, (placeholder) => (placeholder === "%TITLE%" ? title : content));

/**
 * A complete document is published as it is, and a fragment gets the layout.
 * @param {string} file
 */
function readPage(file) {
  const bytes = readFileSync(`pages/${file}`);
  if (/<(!doctype|html)[\s>]/i.test(bytes.toString())) return bytes;
  const html = read(file);
  const title = TITLES.get(file);
  if (title) return withLayout(title, html);
  const content = /<main[\s>]/i.test(html) ? html : `<main class="prose narrow">${html}</main>`;
  return withLayout(titleOf(html) || posix.basename(file, ".html"), content);
}

/** Returns the files in pages/ and its subfolders in the sidebar's order, without hidden files and editors' backups. */
function listSources() {
  const paths = readdirSync("pages", { recursive: true, encoding: "utf8" }).map((path) => path.replaceAll(sep, "/"));
  const files = paths.filter((path) => !/(^|\/)\.|~$/.test(path) && statSync(`pages/${path}`).isFile());
  return files.sort(new Intl.Collator("en", { numeric: true }).compare);
}

/** @type {Map<string, { source: string, content: string | Buffer }>} */
const site = new Map();

/**
 * @param {string} path
 * @param {string} source
 * @param {string | Buffer} content
 */
function add(path, source, content) {
  const other = site.get(path)?.source;
  if (other) fail(`${other} and ${source} have the same URL: rename one of them`);
  site.set(path, { source, content });
}

const layout = read("layout.html");
if (!layout.includes("%CONTENT%")) fail("layout.html lacks %CONTENT%: put it where a page's content belongs");
const sources = listSources().filter((file) => file !== "layout.html");
const guides = sources.filter((file) => MARKDOWN.test(file)).map(readGuide);
for (const guide of guides) add(`${guide.name}.html`, guide.file, withLayout(guide.title, withSidebar(guides, guide)));
for (const file of sources.filter((file) => !MARKDOWN.test(file))) {
  add(file, file, file.endsWith(".html") ? readPage(file) : readFileSync(`pages/${file}`));
}
add("search.json", "the search index", JSON.stringify(guides.flatMap(searchEntries)));
if (!site.has("404.html")) add("404.html", "the default page", withLayout("Page not found", NOT_FOUND));

// A guide that was deleted must not stay online. Before the first build, index.html is a placeholder.
const previous = existsSync(MANIFEST) ? JSON.parse(readFileSync(MANIFEST, "utf8")) : ["index.html"];
for (const path of previous) rmSync(`${OUTPUT}/${path}`, { force: true });
writeFileSync(MANIFEST, JSON.stringify([...site.keys()]));
for (const [path, { content }] of site) {
  mkdirSync(posix.dirname(`${OUTPUT}/${path}`), { recursive: true });
  writeFileSync(`${OUTPUT}/${path}`, content);
}
cpSync("node_modules/@scalar/api-reference/dist/browser/standalone.js", `${OUTPUT}/scalar.js`);
