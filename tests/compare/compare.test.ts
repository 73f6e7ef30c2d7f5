// Unit tests for the benchmark's output parsers, statistics and baseline. They generate no load.

import assert from "node:assert/strict";
import { test } from "node:test";
import { type Counts, compareToBaseline, rustcVersion, updateBaseline } from "./baseline.ts";
import { parseH2load, parseWrk } from "./load.ts";
import { isComplete } from "./open-loop.ts";
import { message, verifyDelivery } from "./queue.ts";
import {
  isNoisy,
  median,
  percentile,
  type Result,
  type Row,
  ratio,
  roundsDisagree,
  tables,
  workerdSummary,
} from "./report.ts";
import { parsePeers } from "./scenarios.ts";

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

test("a ratio matches the medians, and is doubtful if the rounds disagree", () => {
  assert.deepEqual([median([7]), median([10, 2, 9]), median([10, 1, 2, 4])], [7, 9, 3]);
  assert.equal(ratio([10, 20, 30], [20, 40, 10]), 1);
  assert.equal(roundsDisagree([10, 20, 30], [20, 40, 10]), true);
  assert.equal(roundsDisagree([10, 20, 30], [20, 40, 60]), false);
});

test("the 99th percentile ignores the slowest hundredth", () => {
  const descending = Array.from({ length: 200 }, (_, n) => 200 - n);
  assert.equal(percentile(descending, 99), 198);
});

test("the latency client waits for the whole body, and rejects other statuses", () => {
  const response = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";
  assert.deepEqual([response.slice(0, 20), response.slice(0, -1), response].map(isComplete), [false, false, true]);
  assert.throws(() => isComplete(response.replace("200", "502")), /wrong response/);
});

test("a message is 200 bytes of JSON, whatever its ID", () => {
  for (const id of [1, 1_000_000]) assert.deepEqual([message(id).length, JSON.parse(message(id)).id], [200, id]);
});

test("a lost, repeated or unacknowledged message fails the run", () => {
  const tally = { stored: 100, delivered: 3, idSum: 1 + 2 + 3 };
  verifyDelivery(tally, 3, 100);
  const faults = [{ delivered: 2, idSum: 1 + 2 }, { idSum: 1 + 2 + 2 }, { stored: 101 }, { stored: 99 }];
  for (const fault of faults) assert.throws(() => verifyDelivery({ ...tally, ...fault }, 3, 100), /wrong delivery/);
});

test("other processes and stolen time make a run noisy, but idle time does not", () => {
  assert.equal(isNoisy(1000, 500, 520, 20), false);
  assert.equal(isNoisy(1000, 500, 540, 0), true);
  assert.equal(isNoisy(1000, 500, 500, 40), true);
});

test("the tables compare with each peer and with the best one, and count noisy runs", () => {
  const runs = (...times: number[]): Result[] => times.map((cpu) => ({ metrics: { cpu }, noisy: cpu > 40 }));
  const row = (description: string, results: object) =>
    ({ description, results: new Map(Object.entries(results)) }) as Row;
  const rows = [
    row("GET", { DGate: runs(18, 20), nginx: runs(10, 50), HAProxy: runs(20, 25) }),
    row("function", { DGate: runs(12), Lua: runs(10) }),
    row("start", { DGate: [{ metrics: { memory: 1234.56 } }] }),
  ];
  const expected = `CPU per request, in µs, with DGate's ratio to each peer in parentheses:

| Scenario | DGate | nginx | HAProxy | Lua | Best peer | Ratio | Noisy runs |
| --- | --- | --- | --- | --- | --- | --- | --- |
| GET | 19.0 | 30.0 (0.63?) | 22.5 (0.84) |  | HAProxy | 0.84 | 1 |
| function | 12.0 |  |  | 10.0 (1.20) | Lua | 1.20 | 0 |

Resident memory (PSS), in MiB:

| Scenario | DGate |
| --- | --- |
| start | 1,234.6 |
`;
  assert.equal(tables(rows), expected);
});

test("the workerd summary uses the geometric mean", () => {
  const row = (times: Record<string, number>) => {
    const results = Object.entries(times).map(([gateway, cpu]) => [gateway, [{ metrics: { cpu } }]] as const);
    return { description: `it takes ${times.DGate}`, results: new Map(results) } as unknown as Row;
  };
  const rows = [row({ DGate: 5, workerd: 10 }), row({ DGate: 1, Lua: 9 }), row({ DGate: 80, workerd: 10 })];
  assert.match(workerdSummary(rows), /of 2 functions: 2\.00\nWorst: 8\.00, when it takes 80\n$/);
  assert.equal(workerdSummary(rows.slice(1)), "");
});

test("--peers takes known names in any case, or none", () => {
  assert.deepEqual(parsePeers("haproxy, Caddy"), ["HAProxy", "Caddy"]);
  assert.deepEqual(parsePeers("none"), []);
  for (const list of ["nginx,envoy", "nginx,", ""]) assert.throws(() => parsePeers(list), /unknown peer/);
});

const CONDITIONS = { architecture: "x86_64", rustc: "1.95.0", requests: 5000 };
const OTHER_CONDITIONS = [{ architecture: "aarch64" }, { rustc: "1.96.0" }, { requests: 64 }];
const counts = (scenarios: Counts["scenarios"], other = {}): Counts => ({ ...CONDITIONS, ...other, scenarios });

test("only an increase above 3 % is a regression", () => {
  const baseline = counts({ a: 1000, b: 1000, c: 1000, d: 1000, skipped: 1000 });
  const { table, notes, regressions } = compareToBaseline(baseline, counts({ a: 1030, b: 1031, c: 970, d: 969, e: 5 }));
  const expected = `| Scenario | Baseline | Now | Change |
| --- | --- | --- | --- |
| a | 1,000 | 1,030 | +3.0 % |
| b | 1,000 | 1,031 | +3.1 % |
| c | 1,000 | 970 | -3.0 % |
| d | 1,000 | 969 | -3.1 % |
| e |  | 5 | new |
`;
  assert.equal(table.split("\n\n")[1], expected);
  assert.deepEqual(regressions, ["b"]);
  assert.deepEqual(notes, [
    "more than 3 % fewer instructions: d. Update the baseline with DGATE_BLESS=1",
    "not in the baseline: e. Update the baseline with DGATE_BLESS=1",
  ]);
});

test("counts under other conditions are shown, but not checked", () => {
  for (const other of OTHER_CONDITIONS) {
    const { table, notes, regressions } = compareToBaseline(counts({ a: 1000 }), counts({ a: 2000 }, other));
    assert.match(table, /\+100\.0 %/);
    assert.match(
      notes.join(),
      new RegExp(`not checked.* ${Object.keys(other)} .* instead of ${Object.values(other)}$`),
    );
    assert.deepEqual(regressions, []);
  }
});

test("a baseline update keeps unmeasured scenarios, unless they were removed or the conditions differ", () => {
  const baseline = counts({ gone: 1, b: 2, c: 3 });
  const names = ["a", "b", "c"];
  const { scenarios } = updateBaseline(baseline, counts({ c: 30.4, a: 10 }), names);
  assert.equal(JSON.stringify(scenarios), '{"a":10,"b":2,"c":30}');
  for (const other of OTHER_CONDITIONS) {
    assert.deepEqual(updateBaseline(baseline, counts({ c: 30 }, other), names), counts({ c: 30 }, other));
  }
});

test("the version of rustc comes from the binary", () => {
  assert.equal(rustcVersion(Buffer.from("GCC: 12.2.0\0rustc version 1.95.0 (59807616e 2026-04-14)\0")), "1.95.0");
  assert.equal(rustcVersion(Buffer.from("#!/bin/sh")), "unknown");
});
