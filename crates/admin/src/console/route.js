// The address, `#/PAGE?NAME=VALUE`, holds all that is needed to show the same page again.

/** @import {Child} from "./dom.js" */
/** @typedef {Record<string, string | number>} Params */
/**
 * A page is called once when it is opened, and `left` aborts when the user leaves it. It returns a loader, which is
 * called on every poll to fetch the page's data. The loader returns the view, which renders without any request.
 * @typedef {(left: AbortSignal) => () => Promise<() => Child>} Page
 */

export const pageName = () => location.hash.slice(2).split("?")[0] || "overview";
const params = () => new URLSearchParams(location.hash.replace(/^[^?]*/, ""));
/** @param {string} name */
export const param = (name) => params().get(name) ?? "";

/** @type {(page: string, given?: Params) => string} */
export function href(page, given = {}) {
  const pairs = Object.entries(given).filter(([, value]) => value !== "");
  return `#/${page}${pairs.length ? "?" : ""}${new URLSearchParams(pairs.map(([name, value]) => [name, `${value}`]))}`;
}

/** Draws the view again. */
export const redraw = () => void dispatchEvent(new Event("redraw"));
/** Loads the page's data again, now. */
export const refresh = () => void dispatchEvent(new Event("refresh"));

/** Changes parameters without leaving the page. @param {Params} changed */
export function setParams(changed) {
  history.replaceState(null, "", href(pageName(), { ...Object.fromEntries(params()), ...changed }));
  redraw();
  refresh();
}

/**
 * Like `setParams`, but the browser's Back button returns to the previous parameters. Returns whether any has changed.
 * @param {Params} changed
 */
export function pushParams(changed) {
  const isChanged = Object.entries(changed).some(([name, value]) => param(name) !== `${value}`);
  if (isChanged) history.pushState(null, "");
  setParams(changed);
  return isChanged;
}
