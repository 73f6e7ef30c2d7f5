// The overview shows the notices of `dgate status`, and removes each one when its cause is gone.

import assert from "node:assert/strict";
import { test } from "node:test";
import { accessible, dashboard } from "./dashboard.js";

const SERVICE = { name: "app", urls: ["http://127.0.0.1:9"] };

test("the overview reports drift, a pending restart and disabled storage", async (t) => {
  const config = { storage: "none", resources: { services: [SERVICE] } };
  async function prepare(gateway) {
    await gateway.api("PUT", "service/default/app", { ...SERVICE, preserve_host: true });
    await gateway.reload({ ...config, node: { id: 2 } });
  }
  const { gateway, page } = await dashboard(t, { config, prepare });
  const drift = page.getByText("1 resource differs from the configuration file");
  const restart = page.getByText("1 changed setting needs a restart");
  const storage = page.getByText("Storage is disabled");
  for (const notice of [drift, restart, storage, page.getByText("preserve_host")]) await notice.waitFor();
  await accessible(page);

  await gateway.api("PUT", "service/default/app", SERVICE);
  await gateway.reload(config);
  for (const notice of [drift, restart]) await notice.waitFor({ state: "detached" });
  assert.ok(await storage.isVisible());
});
