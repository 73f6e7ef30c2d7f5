// The page on MCP servers, with the official SDK as the client, as the server and inside a module.

import assert from "node:assert/strict";
import { generateKeyPairSync, sign } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import type { Result } from "../suite.ts";
import type { Workspace } from "../workspace.ts";
import { attempt, Reader } from "./reader.ts";

const PAGE = "docs/traffic/mcp.md";
const KEY = "the-key-of-ann-0123456789abcdef";
const INVALID_PARAMS = -32602;
const { publicKey, privateKey } = generateKeyPairSync("ed25519");

interface Case {
  check: string;
  url: string;
  token: string;
  tool: string;
  expected: object;
}

export async function checkMcpPage(workspace: Workspace): Promise<Result[]> {
  // One mock is the authorization server and the REST service.
  const mock = createServer((request, response) => {
    const body = mockDocument(request.url ?? "", `http://${request.headers.host}`);
    response.setHeader("content-type", "application/json").end(JSON.stringify(body));
  });
  await once(mock.listen(0, "127.0.0.1"), "listening");
  try {
    const mockUrl = `http://127.0.0.1:${(mock.address() as AddressInfo).port}`;
    const cases = [
      ...(await protectedServer(workspace, mockUrl)),
      ...(await serverWithLogin(workspace, mockUrl)),
      await restService(workspace, mockUrl),
    ];
    const results: Result[] = [];
    for (const version of ["1", "2"]) {
      for (const { check, url, token, tool, expected } of cases) {
        const output = await workspace.run("node", ["applications/mcp-client.ts", version, url, token, tool]);
        results.push(await attempt(`MCP SDK ${version}`, check, () => assert.deepEqual(JSON.parse(output), expected)));
      }
    }
    return results;
  } finally {
    mock.close().closeAllConnections();
  }
}

function mockDocument(path: string, issuer: string): object {
  if (path.startsWith("/orders/")) return { path };
  if (path.endsWith("jwks.json")) return { keys: [{ ...publicKey.export({ format: "jwk" }), alg: "EdDSA" }] };
  return {
    issuer,
    authorization_endpoint: `${issuer}/authorize`,
    token_endpoint: `${issuer}/token`,
    response_types_supported: ["code"],
    code_challenge_methods_supported: ["S256"],
  };
}

function signToken(claims: object): string {
  const parts = [{ alg: "EdDSA" }, { sub: "ann", exp: Math.floor(Date.now() / 1000) + 3600, ...claims }];
  const message = parts.map((part) => Buffer.from(JSON.stringify(part)).toString("base64url")).join(".");
  return `${message}.${sign(null, Buffer.from(message), privateKey).toString("base64url")}`;
}

function indent(text: string, spaces: number): string {
  return text.replaceAll(/^(?=.)/gm, " ".repeat(spaces));
}

function asConfig(resources: string): string {
  return `version: 1\nresources:\n${indent(resources, 2)}`;
}

/** Combines the sections on OAuth, on tools and on sessions, with two instances of the server. */
async function protectedServer(workspace: Workspace, issuer: string): Promise<Case[]> {
  const instances = [];
  for (const name of ["first-mcp-server", "second-mcp-server"]) {
    instances.push(await workspace.serve(name, (port) => ["node", "applications/mcp-server.ts", String(port)]));
  }
  const reader = new Reader(workspace, "mcp", PAGE);
  const hashing = /load_balancer: .*/.exec(reader.block("load_balancer"))?.[0];
  const resources = reader
    .block("resource_metadata")
    .replace(/urls: .*/, `urls: ${JSON.stringify(instances)}\n    ${hashing}`)
    .replace("ping: 15s", "ping: 50ms")
    .replace(/(?=^ {2}- name: mcp-metadata)/m, indent(reader.block("dgate/mcp-access"), 6))
    .replaceAll("https://login.example.com", issuer)
    .replaceAll("https://mcp.example.com", "GATEWAY");
  const url = `${await reader.serve(asConfig(resources))}/mcp`;
  const withScope = (scope: string, aud = url) => signToken({ iss: issuer, aud, scope });
  const asksForScope = { url, tool: "search", expected: { asksFor: "tickets:read" } };
  const reading = { url, token: withScope("tickets:read") };
  return [
    { check: "no token", token: "", ...asksForScope },
    { check: "a token without the scope", token: withScope("profile"), ...asksForScope },
    { check: "a token for another audience", token: withScope("tickets:read", "other"), ...asksForScope },
    { check: "an allowed tool", ...reading, tool: "search", expected: { tools: ["search"], result: "search" } },
    {
      check: "a hidden tool",
      ...reading,
      tool: "delete_ticket",
      expected: { tools: ["search"], error: INVALID_PARAMS },
    },
    {
      check: "a scope for all tools",
      url,
      token: withScope("tickets:read tickets:write"),
      tool: "delete_ticket",
      expected: { tools: ["search", "delete_ticket"], result: "delete_ticket" },
    },
  ];
}

async function serverWithLogin(workspace: Workspace, issuer: string): Promise<Case[]> {
  const server = await workspace.serve("wiki-server", (port) => [
    "node",
    "applications/mcp-server.ts",
    String(port),
    issuer,
    KEY,
  ]);
  const reader = new Reader(workspace, "wiki", PAGE);
  const resources = reader
    .block("name: wiki")
    .replace(/urls: .*/, `urls: ["${server}"]`)
    .replace("wiki.example.com", "127.0.0.1");
  const call = { url: `${await reader.serve(asConfig(resources))}/mcp`, tool: "search" };
  const tools = ["search", "delete_ticket"];
  return [
    { check: "a server's own login", ...call, token: "", expected: { asksFor: "wiki" } },
    { check: "a server's own token", ...call, token: KEY, expected: { tools, result: "search" } },
  ];
}

async function restService(workspace: Workspace, serviceUrl: string): Promise<Case> {
  const reader = new Reader(workspace, "orders", PAGE);
  reader.write("orders-mcp.ts", reader.block("createMcpHandler"));
  // The suite has already installed pinned versions of the packages.
  await reader.run(reader.block("dgate module build").replace(/^npm .*/, ""));
  const resources = reader.block("source_file: dist/orders-mcp.js").replace(/urls: .*/, `urls: ["${serviceUrl}"]`);
  const consumers = `consumers: [{ name: ann, credentials: [{ key: ${KEY} }] }]\n`;
  return {
    check: "a REST service as tools",
    url: `${await reader.serve(asConfig(resources + consumers))}/orders/mcp`,
    token: KEY,
    tool: "get_order",
    expected: { tools: ["get_order"], result: '{"path":"/orders/7"}' },
  };
}
