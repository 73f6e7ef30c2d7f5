// `dgate module test` runs this file only if it is passed explicitly, because it requires `npm install` and a database initialized with tenants.sql.

import { expect, gateway, test, upstream } from "dgate/test";

const up = upstream();
const gw = gateway({ plugins: ["module/postgres-tenants"], service: up, limits: { cpu: "5s" } });

// The first request bundles and compiles the driver.
const SLOW = { timeout: "2m" };

test(
  "the upstream receives the tenant's plan, even if the client sends another",
  async () => {
    for (const [host, plan] of [
      ["acme.example.com", "gold"],
      ["tiny.example.com", "free"],
    ]) {
      const response = await gw.fetch(`http://${host}/`, { headers: { "x-plan": "unlimited" } });
      expect(response.status).toBe(200);
      expect(up.requests.at(-1)?.headers.get("x-plan")).toBe(plan);
    }
  },
  SLOW,
);

test(
  "an unknown host is rejected",
  async () => {
    expect((await gw.fetch("http://other.example.com/")).status).toBe(404);
  },
  SLOW,
);
