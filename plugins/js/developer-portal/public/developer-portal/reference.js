// Shows the API reference and its request console with Scalar.

import {
  consoleKey,
  forgetKey,
  forgetKeyOfOthers,
  KEY_HEADER,
  onLoginInOtherTab,
  reloadAfterBack,
  rememberKey,
} from "./console-key.js";
import { isDark, tagSlug } from "./site.js";

/** @typedef {{ components?: { securitySchemes?: Record<string, { name?: string, description?: string }> } }} Api */

/** @param {string} id */
const element = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
const keyNotice = element("console-key");
const keySuffix = element("suffix");
const reference = element("reference");

/** The browser's own `fetch`, which sends the session cookie. */
const send = window.fetch;

/**
 * Asks the gateway who is logged in. Returns `undefined` if it cannot tell.
 * @returns {Promise<import("./console-key.js").CustomerId | undefined>}
 */
async function currentCustomer() {
  const response = await send("api/keys").catch(() => null);
  if (response?.status === 401) return null;
  const profile = response?.ok ? await response.json().catch(() => null) : null;
  return profile?.id;
}

/** Forgets the key if its login has ended. Returns the key only if the gateway has confirmed that login. */
async function confirmedKey() {
  if (!consoleKey()) return "";
  const customer = await currentCustomer();
  if (customer === undefined) return "";
  forgetKeyOfOthers(customer);
  return consoleKey();
}

const clearPage = () => document.body.replaceChildren();

/** Scalar keeps its own copy of the key, and the responses that it got with the key. */
function resetConsole() {
  forgetKey();
  clearPage();
  location.reload();
}

function showConsoleKey() {
  keySuffix.textContent = `…${consoleKey().slice(-4)}`;
  keyNotice.hidden = !consoleKey();
}

/**
 * Prefills the portal's API key, whose security scheme the gateway has added to the published document.
 * @param {Api} api
 * @param {string} key
 */
function authentication(api, key) {
  const schemes = Object.entries(api.components?.securitySchemes ?? {});
  const found = schemes.find(([, scheme]) => scheme.name?.toLowerCase() === KEY_HEADER.toLowerCase());
  if (!found) return undefined;
  const [name, scheme] = found;
  scheme.description = "Create a key under [API keys](keys).";
  return { preferredSecurityScheme: name, securitySchemes: { [name]: { value: key } } };
}

/**
 * Parses the document. The gateway's technical name for the API key is replaced, because Scalar displays it.
 * @param {string} json
 */
function parseDocument(json) {
  const renamed = json.replaceAll(`"gateway-header-${KEY_HEADER.toLowerCase()}"`, '"ApiKey"');
  const sharedParameters = JSON.parse(renamed).components?.parameters ?? {};
  // Scalar ignores a description beside a parameter's `$ref`, which overrides the shared one in OpenAPI 3.1.
  return JSON.parse(renamed, (_, value) => {
    const name = value?.description && value.$ref?.match?.(/^#\/components\/parameters\/(.+)/)?.[1];
    const shared = name && sharedParameters[name];
    return shared ? { ...shared, description: value.description } : value;
  });
}

/**
 * Remembers a key that the customer has entered, and forgets one that the gateway rejects. Any other 401 comes from the
 * application, and says nothing about the key.
 * @param {string} key
 * @param {Response} response
 */
async function recordKey(key, response) {
  if (response.status === 401) {
    const isInvalid = response.headers.get("www-authenticate")?.includes('error="invalid_key"');
    if (isInvalid && key === consoleKey()) forgetKey();
  } else if (key !== consoleKey()) {
    const customer = await currentCustomer();
    if (customer !== undefined) rememberKey(key, customer);
  }
  showConsoleKey();
}

/** Keeps the portal's session cookie from the API. */
function interceptRequests() {
  window.fetch = async (resource, options) => {
    const request = new Request(resource, { ...options, credentials: "omit" });
    const response = await send(request);
    const key = request.headers.get(KEY_HEADER);
    if (key) void recordKey(key, response);
    return response;
  };
}

async function showReference() {
  const [response, key] = await Promise.all([fetch("openapi.json"), confirmedKey()]);
  if (key) showConsoleKey();
  if (!response.ok) throw new Error(`The API reference is unavailable (status ${response.status}).`);
  const api = parseDocument(await response.text());
  interceptRequests();
  Reflect.get(window, "Scalar").createApiReference(reference, {
    authentication: authentication(api, key),
    content: api,
    generateTagSlug: (/** @type {{ name: string }} */ tag) => tagSlug(tag.name),
    forceDarkModeState: isDark() ? "dark" : "light",
    // The portal's header has these controls.
    hideDarkModeToggle: true,
    hideSearch: true,
    documentDownloadType: "json",
    // These features would contact the servers of Scalar or other companies.
    agent: { disabled: true },
    mcp: { disabled: true },
    hideClientButton: true,
    hideOpenInAiLinks: true,
    showDeveloperTools: "never",
    telemetry: false,
    withDefaultFonts: false,
  });
}

element("forget").addEventListener("click", resetConsole);
onLoginInOtherTab((customer) => {
  forgetKeyOfOthers(customer);
  const hadKey = !keyNotice.hidden;
  if (customer === null || (hadKey && !consoleKey())) resetConsole();
});
// A session can also end without the portal.
document.addEventListener("visibilitychange", async () => {
  if (document.hidden || !consoleKey()) return;
  await confirmedKey();
  if (!consoleKey()) resetConsole();
});
reloadAfterBack(clearPage);
try {
  await showReference();
} catch (error) {
  reference.className = "card error";
  reference.textContent = /** @type {Error} */ (error).message;
}
