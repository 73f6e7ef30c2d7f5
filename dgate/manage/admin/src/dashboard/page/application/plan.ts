// Converts the "Add an application" form values into a bundle that only creates new resources.

import { ApiError, get, type Page, request, session } from "../api.ts";
import { fetchResource } from "../editor/stored.ts";
import type { Explanation } from "../explain/result.ts";
import { type Listener, portOf } from "../overview/status.ts";
import type { Change } from "../revisions/changes.ts";

export type Field =
  | "host"
  | "upstream"
  | "name"
  | "namespace"
  | "login"
  | "username"
  | "password"
  | "issuer"
  | "client_id"
  | "client_secret"
  | "emails"
  | "limit";

export type FormValues = Record<Field, string> & { https: boolean };

export interface Plan {
  host: string;
  name: string;
  bundle: Record<string, object[]>;
  changes: Change[];
  /** The revision at which the dry run confirmed that none of the resources exists. */
  revision: number;
  warnings: string[];
  isSecure: boolean;
  key?: string;
}

interface DryRun {
  revision: number;
  changes: Change[];
  warnings?: { detail: string }[];
}

export class FieldError extends Error {
  readonly field: Field;

  constructor(field: Field, message: string) {
    super(message);
    this.field = field;
  }
}

/** Maps an error's JSON pointer to the form field that caused it. The first match wins. */
const ERROR_FIELDS: [pointer: RegExp, field: Field][] = [
  [/^\/\w+\/0\/(name$|routes|groups)/, "name"],
  [/^\/services|\/service$/, "upstream"],
  [/^\/domains|\/hosts|\/paths/, "host"],
  [/\/password/, "password"],
  [/^\/consumers/, "username"],
  [/\/issuer/, "issuer"],
  [/\/client_id/, "client_id"],
  [/\/emails/, "emails"],
  [/\/limit/, "limit"],
];

/** Validates a hostname, or extracts it from a pasted URL. */
function parseHost(text: string, listeners: Listener[]): string {
  const address = `http://${text.replace(/^https?:\/\//i, "")}`;
  const url = URL.canParse(address) ? new URL(address) : undefined;
  if (!url || url.href !== `${url.origin}/` || !/^[\w.-]+$|^\[/.test(url.hostname)) {
    throw new FieldError("host", "expected one host name without a path, such as `app.example.com`");
  }
  if (url.port && !listeners.some((listener) => portOf(listener) === url.port)) {
    throw new FieldError("host", `the gateway does not listen on port ${url.port}: leave the port out`);
  }
  return url.hostname.replace(/\.$/, "");
}

/** Expands the same shorthand as `dgate serve --upstream`. */
function expandUpstream(text: string): string {
  if (/^:?\d+$/.test(text)) return `http://127.0.0.1:${text.replace(":", "")}`;
  return /:\/\/|^unix:/.test(text) ? text : `http://${text}`;
}

/**
 * Explains how the gateway currently handles a URL. Returns `undefined` if the host is outside the user's namespaces.
 */
async function explainUrl(url: string): Promise<Explanation | undefined> {
  try {
    return (await request<Explanation>("POST", "explain", { json: { url } })).data;
  } catch (error) {
    if (!(error instanceof ApiError && error.code === "forbidden")) throw error;
  }
}

function mayCreateDomain(host: string, namespace: string): boolean {
  const covers = (pattern: string) => pattern === host || (pattern.startsWith("*.") && host.endsWith(pattern.slice(1)));
  return session.grants.some(
    ({ role, namespaces, hosts }) =>
      role !== "viewer" && (!namespaces || (namespaces.includes(namespace) && hosts.some(covers))),
  );
}

/**
 * Plans how to route the host to the namespace and redirect it to HTTPS. The result's `domain` is set if a new domain
 * resource is needed.
 */
async function planHostRouting(host: string, pattern: string, { namespace, https }: FormValues) {
  const httpResult = await explainUrl(`http://${host}/`);
  const redirects = httpResult?.outcome === "redirect" && !httpResult.route;
  const current = redirects ? await explainUrl(`https://${host}/`) : httpResult;
  const route = current?.route && `route \`${current.namespace}/${current.route.name}\``;
  if (current?.route?.host === pattern) throw new FieldError("host", `${route} serves this host already`);
  const warnings = route
    ? [`${route} currently receives requests for this host, and the application takes them over`]
    : [];
  const isAllowed = mayCreateDomain(pattern, namespace);
  if (httpResult?.namespace !== namespace) {
    const owner = httpResult?.domain && `this host belongs to the namespace \`${httpResult.namespace}\``;
    if (owner && httpResult.domain?.pattern === pattern) throw new FieldError("host", owner);
    if (!isAllowed) {
      const detail = `this host is not routed to \`${namespace}\`: ask an admin for a domain, or to add it to your \`hosts\``;
      throw new FieldError("host", detail);
    }
    if (owner) warnings.push(`${owner}, and the new domain reassigns it, overriding its \`mtls\` and its redirect`);
    return { warnings, isSecure: https, domain: { redirect_https: https || undefined } };
  }
  // Match the existing route's priority. Otherwise that route would keep the traffic, bypassing the new authentication.
  const priority = Math.max(current?.route?.priority ?? 0, 0) || undefined;
  if (!https || redirects) return { warnings, priority, isSecure: redirects };
  // 421 means that the host requires a client certificate. Add no domain, because it would override that `mtls`
  // setting.
  const asksForCertificate = httpResult.response?.status === 421;
  if (asksForCertificate) return { warnings, priority, isSecure: true };
  if (httpResult.domain || !isAllowed) {
    warnings.push("plain HTTP stays enabled until the domain for this host sets `redirect_https`");
    return { warnings, priority, isSecure: true };
  }
  return { warnings, priority, isSecure: true, domain: { redirect_https: true } };
}

/** Finds an unused secret name. Undo does not delete secrets, so an earlier attempt may have left one behind. */
async function findUnusedSecretName(namespace: string, name: string): Promise<string> {
  for (let number = 1; ; number++) {
    // Truncate the name, so that the suffix fits within the 64-character limit.
    const candidate = `${name.slice(0, 54)}-oidc${number > 1 ? `-${number}` : ""}`;
    if (!(await fetchResource("secret", `${namespace}/${candidate}`))) return candidate;
  }
}

/** Finds a group name that no consumer uses, because every member of the group gains access. */
async function findUnusedGroupName(namespace: string, name: string): Promise<string> {
  for (let number = 1; ; number++) {
    const candidate = `${name}-users${number > 1 ? `-${number}` : ""}`;
    const { items } = await get<Page<unknown>>("search", { kind: "consumer", namespace, q: candidate, limit: 1 });
    if (items.length === 0) return candidate;
  }
}

function randomKey(): string {
  const bytes = crypto.getRandomValues(new Uint8Array(32));
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

/** Returns the authentication plugins and the resources that they need. */
async function planAuthentication(values: FormValues, name: string, key?: string): Promise<[object[], Plan["bundle"]]> {
  const { namespace, username, password, issuer, client_id } = values;
  if (!values.login) return [[], {}];
  if (values.login === "oidc") {
    const secret = await findUnusedSecretName(namespace, name);
    const emails = values.emails.match(/[^\s,]+/g) ?? undefined;
    const config = { issuer, client_id, client_secret: `\${secret:${secret}}`, emails };
    return [[{ name: "oidc", config }], { secrets: [{ name: secret, namespace, data: values.client_secret }] }];
  }
  // `acl` keeps other consumers out of this route, and `routes` keeps this consumer out of all other routes.
  const groups = [await findUnusedGroupName(namespace, name)];
  const credentials = [key ? { key } : { basic: { username, password } }];
  const plugins = [{ name: values.login }, { name: "acl", config: { allow: groups } }];
  return [plugins, { consumers: [{ name, namespace, groups, routes: [name], credentials }] }];
}

async function dryRun(bundle: Plan["bundle"]): Promise<DryRun> {
  try {
    return (await request<DryRun>("POST", "apply", { json: bundle, query: { dry_run: true } })).data;
  } catch (error) {
    const [first] = (error instanceof ApiError && error.problem.errors) || [];
    const source = ERROR_FIELDS.find(([pointer]) => pointer.test(first?.pointer ?? ""));
    throw first && source ? new FieldError(source[1], first.detail) : error;
  }
}

/** Builds the bundle and validates it with a dry run. Throws a `FieldError` for invalid input. */
export async function planApplication(values: FormValues, listeners: Listener[]): Promise<Plan> {
  const { namespace } = values;
  const host = parseHost(values.host, listeners);
  const pattern = host.replace(/[[\]]/g, "");
  const name = values.name || pattern.replaceAll(":", "").slice(0, 64);
  const { domain, priority, warnings, isSecure } = await planHostRouting(host, pattern, values);
  const key = values.login === "key-auth" ? randomKey() : undefined;
  const [plugins, authResources] = await planAuthentication(values, name, key);
  if (values.limit) {
    const config = { limit: Number(values.limit), window: "1m", by: values.login ? "consumer" : undefined };
    plugins.push({ name: "rate-limit", config });
  }
  const url = expandUpstream(values.upstream);
  // An HTTPS upstream is usually an external site that expects its own `Host` header.
  const preserve_host = !url.startsWith("https:");
  const bundle: Plan["bundle"] = {
    ...authResources,
    domains: domain ? [{ name, namespace, patterns: [pattern], ...domain }] : [],
    services: [{ name, namespace, urls: [url], require_auth: values.login ? true : undefined }],
    routes: [{ name, namespace, hosts: [pattern], paths: ["/**"], priority, service: name, preserve_host, plugins }],
  };
  const checked = await dryRun(bundle);
  const { changes, revision } = checked;
  for (const [kinds, resources] of Object.entries(bundle)) {
    const kind = kinds.slice(0, -1);
    const isNew = changes.some((change) => change.kind === kind && change.op === "create");
    if (resources.length > 0 && !isNew) {
      throw new FieldError("name", `${kind} \`${namespace}/${name}\` exists already: choose another name`);
    }
  }
  warnings.push(...(checked.warnings ?? []).map(({ detail }) => detail));
  return { host, name, bundle, changes, revision, warnings, isSecure, key };
}
