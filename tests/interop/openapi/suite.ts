// Checks the `openapi` plugin with real applications. Each application runs behind a gateway that validates requests
// against the application's own document, and requires an API key. Clients are generated from the document that the
// gateway publishes, and make each call twice: directly, and through the gateway.

import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import type { Result, Suite } from "../suite.ts";
import type { Workspace } from "../workspace.ts";
import { API_KEY, APPLICATIONS, type Application, type Call, type Outcome } from "./calls.ts";
import { type Client, pythonClient, typeScriptClient } from "./clients/generated.ts";

/** The two URLs of an application. */
interface Urls {
  direct: string;
  gateway: string;
}

export const openapi: Suite = {
  name: "openapi",
  async run(workspace) {
    await workspace.checkTypes("applications/fastify-shop.ts", "applications/hono-shop.ts");
    const results: Result[] = [];
    for (const application of APPLICATIONS) results.push(...(await checkApplication(workspace, application)));
    return results;
  },
};

async function checkApplication(workspace: Workspace, application: Application): Promise<Result[]> {
  const { name } = application;
  const direct = await workspace.serve(name, application.command);
  const validation = { name: "openapi", config: { document: await download(`${direct}/openapi.json`) } };
  const publication = { name: "openapi", config: { ...validation.config, publish: "/openapi.json" } };
  const gateway = await workspace.gateway(`${name}-gateway`, {
    consumers: [{ name: "client", credentials: [{ key: API_KEY }] }],
    services: [{ name, urls: [direct], plugins: ["key-auth", validation] }],
    routes: [
      { name: "api", paths: ["/**"], service: name },
      { name: "document", paths: ["/openapi.json"], plugins: [publication] },
    ],
  });
  const document = join(workspace.output, `${name}-published.json`);
  writeFileSync(document, await download(`${gateway}/openapi.json`));

  const urls = { direct, gateway };
  const results = await checkTargets(application, urls);
  for (const generate of [pythonClient, typeScriptClient]) {
    const client = await generate(workspace, name, document);
    results.push(...(await checkForwarding(application, client, urls)));
    results.push(...(await checkRejections(application, client, urls)));
  }
  return results;
}

async function download(url: string): Promise<string> {
  const response = await fetch(url);
  if (!response.ok) throw new Error(`${url} has responded with ${response.status}: ${await response.text()}`);
  return response.text();
}

const isAccepted = (outcome: Outcome) => outcome.status !== undefined && outcome.status < 400;
const describe = (value: unknown) => JSON.stringify(value);

/** Every call that the application accepts must have the same outcome through the gateway. */
async function checkForwarding(application: Application, client: Client, urls: Urls): Promise<Result[]> {
  const calls = [...application.plausible];
  if (client.name === "typescript") calls.push({ operation: "list_teas", usesSecurityScheme: true });
  const outcomes = await client.call(urls.direct, calls);
  const resent = ordersAsReturned(calls, outcomes);
  calls.push(...resent);
  outcomes.push(...(await client.call(urls.direct, resent)));
  const proxied = await client.call(urls.gateway, calls);

  const results: Result[] = [];
  for (const [index, call] of calls.entries()) {
    const expected = outcomes[index] ?? {};
    const actual = proxied[index] ?? {};
    const check = describe(call);
    if (isAccepted(expected)) {
      const group = `accepted calls: ${application.name}, ${client.name}`;
      results.push({ group, check, failure: isDeepStrictEqual(actual, expected) ? undefined : describe(actual) });
    } else if (!expected.isInexpressible) {
      // Either the gateway or the application rejects the call, and the client must be able to read both.
      const group = `rejected calls: ${application.name}, ${client.name}`;
      results.push({ group, check, failure: actual.exception ?? expected.exception });
    }
  }
  // Otherwise, an application that rejects everything would pass.
  const operations = new Set(calls.map((call) => call.operation));
  for (const operation of operations) {
    if (!calls.some((call, index) => call.operation === operation && isAccepted(outcomes[index] ?? {}))) {
      results.push({
        group: "setup",
        check: `${application.name} accepts ${operation}`,
        failure: "it accepts no call",
      });
    }
  }
  return results;
}

/** Calls that send each distinct order back in the form in which the application has returned it. */
function ordersAsReturned(calls: Call[], outcomes: Outcome[]): Call[] {
  const known = new Set(calls.map((call) => describe(call.body)));
  const resent: Call[] = [];
  for (const [index, outcome] of outcomes.entries()) {
    if (calls[index]?.operation !== "create_order" || !isAccepted(outcome) || known.has(describe(outcome.body)))
      continue;
    known.add(describe(outcome.body));
    resent.push({ operation: "create_order", body: outcome.body as Call["body"] });
  }
  return resent;
}

/** The client must return the gateway's errors as problem documents, with the violations of an invalid call. */
async function checkRejections(application: Application, client: Client, urls: Urls): Promise<Result[]> {
  const calls = [...application.invalid, { operation: "list_teas", withoutKey: true }];
  const outcomes = await client.call(urls.gateway, calls);
  return calls.map((call, index) => {
    const outcome = outcomes[index];
    const problem = outcome?.body as { code?: string; errors?: unknown[] } | undefined;
    const isExpected = call.withoutKey ? problem?.code === "unauthorized" : problem?.errors?.length;
    const group = `gateway errors: ${application.name}, ${client.name}`;
    return { group, check: describe(call), failure: isExpected ? undefined : describe(outcome) };
  });
}

/** The application must accept or redirect each target, both directly and through the gateway. */
async function checkTargets(application: Application, urls: Urls): Promise<Result[]> {
  const results: Result[] = [];
  for (const target of application.targets) {
    const options = { headers: { apikey: API_KEY }, redirect: "manual" } as const;
    const expected = await fetch(urls.direct + target, options);
    const actual = await fetch(urls.gateway + target, options);
    const isSame = expected.status < 400 && actual.status === expected.status;
    const failure = isSame ? undefined : `${actual.status}, and directly ${expected.status}: ${await actual.text()}`;
    results.push({ group: `handwritten URLs: ${application.name}`, check: target, failure });
  }
  return results;
}
