// Defines the primary fields that resource and plugin forms show first, with titles and examples, because schemas do
// not rank their fields. Other fields are collapsed unless they are required or set.

export interface PrimaryField {
  title: string;
  /** The placeholder text. An empty list with an example starts with one blank row. */
  example?: string;
  /** Help text that overrides the schema's description. */
  help?: string;
  /** An object's nested primary fields. They are always shown, unless the object is a feature toggle. */
  fields?: PrimaryFields;
}

/** Primary fields by name, in display order. */
export type PrimaryFields = Record<string, PrimaryField>;

/** Object fields that enable a feature by being present, even if they are empty. */
export const FEATURE_TOGGLES = ["active", "passive", "circuit_breaker", "max_inflight", "mtls"];

const NAMED: PrimaryFields = { name: { title: "Name", help: "" }, namespace: { title: "Namespace", help: "" } };

/** Only these kinds have a form. */
export const PRIMARY_FIELDS_BY_KIND: Record<string, PrimaryFields> = {
  route: {
    ...NAMED,
    hosts: { title: "Hosts", example: "app.example.com" },
    paths: {
      title: "Paths",
      example: "/api/**",
      help: "`/api/**` matches a prefix, and `/users/{id}` captures a parameter. Optional if the route has hosts.",
    },
    service: { title: "Destination" },
    methods: { title: "Methods" },
    modules: { title: "Modules", help: "Functions that modify or handle requests, in this order." },
    strip_path: { title: "Remove the path prefix" },
  },
  service: {
    ...NAMED,
    urls: {
      title: "Endpoints",
      help: "Where the gateway reaches the application, such as `http://127.0.0.1:3000`. Streams need `tcp://`.",
    },
    timeouts: {
      title: "Timeouts",
      help: "How long the gateway waits for the upstream.",
      fields: { request: { title: "Response timeout" }, connect: { title: "Connect timeout" } },
    },
    health_check: {
      title: "Health checks",
      help: "An unhealthy endpoint receives no requests while another endpoint is healthy.",
      fields: {
        active: {
          title: "Active checks (send probes)",
          fields: { path: { title: "Path" }, interval: { title: "Interval" } },
        },
        passive: { title: "Passive checks (monitor traffic)" },
      },
    },
  },
  domain: {
    ...NAMED,
    patterns: { title: "Hosts", example: "app.example.com" },
    acme: { title: "Automatic certificates" },
    redirect_https: { title: "Redirect to HTTPS" },
  },
  consumer: {
    ...NAMED,
    credentials: { title: "Credentials" },
    routes: { title: "Allowed routes" },
    groups: { title: "Groups", help: "A group that a limit lists in `plans` is this consumer's plan." },
    metadata: {
      title: "Quota and other metadata",
      help: "A limit with `limit_from: monthly` takes this consumer's quota from the value named `monthly`.",
    },
  },
  stream: {
    ...NAMED,
    ports: { title: "Ports" },
    service: { title: "Destination" },
    hosts: { title: "Hosts" },
    tls: { title: "TLS" },
  },
  namespace: { ...NAMED, tags: { title: "Tags" } },
};

const HEADERS: PrimaryFields = { headers: { title: "Headers", help: "" } };

const TRANSFORM: PrimaryFields = {
  set: { title: "Set", fields: HEADERS },
  remove: { title: "Remove", fields: HEADERS },
};

export const PRIMARY_FIELDS_BY_PLUGIN: Record<string, PrimaryFields> = {
  acl: { allow: { title: "Allowed groups", example: "staff" }, deny: { title: "Denied groups" } },
  "basic-auth": { realm: { title: "Name in the password prompt" }, users_file: { title: "Users file (htpasswd)" } },
  cache: {
    ttl: { title: "Cache lifetime" },
    max_size: { title: "Memory" },
    per_consumer: { title: "Cache per consumer" },
  },
  compress: { encodings: { title: "Encodings" }, min_bytes: { title: "Minimum size" } },
  cors: {
    allow_origins: { title: "Allowed origins", example: "https://app.example.com" },
    allow_methods: { title: "Allowed methods" },
    allow_headers: { title: "Allowed headers", example: "content-type" },
    allow_credentials: { title: "Allow cookies" },
  },
  files: {
    root: { title: "Folder", example: "public" },
    fallback: { title: "Page for unknown paths", example: "/index.html" },
    index: { title: "Index files" },
  },
  "forward-auth": {
    address: { title: "Authentication service", example: "http://127.0.0.1:9091/api/verify" },
    upstream_headers: { title: "Headers for the application", example: "Remote-User" },
    sign_in: { title: "Login page" },
  },
  "ip-restriction": {
    allow: { title: "Allowed IP addresses", example: "10.0.0.0/8" },
    deny: { title: "Denied IP addresses", example: "203.0.113.7" },
  },
  jwt: {
    jwks_uri: { title: "JWKS URL", example: "https://id.example.com/jwks.json" },
    issuer: { title: "Issuer", example: "https://id.example.com" },
    audiences: { title: "Accepted audiences", example: "orders-api" },
  },
  "key-auth": {
    key_names: { title: "Header or parameter with the key", example: "x-api-key" },
    in: { title: "Key location", help: "" },
  },
  mock: { status: { title: "Status" }, body: { title: "Body" } },
  oidc: {
    issuer: { title: "Provider", example: "https://id.example.com" },
    client_id: { title: "Client ID" },
    client_secret: { title: "Client secret" },
    emails: { title: "Allowed emails", example: "*@example.com" },
  },
  "rate-limit": {
    limit: { title: "Limit", example: "100", help: "The number of requests, unless `count` chooses tokens or cost." },
    window: { title: "Time window", help: "Such as `1s`, `1m` or `24h`. The quota refills continuously." },
    period: { title: "Quota period", help: "Instead of a time window: the count resets on the calendar, in UTC." },
    by: { title: "Limit by" },
  },
  redirect: { location: { title: "Redirect target", example: "https://example.com/" }, status: { title: "Status" } },
  "request-transform": TRANSFORM,
  "response-transform": TRANSFORM,
};
