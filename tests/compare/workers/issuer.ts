// Signing parameters shared by the sample requests and their verifiers in jose.ts and webhook.ts.

export const SECRET = "a-secret-only-for-the-comparison";
export const ISSUER = "https://login.example.com";
export const AUDIENCE = "shop";
