// Shows the API reference and its request console with Swagger UI.

const KEY_HEADER = "X-API-Key";
const METHODS = ["get", "put", "post", "delete", "options", "head", "patch", "trace"];

/**
 * @typedef {{ security?: object[] }} Secured
 * @typedef {Secured & {
 *   components?: { securitySchemes?: object },
 *   paths?: Record<string, Record<string, Secured>>,
 * }} OpenApiDocument
 */

/**
 * Adds the portal's API key to every operation, because the upstream's document does not declare it.
 * @param {OpenApiDocument} spec
 */
function requireKey(spec) {
  const scheme = { type: "apiKey", in: "header", name: KEY_HEADER, description: "Create a key under **API keys**." };
  spec.components ??= {};
  spec.components.securitySchemes = { PortalKey: scheme, ...spec.components.securitySchemes };
  const operations = Object.values(spec.paths ?? {}).flatMap((path) => METHODS.map((method) => path?.[method]));
  for (const secured of [spec, ...operations.filter((operation) => operation?.security)]) {
    const alternatives = secured.security?.length ? secured.security : [{}];
    secured.security = alternatives.map((schemes) => ({ ...schemes, PortalKey: [] }));
  }
}

const root = /** @type {HTMLElement} */ (document.getElementById("reference"));
try {
  /** @type {((options: object) => void) | undefined} */
  const swaggerUi = Reflect.get(window, "SwaggerUIBundle");
  if (!swaggerUi) throw new Error("Swagger UI is missing. Run `npm install`, and deploy the portal again.");
  const response = await fetch("openapi.json");
  if (!response.ok) throw new Error(`The API reference is unavailable (status ${response.status}).`);
  const spec = await response.json();
  requireKey(spec);
  swaggerUi({
    spec,
    domNode: root,
    deepLinking: true,
    tryItOutEnabled: true,
    validatorUrl: null,
    // The API must not receive the portal's session cookie.
    requestInterceptor: (/** @type {object} */ request) => Object.assign(request, { credentials: "omit" }),
  });
} catch (error) {
  root.className = "card error";
  root.textContent = /** @type {Error} */ (error).message;
}
