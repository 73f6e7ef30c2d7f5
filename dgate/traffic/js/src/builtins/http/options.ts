// Parses the arguments of `http.request`, and rejects options that the underlying `fetch` cannot honor.
import { nodeError } from "dgate:node/errors";
import type { Any, Callback, Options } from "dgate:node/stream/state";
import { urlToHttpOptions } from "dgate:node/url";
import { unsupported } from "dgate:tcp/errors";

/** Options that customize how the connection is established. */
const CONNECTION_OPTIONS = ["localAddress", "localPort", "lookup", "socketPath"];
/** TLS options for certificate verification and client authentication. */
const TRUST_OPTIONS = ["ca", "cert", "checkServerIdentity", "crl", "key", "pfx", "pskCallback", "secureContext"];
/** SDKs set these to exclude weak algorithms, which the gateway never offers. */
const ALGORITHM_OPTIONS = ["ciphers", "ecdhCurve", "maxVersion", "secureOptions", "secureProtocol", "sigalgs"];

const warnings = new Set<string>();

function warnOnce(message: string): void {
  if (!warnings.has(message)) console.warn(message);
  warnings.add(message);
}

/** The arguments are a URL, options, or both, followed by an optional listener. */
export function readArguments(args: Any[]): [Options, Callback | undefined] {
  const listener = args.find((argument) => typeof argument === "function");
  const [first, second] = args;
  if (typeof first !== "string" && !(first instanceof URL)) return [{ ...first }, listener];
  return [{ ...urlToHttpOptions(new URL(first)), ...(typeof second === "object" && second) }, listener];
}

export function originOf(options: Options): URL {
  const host = String(options.hostname || options.host || "localhost");
  const port = options.port || options.defaultPort;
  if (/[\s/\\@?#]/.test(host)) throw nodeError(TypeError, "ERR_INVALID_URL", `Invalid host "${host}"`);
  const bracketed = host.includes(":") && !host.startsWith("[") ? `[${host}]` : host;
  return new URL(`${options.protocol}//${bracketed}${port ? `:${Number(port)}` : ""}`);
}

export function checkOptions(options: Options, origin: URL, usesSocket: boolean): void {
  const { agent } = options;
  if (agent?.addRequest || agent?.connect) throw unsupported("node:http does not support proxy agents");
  // The socket checks its own options.
  if (usesSocket) return;
  if (agent?.createConnection)
    warnOnce(
      "node:http: `createConnection` of an agent is not called, so its address and certificate checks do not run",
    );
  for (const source of [options, agent?.options ?? {}]) {
    const name = CONNECTION_OPTIONS.find((option) => source[option]);
    if (name) throw unsupported(`node:http does not support the option \`${name}\`: remove it, or use node:net`);
    if (origin.protocol === "https:") checkTlsOptions(source, origin);
  }
}

function checkTlsOptions(options: Options, origin: URL): void {
  const rejected = TRUST_OPTIONS.filter((name) => options[name]);
  if (options.rejectUnauthorized === false) rejected.push("rejectUnauthorized");
  if (options.minVersion === "TLSv1.3") rejected.push("minVersion");
  if (options.servername && options.servername !== origin.hostname) rejected.push("servername");
  if (rejected.length > 0) {
    const remedy = "add a private authority to the gateway's SSL_CERT_FILE, or call a service with `tls` settings";
    throw unsupported(`node:https does not support the TLS option \`${rejected[0]}\`: ${remedy}`);
  }
  for (const name of ALGORITHM_OPTIONS.filter((option) => options[option])) {
    warnOnce(`node:https: the TLS option \`${name}\` has no effect: DGate uses its own ciphers of TLS 1.2 and 1.3`);
  }
}

export function validateHeaderName(name: string, label = "Header name"): void {
  if (typeof name === "string" && /^[\w!#$%&'*+.^`|~-]+$/.test(name)) return;
  throw nodeError(TypeError, "ERR_INVALID_HTTP_TOKEN", `${label} must be a valid HTTP token ["${name}"]`);
}

export function validateHeaderValue(name: string, value: unknown): void {
  if (value === undefined)
    throw nodeError(TypeError, "ERR_HTTP_INVALID_HEADER_VALUE", `Invalid value "undefined" for header "${name}"`);
  if (/[^\t\x20-\x7e\x80-\xff]/.test(String(value)))
    throw nodeError(TypeError, "ERR_INVALID_CHAR", `Invalid character in header content ["${name}"]`);
}
