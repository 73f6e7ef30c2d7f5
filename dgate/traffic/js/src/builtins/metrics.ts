// `dgate/metrics`: counters, gauges and histograms that are exported with the gateway's metrics.

import { natives } from "dgate:idl";

type Labels = Record<string, unknown>;
type LabelPairs = [string, string][];

const native = natives<{
  count(name: string, by: number, labels: LabelPairs): void;
  setGauge(name: string, value: number, labels: LabelPairs): void;
  adjustGauge(name: string, by: number, labels: LabelPairs): void;
  observe(name: string, value: number, labels: LabelPairs, buckets: number[] | undefined): void;
}>("dgate/metrics");

export function count(name: string, by = 1, labels: Labels = {}): void {
  checkName("count", name);
  if (!Number.isSafeInteger(by) || by < 0) throw invalidValue("count", "an integer of 0 or more", by);
  native.count(name, by, labelPairs("count", labels));
}

export function setGauge(name: string, value: number, labels: Labels = {}): void {
  checkName("setGauge", name);
  if (!Number.isFinite(value)) throw invalidValue("setGauge", "a finite number", value);
  native.setGauge(name, value, labelPairs("setGauge", labels));
}

export function adjustGauge(name: string, by: number, labels: Labels = {}): void {
  checkName("adjustGauge", name);
  if (!Number.isFinite(by)) throw invalidValue("adjustGauge", "a finite number", by);
  native.adjustGauge(name, by, labelPairs("adjustGauge", labels));
}

export function observe(name: string, value: number, labels: Labels = {}, buckets?: number[]): void {
  checkName("observe", name);
  // A single NaN would corrupt the sum permanently, and Prometheus interprets a decreasing sum as a restart.
  if (!Number.isFinite(value) || value < 0) throw invalidValue("observe", "a finite number of 0 or more", value);
  const pairs = labelPairs("observe", labels);
  const isMisplaced = Array.isArray(labels) || Array.isArray(labels.buckets);
  const isList = Array.isArray(buckets) && buckets.findIndex((bound) => !Number.isFinite(bound)) < 0;
  if (isMisplaced || (buckets !== undefined && !isList)) {
    throw new TypeError("observe: pass the buckets as an array of finite numbers in the fourth argument");
  }
  native.observe(name, value, pairs, buckets);
}

function checkName(caller: string, name: unknown): void {
  if (typeof name !== "string") throw new TypeError(`${caller}: the name must be a string`);
}

function invalidValue(caller: string, expected: string, value: unknown): TypeError {
  return new TypeError(`${caller}: the second argument must be ${expected}, and is ${String(value)}`);
}

function labelPairs(caller: string, labels: Labels): LabelPairs {
  if (typeof labels !== "object" || labels === null) throw new TypeError(`${caller}: the labels must be an object`);
  return Object.entries(labels).map(([label, value]) => [label, String(value ?? "")]);
}
