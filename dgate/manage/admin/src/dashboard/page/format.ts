// Formats numbers and times for display. Missing values are shown as a dash.

import { h } from "./dom.ts";

type OptionalNumber = number | null | undefined;

const NONE = "–";

/** Three significant digits, without trailing zeros. */
const toThreeDigits = (value: number) => String(Number(value.toPrecision(3)));
const padTwo = (value: number) => String(value).padStart(2, "0");

export function formatCount(value: OptionalNumber): string {
  return value == null ? NONE : String(Math.round(value)).replace(/\B(?=(\d{3})+$)/g, ",");
}

/** Formats a cost. Small amounts keep three significant digits, because a request often costs less than a cent. */
export function formatCost(value: number): string {
  const digits = value > 0 && value < 1 ? { maximumSignificantDigits: 3 } : { maximumFractionDigits: 2 };
  return value.toLocaleString("en-US", digits);
}

export function plural(value: number, noun: string): string {
  return `${formatCount(value)} ${noun}${value === 1 ? "" : "s"}`;
}

/** A rate, such as `0.25`, `12.5` or `1.2k`. */
export function formatRate(value: OptionalNumber): string {
  if (value == null) return NONE;
  if (value > 0 && value < 0.01) return "<0.01";
  return value >= 999.5 ? `${toThreeDigits(value / 1000)}k` : toThreeDigits(Number(value.toFixed(2)));
}

/** Formats a fraction from 0 to 1 as a percentage, without rounding to 0% or 100%. */
export function formatPercent(share: OptionalNumber): string {
  if (share == null || Number.isNaN(share)) return NONE;
  if (share > 0 && share < 0.001) return "<0.1%";
  if (share > 0.999 && share < 1) return ">99.9%";
  return `${Number((share * 100).toFixed(1))}%`;
}

/** Formats a latency given in seconds. */
export function formatSeconds(value: OptionalNumber): string {
  if (value == null) return NONE;
  return value >= 0.9995 ? `${toThreeDigits(value)} s` : `${toThreeDigits(Number((value * 1000).toFixed(2)))} ms`;
}

/** Formats a duration given in seconds, such as `4m 10s` or `3d 2h`. */
export function formatDuration(total: number): string {
  const s = Math.max(0, Math.round(total));
  const pair = (large: number, unit: string, small: number, next: string) =>
    `${Math.floor(large)}${unit}${small >= 1 ? ` ${Math.floor(small)}${next}` : ""}`;
  if (s < 60) return `${s}s`;
  if (s < 3600) return pair(s / 60, "m", s % 60, "s");
  if (s < 86400) return pair(s / 3600, "h", (s % 3600) / 60, "m");
  return pair(s / 86400, "d", (s % 86400) / 3600, "h");
}

let clockSkewMs = 0;

/**
 * Updates the clock skew from a response's `Date` header. Small changes are ignored, because the header has one-second
 * resolution.
 */
export function updateClockSkew(date: string | null): void {
  // The header is truncated to seconds, so add half a second to centre the error.
  const difference = Date.parse(date ?? "") + 500 - Date.now();
  if (Math.abs(difference - clockSkewMs) > 3000) clockSkewMs = difference;
}

/** The gateway's current time in milliseconds, because the browser's clock may be wrong. */
export const now = () => Date.now() + clockSkewMs;

/** The local time of day. */
export function formatTimeOfDay(when: string | number): string {
  const date = new Date(when);
  return [date.getHours(), date.getMinutes(), date.getSeconds()].map(padTwo).join(":");
}

export function formatDate(when: string | number): string {
  const date = new Date(when);
  return `${date.getFullYear()}-${padTwo(date.getMonth() + 1)}-${padTwo(date.getDate())}`;
}

export function formatAge(when: string): string {
  const elapsedSeconds = (now() - Date.parse(when)) / 1000;
  return elapsedSeconds < 60 ? "just now" : `${formatDuration(elapsedSeconds).split(" ")[0]} ago`;
}

/** Renders an absolute local timestamp, which does not go stale as a relative time would. */
export function timeElement(when: string): HTMLTimeElement {
  return h("time", { datetime: when, title: when }, `${formatDate(when)} ${formatTimeOfDay(when)}`);
}

export const formatMillis = (value: OptionalNumber) => formatSeconds(value == null ? value : value / 1000);

/** The name of the module, if a plugin name is `module/NAME`. */
export const moduleOf = (plugin: string) => /^module\/(.+)/.exec(plugin)?.[1];
