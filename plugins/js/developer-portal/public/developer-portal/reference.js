// Shows the API reference and its request console with Scalar.

import { consoleKey, forgetKey, KEY_HEADER, rememberKey } from "./console-key.js";
import { isDark, tagSlug } from "./site.js";

/** @typedef {{ components?: { securitySchemes?: Record<string, { name?: string, description?: string }> } }} Api */

/** @param {string} id */
const element = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

function showConsoleKey() {
  element("suffix").textContent = `…${consoleKey().slice(-4)}`;
  element("console-key").hidden = !consoleKey();
}

/**
 * Prefills the portal's API key, whose security scheme the gateway has added to the published document.
 * @param {Api} api
 */
function authentication(api) {
  const schemes = Object.entries(api.components?.securitySchemes ?? {});
  const found = schemes.find(([, scheme]) => scheme.name?.toLowerCase() === KEY_HEADER.toLowerCase());
  if (!found) return undefined;
  const [name, scheme] = found;
  scheme.description = "Create a key under [API keys](keys).";
  return { preferredSecurityScheme: name, securitySchemes: { [name]: { value: consoleKey() } } };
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

/** Keeps the portal's session cookie from the API, and remembers a key that the customer has entered. */
function interceptRequests() {
  const send = window.fetch;
  window.fetch = async (resource, options) => {
    const request = new Request(resource, { ...options, credentials: "omit" });
    const response = await send(request);
    const key = request.headers.get(KEY_HEADER);
    if (key && response.status === 401) forgetKey();
    else if (key) rememberKey(key);
    showConsoleKey();
    return response;
  };
}

async function showReference() {
  const response = await fetch("openapi.json");
  if (!response.ok) throw new Error(`The API reference is unavailable (status ${response.status}).`);
  const api = parseDocument(await response.text());
  interceptRequests();
  Reflect.get(window, "Scalar").createApiReference(element("reference"), {
    authentication: authentication(api),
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

element("forget").addEventListener("click", () => {
  forgetKey();
  location.reload();
});
showConsoleKey();
try {
  await showReference();
} catch (error) {
  element("reference").className = "card error";
  element("reference").textContent = /** @type {Error} */ (error).message;
}
