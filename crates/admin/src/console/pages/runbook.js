// A section of the manual's runbooks, which are embedded in the binary.

/** @import {Child} from "../dom.js" */
/** @import {Page} from "../route.js" */

import { send } from "../api.js";
import { h } from "../dom.js";
import { param } from "../route.js";
import { card, code, heading, link, muted, scrolling } from "../widgets.js";

/** @param {string} title */
const anchorOf = (title) => title.trim().toLowerCase().replaceAll(" ", "-");

/**
 * Renders code, bold text and links. Links to other pages of the manual become plain text.
 * @type {(text: string) => Child}
 */
function inline(text) {
  return text.split(/(\[[^\]]+\]\([^)]+\)|`[^`]+`|\*\*.+?\*\*)/s).map((piece, index) => {
    if (index % 2 === 0) return piece;
    if (piece.startsWith("`")) return code(piece.slice(1, -1));
    if (piece.startsWith("**")) return h("strong", {}, inline(piece.slice(2, -2)));
    const [label, target] = piece.slice(1, -1).split("](");
    if (target.startsWith("#")) return link(inline(label), "runbook", { name: target.slice(1) });
    return [inline(label), muted(` (docs/${target})`)];
  });
}

/** Turns a paragraph, a heading, a list or a fenced block into an element. @type {(text: string) => Child} */
function block(text) {
  if (text.startsWith("```")) return scrolling("Commands", h("pre", {}, text.replace(/^```.*\n|\n```$/g, "")));
  if (text.startsWith("### ")) return h("h2", {}, text.slice(4));
  const tag = /^\d+\. /.test(text) ? "ol" : text.startsWith("- ") && "ul";
  if (!tag) return h("p", {}, inline(text));
  const items = text
    .split(/^(?:\d+\.|-) /m)
    .slice(1)
    .map((item) => {
      const [first, ...nested] = item.split(/^ +- /m);
      return h("li", {}, inline(first), nested.length > 0 && block(nested.map((one) => `- ${one}`).join("")));
    });
  return h(tag, {}, items);
}

/** @type {Page} */
export function runbook() {
  let manual = "";
  return async () => {
    manual ||= await (await send("console/runbooks.md")).text();
    // Alerts link to a renamed runbook by its old name, which an anchor before the heading keeps.
    const renamed = [...manual.matchAll(/^<a id="(.+)"><\/a>\n\n## (.+)$/gm)].find(([, id]) => id === param("name"));
    const name = renamed ? anchorOf(renamed[2]) : param("name");
    const sections = `${manual}\n`.replace(/<!--.*?-->|<a id=.*?<\/a>/gs, "").split(/^(?=## )/m);
    const hasName = (/** @type {string} */ section) =>
      [...section.matchAll(/^#+ (.+)$/gm)].some(([, title]) => anchorOf(title) === name);
    const [title, ...blocks] = sections.find(hasName)?.match(/^```.*?^```|\S.*?(?=\n\n)/gms) ?? [];
    return () =>
      title
        ? [heading(title.replace(/^#+ /, ""), "Runbook"), card("", h("div.stack.manual", {}, blocks.map(block)))]
        : heading("No such runbook", "A node of a later release may have named it: see its manual.");
  };
}
