// The charts of recent traffic, for the whole gateway, a route, a service or a module.

import { formatMillis, formatRate } from "../format.ts";
import { href } from "../router.ts";
import { chart, type Series } from "./chart.ts";

type Latencies = Record<`latency_p${50 | 95 | 99}_ms`, number | null>;

/** Statistics for the last five minutes. */
export interface RequestStats extends Latencies {
  requests: number;
  requests_per_second: number;
  errors: number;
  /** The most frequent cause of the errors. */
  main_cause?: string;
  client_errors: number;
  error_rate: number | null;
  /** Only modules have a CPU time. */
  cpu_ms?: number;
}

export interface Point extends Latencies {
  time: string;
  per_second: Record<`${1 | 2 | 3 | 4 | 5}xx` | "requests" | "errors" | "upstream_errors", number>;
  cpu_ms_per_second?: number;
}

/** Selects a route, a service or a module, both for statistics and in the log. */
export type TrafficFilter = { namespace?: string; route?: string; service?: string; module?: string };

/**
 * Links to the logs for a point's interval. The range is padded, because requests are counted and logged at slightly
 * different times.
 */
function logsHref(point: Point, step: number, filter: TrafficFilter & { status?: string; level?: string }): string {
  const end = Date.parse(point.time);
  const [from, to] = [end - step * 1000 - 1000, end + 1000].map((time) => new Date(time).toISOString());
  return href(["logs"], { ...filter, from, to });
}

/** Returns the log's status filter for a point's errors. A response that broke off is an error with any status. */
function errorFilter({ per_second }: Point): string | undefined {
  if (per_second.errors > per_second["5xx"]) return "failed";
  return per_second["5xx"] ? "5xx" : undefined;
}

const latency = (percentile: 50 | 95 | 99, tone: string): Series<Point> => ({
  name: `p${percentile}`,
  tone,
  value: (point) => point[`latency_p${percentile}_ms`],
});

const LATENCIES = [latency(50, "blue"), latency(95, "purple"), latency(99, "grey")];

/** Creates the three charts of a module. */
export function moduleCharts(signal: AbortSignal, filter: TrafficFilter) {
  const details = (point: Point, step: number) => logsHref(point, step, filter);
  const errorLogs = (point: Point, step: number) =>
    logsHref(point, step, { ...filter, level: point.per_second.errors ? "error" : undefined });
  const calls: Series<Point>[] = [
    {
      name: "Failed",
      tone: "red",
      value: ({ per_second }) => per_second.errors,
      href: href(["logs"], { ...filter, level: "error" }),
    },
    { name: "Succeeded", tone: "pale", value: ({ per_second }) => per_second.requests - per_second.errors },
  ];
  const cpu: Series<Point> = { name: "CPU time", tone: "blue", value: (point) => point.cpu_ms_per_second ?? null };
  return [
    chart({ title: "Calls per second", kind: "bars", series: calls, format: formatRate, details: errorLogs }, signal),
    chart({ title: "Latency of calls", kind: "lines", series: LATENCIES, format: formatMillis, details }, signal),
    chart({ title: "CPU time per second", kind: "bars", series: [cpu], format: formatMillis, details }, signal),
  ];
}

/** Creates the three charts. Without `filter`, they describe the whole gateway. */
export function trafficCharts(signal: AbortSignal, filter?: TrafficFilter) {
  const status = (name: `${2 | 3 | 4 | 5}xx`, tone: string): Series<Point> => ({
    name,
    tone,
    // A 101 is a success, like a 200.
    value: ({ per_second }) => per_second[name] + (name === "2xx" ? per_second["1xx"] : 0),
    href: href(["logs"], { ...filter, status: name }),
  });
  const allLogs = (point: Point, step: number) => logsHref(point, step, { ...filter });
  const errorLogs = (point: Point, step: number) => logsHref(point, step, { ...filter, status: errorFilter(point) });
  const rateChart = (title: string, series: Series<Point>[]) =>
    chart({ title, kind: "bars", series, format: formatRate, details: errorLogs }, signal);
  const statuses = [status("5xx", "red"), status("4xx", "amber"), status("3xx", "grey"), status("2xx", "pale")];
  const requests: Series<Point> = { name: "Failed requests", tone: "red", value: (point) => point.per_second.errors };
  const attempts: Series<Point> = {
    name: "Failed attempts",
    tone: "red",
    value: (point) => point.per_second.upstream_errors,
  };
  return [
    rateChart("Requests per second", statuses),
    chart(
      {
        title: "Latency to response headers",
        kind: "lines",
        series: LATENCIES,
        format: formatMillis,
        details: allLogs,
      },
      signal,
    ),
    // Failed attempts are not counted for a single resource.
    filter ? rateChart("Errors per second", [requests]) : rateChart("Upstream errors per second", [attempts]),
  ];
}
