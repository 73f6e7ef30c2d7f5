import { beforeEach, expect, type Gateway, gateway, mockFetch, test, type Upstream, upstream } from "dgate/test";
import { lookUp } from "./geo-headers";

let up: Upstream;
let gw: Gateway;
beforeEach(() => {
  up = upstream();
  gw = gateway({ plugins: ["module/geo-headers"], service: up });
});

/** Returns the country and city headers that the upstream receives for a client. */
async function forwardedLocation(ip: string, headers: Record<string, string> = {}): Promise<(string | null)[]> {
  const response = await gw.fetch("/", { client: { ip }, headers });
  expect(response.status).toBe(200);
  const forwarded = up.requests[up.requests.length - 1].headers;
  return [forwarded.get("x-geo-country"), forwarded.get("x-geo-city")];
}

test("known networks need no lookup", async () => {
  expect(await forwardedLocation("10.255.0.1")).toEqual(["CH", "Z%C3%BCrich"]);
  expect(lookUp("192.0.2.255")?.city).toBe("Bern");
  expect(lookUp("192.0.3.0")).toBeUndefined();
});

test("looks up other clients once", async () => {
  const service = mockFetch("https://geo.example.com/v1/*", () => Response.json({ country: "JP", city: "Tokyo" }));
  for (let i = 0; i < 3; i++) expect(await forwardedLocation("203.0.113.9")).toEqual(["JP", "Tokyo"]);
  expect(service.requests.map((request) => request.url)).toEqual(["https://geo.example.com/v1/203.0.113.9"]);
});

test("IPv6 addresses are escaped in the URL", async () => {
  const service = mockFetch(/geo\.example\.com/, () => Response.json({ country: "DE" }));
  expect(await forwardedLocation("2001:db8::1")).toEqual(["DE", null]);
  expect(service.requests[0].url).toBe("https://geo.example.com/v1/2001%3Adb8%3A%3A1");
});

for (const [failure, body] of [
  ["an invalid response", "{"],
  ["an invalid country", '{"country":"x\\r\\ny"}'],
  ["an error", undefined],
] as const) {
  test(`${failure} from the service results in an unknown location`, async () => {
    mockFetch(
      "https://geo.example.com/*",
      () => new Response(body ?? "sorry", { status: body === undefined ? 503 : 200 }),
    );
    expect(await forwardedLocation("203.0.113.9")).toEqual(["ZZ", null]);
  });
}

test("clients cannot spoof their location", async () => {
  expect(await forwardedLocation("127.0.0.1", { "x-geo-country": "US", "x-geo-city": "Nowhere" })).toEqual([
    "ZZ",
    null,
  ]);
});
