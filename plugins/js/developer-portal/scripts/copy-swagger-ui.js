// Copies Swagger UI and its licenses into the assets, so that the portal needs no CDN.

import { cpSync } from "node:fs";

const FILES = ["swagger-ui-bundle.js", "swagger-ui-bundle.js.LICENSE.txt", "swagger-ui.css", "LICENSE", "NOTICE"];

for (const file of FILES) {
  cpSync(`node_modules/swagger-ui-dist/${file}`, `public/developer-portal/swagger-ui/${file}`);
}
