// Runs the public suite for HTTP caches (cache-tests.fyi, by Mark Nottingham, BSD-3-Clause) against the plugin `cache`.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { getResults, runTests } from "http-cache-tests/client/runner.mjs";
import config from "http-cache-tests/server/handle-config.mjs";
import state from "http-cache-tests/server/handle-state.mjs";
import respond from "http-cache-tests/server/handle-test.mjs";
import suites from "http-cache-tests/tests/index.mjs";
// Version 3 converts the value of Content-Encoding to lower case, but the suite compares it exactly.
import fetch from "node-fetch";
import { gateway, listen } from "./world.js";

/** The tests that fail on purpose. The manual has the reasons. */
const ON_PURPOSE =
  /Set-Cookie$|set-cookie$|^other-cookie$|Transfer-Encoding$|^heuristic-\d+-cached|^method-POST|^partial-store-partial|-lang-(order|select)$|-no-lm$/;
/** This version of the suite is older than RFC 9111, and takes a 502 of the gateway for a stored response. */
const OUTDATED = /^age-parse-|^stale-close-|^304-etag-update-response-(Content-MD5|ETag)$/;

test("the cache passes the required and the optimal tests", async (t) => {
  // The suite's own server would listen on all addresses.
  const upstream = await listen((req, res) => {
    const [, handler, ...rest] = req.url.split("?")[0].split("/");
    ({ config, state, test: respond })[handler](rest, req, res);
  });
  t.after(upstream.close);
  const site = await gateway();
  t.after(site.close);
  // The suite expects hits although these custom headers change.
  const cache = { name: "cache", config: { ignore_headers: ["Req-Num", "Test-ID", "Test-Name", "Foo", "Other"] } };
  const bundle = {
    services: [{ name: "suite", urls: [upstream.url], retry: { attempts: 0 } }],
    routes: [{ name: "suite", paths: ["/**"], service: "suite", plugins: [cache] }],
  };
  writeFileSync(join(site.cwd, "suite.json"), JSON.stringify(bundle));
  site.run("apply", "-f", "suite.json");

  await runTests(suites, fetch, false, `http://127.0.0.1:${site.port}`);
  const results = getResults();
  const ran = suites.flatMap((suite) => suite.tests).filter(({ id, kind }) => kind !== "check" && id in results);
  const surprising = ran.filter(({ id }) => results[id] !== true && !ON_PURPOSE.test(id) && !OUTDATED.test(id));
  assert.ok(ran.length > 200);
  assert.deepEqual(
    surprising.map(({ id }) => `${id}: ${results[id]}`),
    [],
  );
});
