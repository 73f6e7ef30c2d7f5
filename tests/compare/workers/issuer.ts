// What the signatures of the load and their checks in jose.ts and webhook.ts agree on.

export const SECRET = "a-secret-only-for-the-comparison";
export const ISSUER = "https://login.example.com";
export const AUDIENCE = "shop";
