// Renders alerts, group diagnoses, and explanations of what a component is waiting for.

/** @import {ClusterStatus, Explanation, GroupFinding} from "duramen" */
/** @import {Child} from "./dom.js" */
/** @import {NodeAlert} from "./members.js" */
import { h } from "./dom.js";
import { millis, plural, shortPath, time } from "./format.js";
import { nodeName } from "./gather.js";
import { withNodeName } from "./names.js";
import { badge, code, link, muted, withCode } from "./widgets.js";

/** The wait reasons that occur in normal operation. */
const WELL = ["handling", "flushing", "gathering", "housekeeping", "idle", "elsewhere", "serving"];

/**
 * Returns the explanations that indicate a problem, most serious first.
 * @type {(found: Explanation | undefined) => Explanation[]}
 */
export const troubles = (found) => (found ? [found, ...found.also].filter(({ reason }) => !WELL.includes(reason)) : []);

/**
 * Merges the explanations that differ only in their subject. `others` is the number of subjects left out.
 * @param {Explanation[]} all
 */
export const distinct = (all) =>
  [...Map.groupBy(all, ({ reason, sentence, advice }) => `${reason} ${sentence} ${advice}`).values()].map((same) => ({
    ...same[0],
    others: same.length - 1,
  }));

/** Renders advice, which is either a command or a sentence. @param {string} advice */
const adviceOf = (advice = "") => advice && (/^duramen [^`]*$/.test(advice) ? code(advice) : withCode(advice));
/** @type {(label: string, text: Child) => Child} */
const line = (label, text) => !!text && h("p.labelled", {}, muted(label), h("span", {}, text));
/** @param {string} subject */
const about = (subject) =>
  /^node(\/|$)/.test(subject) ? link(shortPath(subject), "actors", { actor: subject }) : withNodeName(subject);

/** @param {Partial<Explanation> & {reason: string, others?: number, node?: string}} found */
export function explanation({ subject = "", reason, sentence = "", since_ms, next, advice, others, node }) {
  const state = badge(reason, WELL.includes(reason) ? "good" : undefined);
  const more = !!others && `and ${plural(others, "other component")}`;
  const head = h(
    "div.row",
    {},
    state,
    about(subject),
    more,
    !!node && h("strong", {}, `in ${node}'s view`),
    !!since_ms && muted(`for ${millis(since_ms)}`),
  );
  const lines = [line("Next", next && withCode(next)), line("Try", adviceOf(advice))];
  return h("div.finding", {}, head, h("p", {}, withCode(sentence)), lines);
}

/** Renders the next step for each member that is down. @param {ClusterStatus} status */
export function lostNodes(status) {
  const lost = status.nodes.filter(({ state, presence }) => state !== "removed" && ["dead", "left"].includes(presence));
  return lost.map(({ id, name, presence }) => {
    const unique = nodeName(status, id) === name ? name : id;
    const advice = `start it again; if its disk is lost and a majority is running, first run \`duramen node remove ${unique}\``;
    return h(
      "div.finding",
      {},
      h("div.row", {}, badge(presence, "bad"), nodeName(status, id)),
      h("p", {}, "The node is down or cut off. Do not restart other nodes until it is back or replaced."),
      line("Try", adviceOf(advice)),
      line("See", link("A node is lost", "runbook", { name: "a-node-is-lost" })),
    );
  });
}

/** @type {Record<string, string>} */
const TONES = { error: "bad", warning: "warn", info: "", ok: "good" };

/** Renders the badge for a group's diagnosis. @param {GroupFinding} finding */
export const verdict = (finding) => badge(finding.kind, TONES[finding.severity] ?? "warn");

/** @param {GroupFinding} finding */
export function groupFinding(finding) {
  const { since_ms, sentence, advice } = finding;
  const head = h("div.row", {}, verdict(finding), !!since_ms && muted(`for ${millis(since_ms)}`));
  return h("div.finding", {}, head, h("p", {}, withCode(sentence)), line("Try", adviceOf(advice)));
}

/** Sorts alerts with the severity `page` first. @param {NodeAlert[]} alerts */
export const pagesFirst = (alerts) =>
  alerts.toSorted((a, b) => Number(b.severity === "page") - Number(a.severity === "page"));

/** @param {string} runbook as in `docs/runbooks.md#a-disk-is-full` */
const runbookLink = (runbook) => link(runbook, "runbook", { name: runbook.replace(/^.*#/, "") });

/** @param {NodeAlert} alert */
export function alertOf(alert) {
  const { kind, severity, subject, sentence, advice, runbook, reaction, since_ms, ended_ms, node, also } = alert;
  const when = ended_ms ? `${time(since_ms)}, for ${millis(ended_ms - since_ms)}` : `since ${time(since_ms)}`;
  const tone = ended_ms ? "" : severity === "page" ? "bad" : "warn";
  // The Actors page only shows this node's actors, so in a cluster an alert's path is not rendered as a link.
  const what = node ? [h("span", {}, shortPath(subject)), h("strong", {}, `at ${node}`)] : about(subject);
  const head = h("div.row", {}, !!severity && badge(severity, tone), badge(kind, tone), what, muted(when));
  const read = line("See", runbook && runbookLink(runbook));
  const lines = [line("Also", also?.join(", ")), line("Done", reaction), line("Try", adviceOf(advice)), read];
  return h("div.finding", {}, head, h("p", {}, withCode(sentence)), lines);
}
