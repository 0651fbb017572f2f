// Formats numbers and times for display. An unknown value is shown as a dash.

import { withNodeName } from "./names.js";

/** @typedef {(value: number | undefined) => string} Format */

/** @type {(show: (value: number) => string) => Format} */
const known = (show) => (value) => (value === undefined || Number.isNaN(value) ? "–" : show(value));
const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const tenths = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });

export const count = known((value) => (value < 100 ? tenths : whole).format(value));

/**
 * Formats a value in a suitable unit. `units` maps each unit to the factor between it and the next one.
 * @type {(value: number, units: Record<string, number>) => string}
 */
function scaled(value, units) {
  let rest = value;
  for (const [unit, next] of Object.entries(units)) {
    if (rest < next) return `${count(rest)}\u00a0${unit}`;
    rest /= next;
  }
  return "–";
}

export const bytes = known((value) => scaled(value, { B: 1024, KiB: 1024, MiB: 1024, GiB: 1024, TiB: Infinity }));
export const millis = known((ms) => scaled(ms * 1000, { µs: 1000, ms: 1000, s: 60, min: 60, h: 24, d: Infinity }));
export const nanos = known((ns) => millis(ns / 1e6));
export const percent = known((share) => `${count(share * 100)}\u00a0%`);
/** @param {Format} format */
export const perSecond = (format) => known((value) => `${format(value)}/s`);

/** The name of the browser's time zone, for the label of a field in which the user types a time. */
export const ZONE = new Intl.DateTimeFormat().resolvedOptions().timeZone;
/** Formats a local time without its zone. The Swedish locale is used because it follows ISO 8601. @param {number} ms */
export const wallClock = (ms) => new Date(ms).toLocaleString("sv");

/** Returns the browser's offset from UTC at a time, as in `UTC+05:30`. @param {number} ms */
function utcOffset(ms) {
  const minutes = -new Date(ms).getTimezoneOffset();
  if (!minutes) return "UTC";
  return `UTC${minutes < 0 ? "-" : "+"}${new Date(Math.abs(minutes) * 60_000).toISOString().slice(11, 16)}`;
}

export const time = known((ms) => `${wallClock(ms)} ${utcOffset(ms)}`);
export const exactTime = known(
  (ms) => `${wallClock(ms)}.${`${new Date(ms).getMilliseconds()}`.padStart(3, "0")} ${utcOffset(ms)}`,
);

/** @type {(number: number, noun: string) => string} */
export const plural = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;
/** @param {string} path */
export const shortPath = (path) => withNodeName(path, path.replace(/^node\/(partitions\/)?/, ""));
/** @type {<T>(items: T[], of: (item: T) => number | undefined) => number} */
export const sum = (items, of) => items.reduce((total, item) => total + (of(item) ?? 0), 0);
