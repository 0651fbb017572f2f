// The widgets that pages share.

/** @import {Attributes, Child, Children} from "./dom.js" */
/** @import {Params} from "./route.js" */
import { denied } from "./api.js";
import { h, update } from "./dom.js";
import { count } from "./format.js";
import { href, param, refresh, setParams } from "./route.js";
import { showFailure, showSuccess } from "./toasts.js";

const GOOD = ["running", "serving", "alive", "active", "healthy", "done"];
const BAD = [
  "quarantined",
  "dead",
  "hung",
  "panic",
  "panicked",
  "failed",
  "no_leader",
  "no_majority",
  "disk_full",
  "unavailable",
];
const NEUTRAL = ["Empty", "Stable", "unknown", "internal", "removed", "left", "ended", "controller", "this node"];

/** @param {string} state */
export const toneOf = (state) =>
  GOOD.includes(state) ? "good" : BAD.includes(state) ? "bad" : NEUTRAL.includes(state) ? "" : "warn";
/** @type {(state: string, tone?: string) => Node} */
export const badge = (state, tone = toneOf(state)) => h(`span.badge.${tone}`, {}, state.replaceAll("_", " "));
/** @type {(text: Child, page: string, params?: Params) => Node} */
export const link = (text, page, params) => h("a", { href: href(page, params) }, text);
/** @type {(text: Child, onclick: () => unknown, attributes?: Attributes) => Node} */
export const button = (text, onclick, attributes) => h("button", { type: "button", onclick, ...attributes }, text);
export const PRIMARY = { class: "primary" };
export const DANGER = { class: "danger" };
/** @param {Child} text */
export const code = (text) => h("code", {}, text);
/** @param {Child} text */
export const muted = (text) => h("span.muted", {}, text);
/** @param {Child} text */
export const prose = (text) => h("div.prose", {}, text);
/** Renders a sentence of the node, which puts commands between backticks. @type {(text: string) => Child} */
export const withCode = (text) => text.split(/`([^`]+)`/).map((piece, index) => (index % 2 ? code(piece) : piece));
/** @param {unknown} error */
const messageOf = (error) => withCode(error instanceof Error ? error.message : `${error}`);
/** @param {unknown} error */
export const problem = (error) => !!error && h("p.notice.bad", { role: "alert" }, messageOf(error));
/** @param {string[]} sentences */
export const warnings = (sentences) =>
  h("div.stack", {}, firstOf(sentences.map((text) => h("p.notice.warn", {}, withCode(text)))));
/** Says, below a list, what the list leaves out. @param {string} sentence */
export const footnote = (sentence) => h("p.foot.muted", {}, withCode(sentence));

/** Shows the first few items, and collapses the rest. @type {(items: Node[]) => Child} */
export function firstOf(items) {
  const rest = items.slice(2);
  return rest.length > 1 ? [items.slice(0, 2), h("details", {}, h("summary", {}, `${rest.length} more`), rest)] : items;
}

/** @type {(title: string, summary: Child, ...actions: Children) => Node} */
export const heading = (title, summary, ...actions) =>
  h("div.heading", {}, h("div", {}, h("h1", {}, title), h("p.muted", {}, summary)), h("div.row", {}, actions));

/** @type {(title: string, ...content: Children) => Node} */
export const card = (title, ...content) => h("section.card", {}, title && h("h2", {}, title), content);

/**
 * Renders an empty state, optionally with a command that creates the first item.
 * @type {(sentence: string, command?: string) => Node}
 */
export const empty = (sentence, command) => h("div.empty", {}, h("p", {}, sentence), command && code(command));

/** @param {Record<string, Child>} values */
export function facts(values) {
  const fact = (/** @type {string} */ name) => h("div", {}, h("dt", {}, name), h("dd", {}, values[name]));
  return h("dl.facts", {}, Object.keys(values).map(fact));
}

/**
 * Wraps content that may be wider than the screen in a region that can also be scrolled by keyboard.
 * @type {(label: string, content: Child) => Node}
 */
export const scrolling = (label, content) =>
  h("div.scroll", { tabindex: 0, role: "group", "aria-label": label }, content);

/**
 * @template T
 * @param {string} label
 * @param {T[]} rows
 * @param {Record<string, (row: T) => Child>} columns keyed by title. A leading `#` marks a numeric column.
 * @param {{none?: Node, key?: (row: T) => string}} options
 */
export function table(label, rows, columns, { none, key } = {}) {
  if (rows.length === 0) return param("filter") ? empty("Nothing matches the filter.") : (none ?? empty("None."));
  const all = Object.entries(columns).map(([title, cell]) => ({
    title: title.replace(/^#/, ""),
    cell,
    kind: title[0] === "#" ? "number" : "",
  }));
  const head = all.map(({ title, kind }) => h(`th.${kind}`, { scope: "col" }, title));
  const body = rows.map((row) => {
    const cells = all.map(({ title, cell, kind }) => h(`td.${kind}`, { "data-title": title }, cell(row)));
    return h("tr", { "data-key": key?.(row) }, cells);
  });
  return scrolling(label, h("table", {}, h("thead", {}, h("tr", {}, head)), h("tbody", {}, body)));
}

/**
 * Paginates a list, and returns the current rows and the pager. `name` is the URL parameter with the page number.
 * If only the beginning of the list is loaded, `total` is its whole length.
 * @type {<T>(all: T[], size: number, name?: string, total?: number) => {rows: T[], pager: Child}}
 */
export function paged(all, size, name = "page", total = all.length) {
  const last = Math.ceil(total / size) - 1;
  const page = Math.max(0, Math.min(Number(param(name)) || 0, last));
  const rows = all.slice(page * size, (page + 1) * size);
  const range = muted(`${count(page * size + 1)} to ${count(Math.min((page + 1) * size, total))} of ${count(total)}`);
  const previous = button("Previous", () => setParams({ [name]: page - 1 }), { disabled: page === 0 });
  const next = button("Next", () => setParams({ [name]: page + 1 }), { disabled: page === last });
  return { rows, pager: last > 0 && h("div.row.foot", {}, range, previous, next) };
}

/** @param {string} label */
export function filterBox(label) {
  /** @param {{target: HTMLInputElement}} event */
  const oninput = ({ target }) => setParams({ filter: target.value, page: "" });
  return h("input", { type: "search", placeholder: label, "aria-label": label, value: param("filter"), oninput });
}

/** Whether a text passes the filter box. @param {string} text */
export const passes = (text) => text.toLowerCase().includes(param("filter").toLowerCase());

/** Switches a parameter on and off. @type {(label: string, name: string) => Node} */
export const toggle = (label, name) =>
  button(label, () => setParams({ [name]: param(name) ? "" : 1 }), { "aria-pressed": `${!!param(name)}` });

/** @type {(label: string, name: string, attributes?: Attributes, tag?: string) => Node} */
export const field = (label, name, attributes, tag = "input") =>
  h("label", {}, label, h(tag, { name, autocomplete: "off", spellcheck: "false", ...attributes }));

/**
 * Renders a drop-down list. `options` are pairs of a value and its label.
 * @type {(label: string, name: string, options: string[][], attributes?: Attributes) => Node}
 */
export function choice(label, name, options, attributes) {
  const all = options.map(([value, text]) => h("option", { value, selected: value === param(name) }, text ?? value));
  return h("label", {}, label, h("select", { name, "aria-label": label, ...attributes }, all));
}

/** @type {(kind: string, submit: (values: Record<string, string>) => unknown, ...content: Children) => Node} */
export function form(kind, submit, ...content) {
  /** @param {SubmitEvent & {target: HTMLFormElement}} event */
  const onsubmit = (event) => {
    event.preventDefault();
    submit(/** @type {Record<string, string>} */ (Object.fromEntries(new FormData(event.target))));
  };
  return h(`form.${kind}`, { onsubmit }, content);
}

/**
 * Opens a dialog. Escape closes it only while nothing has been typed into it.
 * @type {(title: string, view: () => Child) => {draw: () => void, close: () => void, isOpen: () => boolean}}
 */
export function dialog(title, view) {
  let [hasInput, isKeptOpen] = [false, false];
  /** @param {KeyboardEvent} event */
  const onkeydown = (event) => {
    if (event.key !== "Escape" || !hasInput) return;
    // Browsers let a page prevent only the first `cancel` event, but every key press.
    event.preventDefault();
    isKeptOpen = true;
    draw();
  };
  /** @param {Event} event */
  const oninput = ({ target }) => {
    hasInput ||= !(target instanceof HTMLSelectElement);
  };
  const onclose = () => {
    removeEventListener("keydown", onkeydown);
    element.remove();
  };
  const element = /** @type {HTMLDialogElement} */ (h("dialog", { "aria-label": title, oninput, onclose }));
  const close = () => element.close();
  const draw = () =>
    update(element, [
      h("h2", {}, title),
      view(),
      button("×", close, { class: "close", "aria-label": "Close" }),
      isKeptOpen && h("p.muted", { role: "status" }, "To discard what you have typed, close the dialog with ×."),
    ]);
  addEventListener("keydown", onkeydown);
  draw();
  document.body.append(element);
  element.showModal();
  return { draw, close, isOpen: () => element.open };
}

/**
 * Opens a confirmation dialog. `act` returns a success message, or undefined if the dialog has a further step.
 * `isOpen` becomes false when the user closes the dialog. The outcome of `act` is then reported on the page.
 * @typedef {{draw: () => void, isOpen: () => boolean}} Asking
 * @param {string} title
 * @param {string | (() => string)} verb
 * @param {(asking: Asking) => Child} fields
 * @param {(values: Record<string, string>, asking: Asking) => Promise<string | undefined>} act
 * @param {"" | "danger"} tone
 */
export function ask(title, verb, fields, act, tone = "") {
  /** @type {unknown} */
  let failure;
  let isBusy = false;
  /** @type {Asking} */
  const asking = { draw: () => opened.draw(), isOpen: () => opened.isOpen() };
  /** @param {Record<string, string>} values */
  const submit = async (values) => {
    if (isBusy) return;
    [isBusy, failure] = [true, undefined];
    opened.draw();
    denied.clear();
    try {
      const done = await act(values, asking);
      if (done) return finish(done);
    } catch (error) {
      failure = error;
    }
    isBusy = false;
    if (opened.isOpen()) opened.draw();
    else showFailure([`${title}: `, messageOf(failure ?? "not done, because the dialog was closed")]);
  };
  /** @param {string} done */
  const finish = (done) => {
    opened.close();
    showSuccess(withCode(done));
    refresh();
  };
  const confirm = () =>
    h(`button.primary.${tone}`, { "aria-disabled": `${isBusy}` }, typeof verb === "string" ? verb : verb());
  // The fields have an element of their own, so that the button keeps its focus when their number changes.
  const view = () => form("stack", submit, h("div.stack", {}, fields(asking)), problem(failure), confirm());
  const opened = dialog(title, view);
}

/** Asks for a name, to confirm a change that cannot be undone. @param {string} name */
export const nameField = (name) => field(`Type "${name}" to continue`, "name", { required: true });

/**
 * Fails unless the name was typed into the `nameField`.
 * @type {(typed: Record<string, string>, name: string, outcome: string) => void}
 */
export function checkName(typed, name, outcome) {
  if (typed.name?.trim() !== name.trim()) throw new Error(`${outcome}: type "${name}" exactly`);
}

/**
 * Deletes something after its name was typed, as the command line does.
 * @type {(title: string, consequence: () => Child, name: string, act: () => Promise<string>) => void}
 */
export function askToDelete(title, consequence, name, act) {
  const fields = () => [consequence(), nameField(name)];
  /** @param {Record<string, string>} typed */
  const checked = async (typed) => {
    checkName(typed, name, "nothing was deleted");
    return act();
  };
  ask(title, "Delete", fields, checked, "danger");
}
