import cloudflare from "@astrojs/cloudflare";
import react from "@astrojs/react";
import { defineConfig } from "astro/config";

const adapter = cloudflare({ platformProxy: { enabled: false } });

export default defineConfig({ output: "server", adapter, integrations: [react()] });
