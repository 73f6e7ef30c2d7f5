// Checks a bearer token with jose.

import { jwtVerify } from "jose";
import { AUDIENCE, ISSUER, SECRET } from "./issuer.ts";

const secret = new TextEncoder().encode(SECRET);
const key = await crypto.subtle.importKey("raw", secret, { name: "HMAC", hash: "SHA-256" }, false, ["verify"]);

export default {
  async fetch(request: Request): Promise<Response> {
    const token = request.headers.get("Authorization")?.replace(/^Bearer /, "") ?? "";
    try {
      const { payload } = await jwtVerify(token, key, { algorithms: ["HS256"], issuer: ISSUER, audience: AUDIENCE });
      return Response.json({ user: payload.sub, scope: payload.scope });
    } catch (error) {
      return Response.json({ error: String(error) }, { status: 401 });
    }
  },
};
