// Reports the outcome of an action whose dialog is no longer open.

/** @import {Child} from "./dom.js" */
import { h } from "./dom.js";

const SUCCESS_SHOWN_MS = 6000;

export const toasts = h("div.toasts", { role: "status" });

/** @param {Child} text */
export function showSuccess(text) {
  const toast = toasts.appendChild(h("p.card.good", {}, text));
  setTimeout(() => toast.remove(), SUCCESS_SHOWN_MS);
}

/** Shows a failure until the user dismisses it. @param {Child} text */
export function showFailure(text) {
  const dismiss = h("button", { type: "button", onclick: () => toast.remove() }, "Dismiss");
  const toast = toasts.appendChild(h("p.card.bad", { role: "alert" }, h("span", {}, text), dismiss));
}
