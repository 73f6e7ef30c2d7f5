// Shows the API reference and its request console with Swagger UI.

const KEY_HEADER = "X-API-Key";

/**
 * Says where to get the portal's API key. The gateway has added its security scheme to the published document.
 * @param {{ components?: { securitySchemes?: Record<string, { name?: string, description?: string }> } }} spec
 */
function describeKey(spec) {
  for (const scheme of Object.values(spec.components?.securitySchemes ?? {})) {
    if (scheme.name?.toLowerCase() === KEY_HEADER.toLowerCase())
      scheme.description = "Create a key under **API keys**.";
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
  describeKey(spec);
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
