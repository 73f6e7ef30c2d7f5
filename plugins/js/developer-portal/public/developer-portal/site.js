// What every page has: the current section, the dark mode, the search, and buttons that copy code. A custom layout
// can omit any of the header's controls.

import { forgetKeyOfOthers, onLoginInOtherTab } from "./console-key.js";

/** @typedef {{ link: string, title: string, context: string, text: string }} SearchEntry */

const THEME_STORAGE_KEY = "developer-portal-theme";
const MAX_RESULTS = 8;
const COPIED_NOTICE_MS = 2000;

const input = /** @type {HTMLInputElement | null} */ (document.querySelector("input#search"));
const results = /** @type {HTMLElement | null} */ (document.querySelector("#results:not(main *)"));
const themeButton = document.querySelector("#theme:not(main *)");

/** @type {Map<string, Promise<any>>} */
const searchSources = new Map();

function markCurrentSection() {
  const links = [...document.querySelectorAll(".site-header nav a")];
  const url = location.origin + location.pathname;
  const current = links.find((link) => /** @type {HTMLAnchorElement} */ (link).href === url) ?? links[0];
  if (current) current.ariaCurrent = "true";
}

export const isDark = () => document.documentElement.style.colorScheme === "dark";

/** @param {string} theme */
function showTheme(theme) {
  document.documentElement.style.colorScheme = theme;
  if (themeButton) themeButton.ariaPressed = String(isDark());
  // Scalar's colours depend on these classes.
  document.body.classList.toggle("dark-mode", isDark());
  document.body.classList.toggle("light-mode", !isDark());
}

/**
 * Returns the link to an operation in the reference.
 * @param {string} method
 * @param {string} path
 * @param {string} [tag]
 */
function operationLink(method, path, tag) {
  const section = tag ? `tag/${tagSlug(tag)}/` : "";
  return `reference#${section}${method.toUpperCase()}${path}`;
}

/** @param {string} name */
export const tagSlug = (name) => name.toLowerCase().replace(/[^\p{L}\p{N}]+/gu, "-");

/**
 * Downloads a JSON file once. After a failure it returns `null`, and the next search tries again.
 * @param {string} file
 */
async function load(file) {
  const download = async () => {
    const response = await fetch(new URL(file, import.meta.url));
    return response.ok ? response.json() : null;
  };
  if (!searchSources.has(file))
    searchSources.set(
      file,
      download().catch(() => null),
    );
  const content = await searchSources.get(file);
  if (!content) searchSources.delete(file);
  return content;
}

/** Operations are read from the published document, so that a new one needs no build. */
async function loadSearchIndex() {
  const [guides, api] = await Promise.all([load("search.json"), load("openapi.json")]);
  if (!guides) return null;
  /** @type {SearchEntry[]} */
  const entries = [...guides];
  for (const [path, operations] of Object.entries(api?.paths ?? {})) {
    for (const method of ["get", "post", "put", "patch", "delete"].filter((name) => operations[name])) {
      const { summary, description = "", tags } = operations[method];
      const context = `${method.toUpperCase()} ${path}`;
      entries.push({
        link: operationLink(method, path, tags?.[0]),
        title: summary ?? path,
        context,
        text: description,
      });
    }
  }
  return entries;
}

/** @param {SearchEntry} entry */
function resultLink({ link, title, context }) {
  const anchor = Object.assign(document.createElement("a"), { href: new URL(link, import.meta.url).href });
  anchor.append(title, Object.assign(document.createElement("small"), { textContent: context }));
  return anchor;
}

/**
 * Shows the entries that contain every word. Matches in titles come first.
 * @param {HTMLInputElement} input
 * @param {HTMLElement} results
 */
async function search(input, results) {
  const entries = await loadSearchIndex();
  const words = input.value.toLowerCase().split(/\s+/).filter(Boolean);
  results.hidden = words.length === 0;
  if (!entries) {
    results.textContent = "The search could not be loaded. Type to try again.";
    return;
  }
  const matches = (/** @type {string} */ text) => words.every((word) => text.toLowerCase().includes(word));
  const found = entries.filter(({ title, context, text }) => matches(`${title} ${context} ${text}`));
  found.sort((a, b) => Number(matches(b.title)) - Number(matches(a.title)));
  results.replaceChildren(...found.slice(0, MAX_RESULTS).map(resultLink));
  if (found.length === 0) results.textContent = "No results";
}

/**
 * Browsers provide the clipboard only on HTTPS and localhost, so the button is hidden elsewhere.
 * @param {HTMLElement} button
 * @param {() => string} readText
 */
export function copyOnClick(button, readText) {
  button.hidden = !navigator.clipboard;
  button.addEventListener("click", async () => {
    await navigator.clipboard.writeText(readText());
    button.textContent = "Copied";
    setTimeout(() => {
      button.textContent = "Copy";
    }, COPIED_NOTICE_MS);
  });
}

function addCopyButtons() {
  for (const code of document.querySelectorAll(".prose pre > code")) {
    const button = Object.assign(document.createElement("button"), { className: "button", textContent: "Copy" });
    copyOnClick(button, () => code.textContent?.trimEnd() ?? "");
    code.after(button);
  }
}

onLoginInOtherTab(forgetKeyOfOthers);
markCurrentSection();
addCopyButtons();
const systemTheme = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
// Without the button, a reader could not undo an earlier choice.
showTheme((themeButton && localStorage.getItem(THEME_STORAGE_KEY)) ?? systemTheme);
themeButton?.addEventListener("click", () => {
  const theme = isDark() ? "light" : "dark";
  localStorage.setItem(THEME_STORAGE_KEY, theme);
  showTheme(theme);
});
if (input && results) {
  input.addEventListener("input", () => search(input, results));
  input.addEventListener("keydown", ({ key }) => {
    if (key === "Enter" && !results.hidden) results.querySelector("a")?.click();
  });
  addEventListener("click", ({ target }) => {
    if (target !== input) results.hidden = true;
  });
}
