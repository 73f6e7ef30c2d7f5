// Builds command lines for the load generators wrk and h2load, and parses their output.

import { type Fixture, KEY_EXCHANGE, origin } from "./fixture.ts";
import type { Scenario } from "./scenarios.ts";

export const CONNECTIONS = 64;

/** wrk has no option for the key exchange. */
const OPENSSL_CONFIG = `openssl_conf = library
[library]
ssl_conf = ssl
[ssl]
system_default = defaults
[defaults]
Groups = ${KEY_EXCHANGE}
`;

export interface Load {
  command: string[];
  /** Returns the number of requests in the output, and throws if one of them failed. */
  parse(output: string): number;
}

function succeeded(requests: number, failed: number, output: string): number {
  if (failed > 0) throw new Error(`requests failed:\n${output}`);
  if (!(requests > 0)) throw new Error(`no request was completed:\n${output}`);
  return requests;
}

/** wrk counts redirects as successes, but the response check before the run rules them out. */
export function parseWrk(output: string): number {
  const errors = output.match(/^ *(Socket errors|Non-2xx or 3xx responses):/gm)?.length ?? 0;
  return succeeded(Number(output.match(/(\d+) requests in /)?.[1]), errors, output);
}

export function parseH2load(output: string, protocol: string): number {
  const count = (name: string) => Number(output.match(new RegExp(`(\\d+) ${name}\\b`))?.[1]);
  const failed = ["failed", "errored", "timeout", "3xx", "4xx", "5xx"].filter((name) => count(name) !== 0).length;
  const requests = succeeded(count("succeeded"), failed, output);
  if (!output.includes(`Application protocol: ${protocol}\n`)) throw new Error(`${protocol} was not used:\n${output}`);
  return requests;
}

/** A `request` callback slows wrk down, so it is used only for scenarios with several paths. */
function wrkScript({ body, paths }: Scenario): string | undefined {
  if (body) return `wrk.method = "POST"\nwrk.body = [==[${body}]==]`;
  if (paths.length === 1) return undefined;
  return `
    local requests, n = { "${paths.join('", "')}" }, 0
    function init() for i, path in ipairs(requests) do requests[i] = wrk.format("GET", path) end end
    function request() n = n % #requests + 1; return requests[n] end`;
}

function headerOptions({ headers = {} }: Scenario): string[] {
  return Object.entries(headers).flatMap(([name, value]) => ["-H", `${name}: ${value}`]);
}

function h2load(fixture: Fixture, scenario: Scenario, length: string): Load {
  const { h2, tls, body, paths, connections = CONNECTIONS } = scenario;
  const clients = h2 ? ["-c8", "-m16"] : ["--h1", `-c${connections}`];
  const post = body ? ["-d", fixture.write("body", body)] : [];
  const urls = paths.map((path) => origin(fixture, scenario) + path);
  return {
    command: [
      "h2load",
      "-t1",
      `--groups=${KEY_EXCHANGE}`,
      ...clients,
      length,
      ...post,
      ...headerOptions(scenario),
      ...urls,
    ],
    parse: (output) => parseH2load(output, h2 ? (tls ? "h2" : "h2c") : "http/1.1"),
  };
}

export function forSeconds(fixture: Fixture, scenario: Scenario, seconds: number): Load {
  if (scenario.h2) return h2load(fixture, scenario, `-D${seconds}`);
  const { connections = CONNECTIONS } = scenario;
  const script = wrkScript(scenario);
  const options = ["-t1", `-c${connections}`, `-d${seconds}s`, "--timeout", "5s", ...headerOptions(scenario)];
  if (script) options.push("-s", fixture.write("load.lua", script));
  const variable = `OPENSSL_CONF=${fixture.write("openssl.cnf", OPENSSL_CONFIG)}`;
  return {
    command: ["env", variable, "wrk", ...options, origin(fixture, scenario) + scenario.paths[0]],
    parse: parseWrk,
  };
}

/** Always uses h2load, because wrk cannot stop after a fixed number of requests. */
export function forRequests(fixture: Fixture, scenario: Scenario, requests: number): Load {
  return h2load(fixture, scenario, `-n${requests}`);
}
