// What the token of the load and its check in jose.ts agree on.

export const SECRET = "a-secret-only-for-the-comparison";
export const ISSUER = "https://login.example.com";
export const AUDIENCE = "shop";
