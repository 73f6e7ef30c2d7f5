// Signs Route 53 requests with AWS Signature Version 4.
import { createHash, createHmac } from "dgate/crypto";

/** Route 53 is a global service that expects signatures for this region. */
const REGION = "us-east-1";
const SERVICE = "route53";
const ALGORITHM = "AWS4-HMAC-SHA256";

const sha256 = (text: string) => createHash("sha256").update(text).digest("hex");

/** Returns the authentication headers. The path and query must contain only unreserved characters (RFC 3986 §2.3). */
export function signedHeaders(method: string, url: URL, body: string): Record<string, string> {
  const time = new Date().toISOString().replace(/[-:]|\.\d+/g, "");
  // In alphabetical order after `host`, which the client adds.
  const headers: Record<string, string> = { "x-amz-date": time };
  const sessionToken = process.env.AWS_SESSION_TOKEN;
  if (sessionToken !== undefined) headers["x-amz-security-token"] = sessionToken;

  const signed = Object.entries({ host: url.host, ...headers });
  const names = signed.map(([name]) => name).join(";");
  const lines = signed.map(([name, value]) => `${name}:${value}\n`).join("");
  const query = new URLSearchParams(url.search);
  query.sort();
  const canonicalRequest = [method, url.pathname, query.toString(), lines, names, sha256(body)].join("\n");

  const scope = [time.slice(0, 8), REGION, SERVICE, "aws4_request"];
  let key: string | Uint8Array = `AWS4${process.env.AWS_SECRET_ACCESS_KEY}`;
  for (const part of scope) {
    key = createHmac("sha256", key).update(part).digest();
  }
  const text = [ALGORITHM, time, scope.join("/"), sha256(canonicalRequest)].join("\n");
  const signature = createHmac("sha256", key).update(text).digest("hex");
  const credential = [process.env.AWS_ACCESS_KEY_ID, ...scope].join("/");
  headers.authorization = `${ALGORITHM} Credential=${credential}, SignedHeaders=${names}, Signature=${signature}`;
  return headers;
}
