// The applications, and the calls that are made to each of them.

export const API_KEY = "the-key-of-the-interop-suite";

/** A call of a generated client's function. */
export interface Call {
  /** The `operationId`. */
  operation: string;
  path?: Record<string, unknown>;
  query?: Record<string, unknown>;
  headers?: Record<string, string>;
  body?: Record<string, unknown>;
  /** The files of a multipart body, each with its text. */
  files?: Record<string, string>;
  withoutKey?: boolean;
  /** Whether the client learns from the document where to send the key. Only the TypeScript client can. */
  usesSecurityScheme?: boolean;
}

/** The response as the client has parsed it, or the exception that the client has thrown. */
export interface Outcome {
  status?: number;
  body?: unknown;
  exception?: string;
  /** Whether the client's types cannot hold one of the call's values, so that it has sent nothing. */
  isInexpressible?: boolean;
}

export interface Application {
  name: string;
  command(port: number): [string, ...string[]];
  /** Calls that the application may accept. If it does, the gateway must forward them. */
  plausible: Call[];
  /** Calls that violate the document, so the gateway must reject them. */
  invalid: Call[];
  /** Request targets as people and HTML forms write them. */
  targets: string[];
}

const ID = "7d444840-9dc0-11d1-b245-5ffdce74fad2";
const TIMESTAMPS = [
  "2026-05-01T09:30:00Z",
  "2026-05-01T09:30:00.123456+02:00",
  "2026-05-01T09:30:00+0000",
  "2026-05-01T09:30:00",
  "2026-05-01 09:30:00Z",
  "2026-05-01T09:30",
];

// Django and Fastify read both kinds, but each declares one, so their clients' types do not allow the other.
const DECIMAL_PRICES = ["12.50", "0"];
const NUMERIC_PRICES = [12.5, 19.99, 1000];

/** Values for each field of an order. Each value is sent in a call of its own. */
const ORDER_VALUES: Record<string, unknown[]> = {
  name: ["Zoë", "緑茶 🍵", "Tea 🍵".slice(0, 5), 'a "quoted"\nline'],
  id: [ID, ID.toUpperCase(), ID.replaceAll("-", "")],
  email: ["ann@example.com", "ann+tea@example.co.uk", "jürgen@example.com", "ann@bücher.de", ""],
  homepage: [
    "https://example.com/teas?filter[color]=green",
    "https://example.com/grüner-tee",
    "https://bücher.de",
    "https://example.com/a|b#top",
    "",
  ],
  address: ["192.0.2.1", "2001:db8::1"],
  day: ["2026-05-01", null],
  placed: TIMESTAMPS,
  opens: ["09:30:00", "09:30", "09:30:00.250000", "09:30:00Z", "09:30:00+02:00"],
  steep: ["PT3M", "PT1H30S", "PT0.5S", "P1DT2H", "-PT5M", "00:03:00"],
  lines: [[], [{ tea: "sencha", grams: 50 }]],
  labels: [{}, { "a/b": 1 }],
};

/** One call for each value, with `fields` as the other fields of the body or the query. */
function variations(operation: string, part: "body" | "query", values: Record<string, unknown[]>, fields = {}): Call[] {
  return Object.entries(values).flatMap(([name, list]) =>
    list.map((value) => ({ operation, [part]: { ...fields, [name]: value } })),
  );
}

const orders = (values: Record<string, unknown[]>) => variations("create_order", "body", values, { name: "Ann" });
const searches = (values: Record<string, unknown[]>) => variations("list_teas", "query", values);

const posts: Call[] = ["assam", "green-tea", "2026-harvest"].map((slug) => ({
  operation: "show_post",
  path: { id: 12, slug },
}));
const files: Call[] = ["a.txt", "menus/2026/spring menu.txt", "grün/100%.txt"].map((path) => ({
  operation: "read_file",
  path: { file_path: path },
}));
const forms: Call[] = [
  ...variations("create_review", "body", { text: ["mild & sweet", "5", ""], cups: [2, ""] }, { stars: 5 }),
  { operation: "upload_photo", body: { width: 640, public: true }, files: { photo: "not really a photo" } },
];
const typedSearches: Call[] = [
  ...searches({
    limit: [1, 100],
    search: ["", "007", "green & black", "50%"],
    color: ["green"],
    ids: [[1], [1, 2], []],
    organic: [true, false],
    since: TIMESTAMPS,
  }),
  { operation: "list_teas", headers: { tenant: "007" } },
];
const invalidOrders = orders({ name: [""], lines: [[{ tea: "sencha", grams: 0 }]], email: ["no address"] });

export const APPLICATIONS: Application[] = [
  {
    name: "fastapi",
    command: (port) => ["uvicorn", "--app-dir", "applications", "--port", `${port}`, "fastapi_shop:app"],
    plausible: [
      ...orders(ORDER_VALUES),
      ...orders({
        price: [...DECIMAL_PRICES, ...NUMERIC_PRICES],
        town: ["Köln", "Bad Tölz", "東京"],
        payment: [{ kind: "card", digits: "0042" }, { kind: "invoice" }, null],
        lines: [[{ tea: "chai", grams: 5, extras: [{ tea: "ginger", grams: 1 }] }]],
      }),
      ...typedSearches,
      ...posts,
      ...files,
      ...forms,
    ],
    invalid: [...invalidOrders, ...searches({ limit: [0] })],
    targets: ["/teas/", "/teas?search=&organic=True", "/files/menus/spring.txt", "/posts/12-green-tea/"],
  },
  {
    name: "django",
    command: (port) => ["uvicorn", "--interface=wsgi", "--app-dir=applications", `--port=${port}`, "django_shop:app"],
    plausible: [
      ...orders(ORDER_VALUES),
      ...orders({ name: ["Nobody"], price: DECIMAL_PRICES, size: ["small", "", null], labels: [[1], null] }),
      ...searches({
        limit: [5, ""],
        name__icontains: ["", "grün"],
        color: ["green"],
        grams: [50, ""],
        grams__in: [[50, 100], []],
        price__gte: [4.5, ""],
        organic: [true, ""],
        added__gte: TIMESTAMPS,
        ordering: [["-price", "name"]],
      }),
      ...posts,
      ...files,
      ...forms,
    ],
    invalid: [...invalidOrders, ...searches({ grams: ["many"] })],
    targets: [
      "/teas",
      "/teas/?name__icontains=&color=&grams=&grams__in=&price__gte=&organic=&added__gte=&ordering=",
      "/teas/?color=green&grams=&organic=True",
      "/files/menus/spring.txt",
      "/posts/12-green-tea",
    ],
  },
  {
    name: "fastify",
    command: (port) => ["node", "applications/fastify-shop.ts", `${port}`],
    plausible: [...orders({ ...ORDER_VALUES, price: NUMERIC_PRICES }), ...typedSearches, ...posts],
    invalid: [...invalidOrders, ...searches({ limit: [0] })],
    targets: ["/teas/", "/teas?search=", "/files/menus/spring.txt", "/posts/12-green-tea/"],
  },
  {
    name: "hono",
    command: (port) => ["node", "applications/hono-shop.ts", `${port}`],
    plausible: [
      ...orders({
        ...ORDER_VALUES,
        price: NUMERIC_PRICES,
        coupon: ["tea-10", "TEA-10"],
        town: ["Köln"],
        payment: [{ kind: "card", digits: "0042" }, { kind: "invoice" }, null],
        deposit: [{ kind: "card", digits: "0042" }, null],
      }),
      ...searches({ limit: [1, 100], search: ["", "007", "green & black"], color: ["green"] }),
    ],
    invalid: [...invalidOrders, ...orders({ coupon: ["tea"], town: ["42"] }), ...searches({ limit: [0] })],
    targets: ["/teas/", "/teas?search="],
  },
];
