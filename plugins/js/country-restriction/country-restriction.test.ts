import { expect, gateway, test, upstream } from "dgate/test";
import { isAllowed } from "./country-restriction";

/** A test gateway has no GeoIP database, so the country of every client is unknown. */
const restricted = (config: Record<string, unknown>) =>
  gateway({ plugins: [{ name: "module/country-restriction", config }], service: upstream(), limits: { cpu: "10s" } });

test.each([
  [{ allow: ["DE"] }, true],
  [{ allow: ["FR"] }, false],
  [{ deny: ["DE"] }, false],
  [{ deny: ["FR"] }, true],
  [{ allow: ["DE"], deny: ["DE"] }, false],
])("%j allows a client from DE: %s", (lists, expected) => {
  expect(isAllowed("DE", { ...lists, allow_unknown: true })).toBe(expected);
});

test("denies an unknown country, whatever the client claims", async () => {
  const gw = restricted({ allow: ["DE"] });
  expect((await gw.fetch("/", { headers: { "cf-ipcountry": "DE" } })).status).toBe(403);
  expect(gw.logFields).toEqual({ denied_country: "unknown" });
});

test.each(["UK", "EU", "EL", "gb"])("%s is not a country code", async (code) => {
  const send = async () => restricted({ deny: ["GB", "XK", code] }).fetch("/");
  await expect(send()).rejects.toThrow(/deny\[2\].*`GB` for/);
});

test("allow_unknown admits private addresses", async () => {
  const gw = restricted({ allow: ["DE"], allow_unknown: true });
  expect((await gw.fetch("/", { client: { ip: "192.168.0.1" } })).status).toBe(200);
});
