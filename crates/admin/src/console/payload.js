// Shows bytes as text, JSON or hex.

/** @import {Child} from "./dom.js" */
import { h } from "./dom.js";
import { bytes as size } from "./format.js";
import { button, code, dialog, facts, muted } from "./widgets.js";

/** @typedef {Uint8Array<ArrayBuffer>} Bytes */

const PREVIEW_BYTES = 200;
const SHOWN_BYTES_MAX = 64 << 10;
const INDENTS_MAX = 32;
const lenient = new TextDecoder();

/** @param {Bytes} [bytes] */
export const text = (bytes) => lenient.decode(bytes);
/** @param {Bytes} bytes */
const hex = (bytes) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join(" ");

/** Returns the beginning of the bytes as a string, or undefined if they are not text. @param {Bytes} bytes */
function readable(bytes) {
  const start = new TextDecoder().decode(bytes.subarray(0, PREVIEW_BYTES), { stream: bytes.length > PREVIEW_BYTES });
  return /\ufffd|[^\P{Cc}\t\n\r]/u.test(start) ? undefined : start;
}

/** Renders a one-line preview. @param {Bytes} [bytes] */
export function preview(bytes) {
  if (!bytes?.length) return muted(bytes ? "empty" : "null");
  const start = readable(bytes) ?? muted(`hex ${hex(bytes.subarray(0, PREVIEW_BYTES))}`);
  return h("code.preview", {}, start, bytes.length > PREVIEW_BYTES && "…");
}

/** @param {Bytes} bytes */
function hexDump(bytes) {
  const lines = Array.from({ length: Math.ceil(bytes.length / 16) }, (_, line) => {
    const row = bytes.subarray(line * 16, line * 16 + 16);
    const letters = String.fromCharCode(...row).replace(/[^ -~]/g, ".");
    return `${(line * 16).toString(16).padStart(4, "0")}  ${hex(row).padEnd(47)}  ${letters}`;
  });
  return lines.join("\n");
}

/** Indents JSON token by token: parsing and printing it would round large numbers. @param {string} json */
export function indented(json) {
  let depth = 0;
  const newline = () => `\n${"  ".repeat(Math.min(depth, INDENTS_MAX))}`;
  const tokens = json.match(/"(?:[^"\\]|\\.)*"|\{\}|\[\]|[\w.+-]+|\S/g) ?? [];
  return tokens.map((token) => {
    const step = { "{": 1, "[": 1, ",": 0, "}": -1, "]": -1 }[token];
    depth += step ?? 0;
    if (step !== undefined) return step < 0 ? newline() + token : token + newline();
    return token === ":" ? ": " : token;
  });
}

/** @param {Bytes} bytes */
function json(bytes) {
  try {
    JSON.parse(text(bytes));
  } catch {
    return undefined;
  }
  return indented(text(bytes)).map((token, at, all) => {
    const isPlain = /^[{[,]\n|^[\n:]/.test(token) || all[at + 1] === ": ";
    return isPlain ? token : h(token[0] === '"' ? "span.string" : "span.literal", {}, token);
  });
}

/** @type {(name: string, content: BlobPart) => void} */
export function download(name, content) {
  const href = URL.createObjectURL(new Blob([content], { type: "application/octet-stream" }));
  h("a", { href, download: name }).click();
  URL.revokeObjectURL(href);
}

/**
 * Opens a dialog with a value, and with its JSON if it was decoded.
 * @type {(title: string, about: () => Record<string, Child>, value: Bytes | undefined, decoded?: string) => void}
 */
export function inspect(title, about, value, decoded) {
  const shown = value?.subarray(0, SHOWN_BYTES_MAX) ?? new Uint8Array();
  /** @type {Record<string, (bytes: Bytes) => Child>} */
  const views = { Text: text, ...(json(shown) && { JSON: json }), Hex: hexDump };
  let chosen = views.JSON ? "JSON" : readable(shown) === undefined ? "Hex" : "Text";
  if (decoded) {
    const isLong = decoded.length > SHOWN_BYTES_MAX;
    views.Decoded = () => (isLong ? `${decoded.slice(0, SHOWN_BYTES_MAX)}…` : json(new TextEncoder().encode(decoded)));
    chosen = "Decoded";
  }
  /** @param {string} name */
  const tab = (name) => {
    const choose = () => {
      chosen = name;
      draw();
    };
    return button(name, choose, { "aria-pressed": `${name === chosen}` });
  };
  const { draw } = dialog(title, () =>
    h(
      "div.stack",
      {},
      facts({ ...about(), Value: value ? size(value.length) : "null" }),
      value && [
        h(
          "div.row",
          {},
          Object.keys(views).map(tab),
          button("Download", () => download(title, value), { class: "end" }),
        ),
        h(`pre.${chosen.toLowerCase()}`, { tabindex: 0 }, code(views[chosen](shown))),
        value.length > shown.length &&
          muted(`These are the first ${size(shown.length)}. Download the value for all of it.`),
      ],
    ),
  );
}
