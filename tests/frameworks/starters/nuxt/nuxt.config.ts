export default defineNuxtConfig({
  compatibilityDate: "2026-04-01",
  telemetry: false,
  devtools: { enabled: false },
  nitro: { preset: "cloudflare_module", cloudflare: { deployConfig: true, nodeCompat: true } },
});
