// Tests the parsers and the arithmetic, without load.

import assert from "node:assert/strict";
import { test } from "node:test";
import { parseH2load, parseWrk } from "./load.ts";
import { isNoisy, median, type Result, type Row, ratio, tables } from "./report.ts";

const WRK = `Running 1s test @ http://127.0.0.1:40123/hello
  1 threads and 64 connections
  Thread Stats   Avg      Stdev     Max   +/- Stdev
    Latency     1.52ms  410.11us   6.20ms   81.30%
    Req/Sec    41.93k     2.51k   45.10k    70.00%
  41702 requests in 1.01s, 10.18MB read
Requests/sec:  41289.11
Transfer/sec:     10.08MB
`;

const H2LOAD = `Application protocol: h2c
finished in 1.00s, 52110.00 req/s, 6.71MB/s
requests: 52110 total, 52238 started, 52110 done, 52110 succeeded, 0 failed, 0 errored, 0 timeout
status codes: 52110 2xx, 0 3xx, 0 4xx, 0 5xx
`;

test("the parsers return the completed requests", () => {
  assert.equal(parseWrk(WRK), 41702);
  assert.equal(parseH2load(H2LOAD, "h2c"), 52110);
});

test("one failed request fails the run", () => {
  for (const line of ["Non-2xx or 3xx responses: 1", "Socket errors: connect 0, read 1, write 0, timeout 0"]) {
    assert.throws(() => parseWrk(WRK.replace("Requests/sec", `  ${line}\n$&`)), /requests failed/);
  }
  for (const name of ["failed", "errored", "timeout", "3xx", "4xx", "5xx"]) {
    assert.throws(() => parseH2load(H2LOAD.replace(`0 ${name}`, `1 ${name}`), "h2c"), /requests failed/);
  }
});

test("no requests, unknown output or another protocol fail the run", () => {
  for (const output of [WRK.replace("41702", "0"), ""]) assert.throws(() => parseWrk(output));
  for (const output of [H2LOAD.replaceAll("52110", "0"), ""]) assert.throws(() => parseH2load(output, "h2c"));
  assert.throws(() => parseH2load(H2LOAD, "h2"), /h2 was not used/);
});

test("a ratio is the median of the ratios of the rounds", () => {
  assert.deepEqual([median([7]), median([10, 2, 9]), median([10, 1, 2, 4])], [7, 9, 3]);
  // The ratio of the medians would be 1.
  assert.equal(ratio([10, 20, 30], [20, 40, 10]), 0.5);
});

test("other processes and stolen time make a run noisy, but idle time does not", () => {
  assert.equal(isNoisy(1000, 500, 520, 20), false);
  assert.equal(isNoisy(1000, 500, 540, 0), true);
  assert.equal(isNoisy(1000, 500, 500, 40), true);
});

test("the tables compare with the best peer, and count noisy runs", () => {
  const runs = (...times: number[]): Result[] => times.map((cpu) => ({ figures: { cpu }, noisy: cpu > 40 }));
  const row = (about: string, results: object) => ({ about, results: new Map(Object.entries(results)) }) as Row;
  const rows = [
    row("GET", { DGate: runs(18, 20), nginx: runs(10, 50), HAProxy: runs(20, 25) }),
    row("function", { DGate: runs(12), Lua: runs(10) }),
    row("start", { DGate: [{ figures: { memory: 1234.56 } }] }),
  ];
  const expected = `CPU per request, in µs:

| Scenario | DGate | nginx | HAProxy | Lua | Best peer | Ratio | Noisy runs |
| --- | --- | --- | --- | --- | --- | --- | --- |
| GET | 19.0 | 30.0 | 22.5 |  | HAProxy | 0.85 | 1 |
| function | 12.0 |  |  | 10.0 | Lua | 1.20 | 0 |

Memory (PSS), in MiB:

| Scenario | DGate |
| --- | --- |
| start | 1,234.6 |
`;
  assert.equal(tables(rows), expected);
});
