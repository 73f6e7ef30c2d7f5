// Generates a Python and a TypeScript client from an OpenAPI document, with the generators' default settings.

import { join } from "node:path";
import { pathToFileURL } from "node:url";
import type { Workspace } from "../../workspace.ts";
import { API_KEY, type Call, type Outcome } from "../calls.ts";

export interface Client {
  name: "python" | "typescript";
  /** Makes the calls one after another. */
  call(url: string, calls: Call[]): Promise<Outcome[]>;
}

/** A function that @hey-api/openapi-ts has generated for an operation. */
type Operation = (options: object) => Promise<{ response?: Response; data?: unknown; error?: unknown }>;

export async function pythonClient(workspace: Workspace, name: string, document: string): Promise<Client> {
  const folder = join(workspace.output, `${name}_client`);
  const settings = ["--meta", "none", "--path", document, "--output-path", folder];
  await workspace.run("openapi-python-client", ["generate", ...settings]);
  return {
    name: "python",
    async call(url, calls) {
      const args = ["clients/python_client.py", folder, url, API_KEY];
      return JSON.parse(await workspace.run("python", args, JSON.stringify(calls)));
    },
  };
}

export async function typeScriptClient(workspace: Workspace, name: string, document: string): Promise<Client> {
  const folder = join(workspace.output, `${name}-client`);
  await workspace.run("openapi-ts", ["--input", document, "--output", folder]);
  await workspace.run("esbuild", [join(folder, "index.ts"), "--bundle", "--format=esm", `--outfile=${folder}.mjs`]);
  const operations: Record<string, Operation> = await import(pathToFileURL(`${folder}.mjs`).href);
  return {
    name: "typescript",
    async call(url, calls) {
      const outcomes: Outcome[] = [];
      for (const call of calls) outcomes.push(await callOperation(operations, url, call));
      return outcomes;
    },
  };
}

async function callOperation(operations: Record<string, Operation>, url: string, call: Call): Promise<Outcome> {
  const name = call.operation.replace(/_(.)/g, (_, letter: string) => letter.toUpperCase());
  const operation = operations[name];
  if (!operation) return { exception: `the client has no function ${name}` };
  const files = Object.entries(call.files ?? {}).map(([field, text]) => [field, new File([text], `${field}.txt`)]);
  const sendsKeyAsHeader = !call.withoutKey && !call.usesSecurityScheme;
  const { response, data, error } = await operation({
    baseUrl: url,
    path: call.path,
    query: call.query,
    headers: { ...call.headers, ...(sendsKeyAsHeader && { apikey: API_KEY }) },
    auth: call.usesSecurityScheme ? API_KEY : undefined,
    body: call.body && { ...call.body, ...Object.fromEntries(files) },
  });
  return response ? { status: response.status, body: data ?? error } : { exception: String(error) };
}
