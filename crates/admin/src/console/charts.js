// Charts. A node keeps no history, so they show what this tab has seen.

/** @import {Format} from "./format.js" */
import { h } from "./dom.js";
import { count, millis } from "./format.js";
import { redraw } from "./route.js";

/** @typedef {{at: number, value: number}[]} Series */

const SPAN_MS_MAX = 300_000;
/**
 * Samples closer than the minimum give erratic rates. The line has a gap between samples further apart than the
 * maximum, and at each unknown value.
 */
const STEP_MS_MIN = 1500;
const STEP_MS_MAX = 15_000;
const GATHERING_MS_MAX = 1000;

/** @type {Map<string, Series>} */
const seen = new Map();
/** The pointer's horizontal position, from 0 to 1. All charts share it. @type {number | undefined} */
let pointer;

/**
 * Adds a value to the series of this name, and returns the series. A counter that several nodes report needs `askedAt`: if
 * one of them was slow, the others' parts are outdated, and the value counts as unknown.
 * @type {(name: string, value: number | undefined, askedAt?: number) => Series}
 */
export function sample(name, reported, askedAt = Infinity) {
  const at = performance.now();
  const value = at - askedAt > GATHERING_MS_MAX ? undefined : reported;
  const series = (seen.get(name) ?? []).filter((point) => point.at > at - SPAN_MS_MAX);
  if (at - (series.at(-1)?.at ?? -Infinity) >= STEP_MS_MIN) series.push({ at, value: value ?? NaN });
  seen.set(name, series);
  return series;
}

/**
 * Returns a counter's increase per second, which is unknown across a reset or a gap in the samples.
 * @type {(counter: Series) => Series}
 */
export const rate = (counter) =>
  counter.slice(1).map(({ at, value }, before) => {
    const [growth, step] = [value - counter[before].value, at - counter[before].at];
    return { at, value: growth < 0 || step > STEP_MS_MAX ? NaN : (growth * 1000) / step };
  });

/** @param {Series} series */
function plot(series) {
  const end = series.at(-1)?.at ?? 0;
  const span = end - (series[0]?.at ?? 0) || 1000;
  const peak = Math.max(0, ...series.map(({ value }) => value).filter(Number.isFinite));
  /** @type {number[][][]} */
  const runs = [];
  for (const [index, { at, value }] of series.entries()) {
    if (!Number.isFinite(value)) continue;
    const before = series[index - 1];
    if (!Number.isFinite(before?.value) || at - before.at > STEP_MS_MAX) runs.push([]);
    runs.at(-1)?.push([100 - ((end - at) / span) * 100, 100 - (value / (peak || 1)) * 90]);
  }
  const area = runs.map((run) => `M${run[0][0]},100L${run.join(" ")}V100Z`).join("");
  const line = runs.map((run) => `M${run.join(" ")}h0`).join("");
  return { end, span, peak, paths: [h("path.area", { d: area }), h("path.line", { d: line })] };
}

const STRETCHED = { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" };

/** @type {(title: string, series: Series, format: Format) => Node} */
export function chart(title, series, format) {
  const { end, span, peak, paths } = plot(series);
  const back = (1 - (pointer ?? 1)) * span;
  /** @param {PointerEvent & {currentTarget: Element}} event */
  const point = ({ type, clientX, currentTarget }) => {
    const { left, width } = currentTarget.getBoundingClientRect();
    pointer = type === "pointerleave" ? undefined : Math.min(1, (clientX - left) / width);
    redraw();
  };
  const cursor = pointer !== undefined && h("path.cursor", { d: `M${pointer * 100},0V100` });
  const grid = h("path.grid", { d: "M0,10H100M0,55H100M0,100H100" });
  const axis = [`${millis(span)} ago`, peak > 0 && `peak ${format(peak)}`, back ? `${millis(back)} ago` : "now"];
  return h(
    "figure.card.chart",
    {},
    h("figcaption", {}, title, h("strong", {}, format(series.findLast(({ at }) => at <= end - back)?.value))),
    h("svg", { ...STRETCHED, onpointermove: point, onpointerleave: point }, grid, paths, cursor),
    h(
      "div.axis",
      {},
      axis.map((text) => h("span", {}, text)),
    ),
  );
}

/** Renders the latest value with a sparkline. @param {Series} series */
export const spark = (series) =>
  h("span.inline", {}, count(series.at(-1)?.value), h("svg", STRETCHED, plot(series).paths));

/**
 * Renders a value with a bar that shows it as a fraction of `most`.
 * @type {(value: number | undefined, most: number, format?: Format) => Node}
 */
export function bar(value, most, format = count) {
  const share = h("rect", { width: ((value ?? 0) / (most || 1)) * 100, height: 100 });
  return h("span.inline", {}, format(value), h("svg.bar", STRETCHED, share));
}
