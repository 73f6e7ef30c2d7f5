// Converts between the body of a message and its document. A JSON or text body is the document itself. Any other is
// wrapped as `{"$queue": {"contentType"}, "base64" or "json"}`.

import { bytesOf, load } from "dgate:idl";

export type ContentType = "json" | "text" | "bytes" | "v8";

interface Wrapper {
  $queue?: { contentType?: ContentType };
  base64?: string;
  json?: unknown;
}

/** In base64 and with their wrapper, these bytes still fit in a document. */
const MAX_BYTES = 767 * 1024;

const clones = () => load<typeof import("dgate:web/clone")>("dgate:web/clone");

/** Creates the `StateError` of a message that is not sent. */
export function refusal(code: "invalid" | "too_large", message: string): Error {
  return Object.assign(new TypeError(message), { code, outcome: "not_applied" });
}

/** Returns the JSON of a body's document. */
export function encodeBody(body: unknown, contentType: ContentType = "json"): string {
  if (body === undefined) throw refusal("invalid", "a message needs a body");
  try {
    return encodeAs(contentType, body);
  } catch (error) {
    if (error instanceof Error && !("outcome" in error))
      throw refusal("invalid", `the body cannot be sent: ${error.message}`);
    throw error;
  }
}

function encodeAs(contentType: ContentType, body: unknown): string {
  switch (contentType) {
    case "json":
      return encodeJson(body);
    case "text":
      if (typeof body !== "string") throw refusal("invalid", "the content type `text` needs a string");
      return JSON.stringify(body.toWellFormed());
    case "bytes":
      return wrap(contentType, bytesOf(body, "a body of the content type `bytes`"));
    case "v8":
      return wrap(contentType, clones().serialize(body, MAX_BYTES));
    default:
      throw refusal("invalid", `unknown content type \`${contentType}\`: expected json, text, bytes or v8`);
  }
}

function encodeJson(body: unknown): string {
  const json = JSON.stringify(body);
  if (json === undefined) throw refusal("invalid", "the body has no JSON form: use the content type `v8`");
  // A body that came from a client must not pass for a wrapper.
  const needsWrapper = json.includes('"$queue":') && JSON.parse(json).$queue !== undefined;
  return needsWrapper ? `{"$queue":{"contentType":"json"},"json":${json}}` : json;
}

function wrap(contentType: ContentType, bytes: Uint8Array | undefined): string {
  if (bytes === undefined || bytes.length > MAX_BYTES) {
    throw refusal("too_large", `the body has more than ${MAX_BYTES} bytes, which take 1 MiB in base64`);
  }
  return `{"$queue":{"contentType":"${contentType}"},"base64":"${bytes.toBase64()}"}`;
}

export function decodeBody(data: unknown): unknown {
  const { $queue, base64 = "", json } = (data ?? {}) as Wrapper;
  switch ($queue?.contentType) {
    case "json":
      return json;
    case "bytes":
      return Uint8Array.fromBase64(base64);
    case "v8":
      return clones().deserialize(Uint8Array.fromBase64(base64));
    default:
      return data;
  }
}
