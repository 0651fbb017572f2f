// Renders alerts, group diagnoses, and explanations of what a component is waiting for.

/** @import {Explanation, GroupFinding} from "duramen" */
/** @import {Child} from "./dom.js" */
/** @import {NodeAlert} from "./members.js" */
import { h } from "./dom.js";
import { millis, shortPath, time } from "./format.js";
import { withNodeName } from "./names.js";
import { badge, code, link, muted } from "./widgets.js";

/** The wait reasons that occur in normal operation. */
const WELL = ["handling", "flushing", "gathering", "housekeeping", "idle", "elsewhere", "serving"];

/**
 * Returns the explanations that indicate a problem, most serious first.
 * @type {(found: Explanation | undefined) => Explanation[]}
 */
export const troubles = (found) => (found ? [found, ...found.also].filter(({ reason }) => !WELL.includes(reason)) : []);

/** @type {(label: string, text: Child) => Child} */
const line = (label, text) => !!text && h("p.labelled", {}, muted(label), h("span", {}, text));
/** @param {string} subject */
const about = (subject) =>
  /^node(\/|$)/.test(subject) ? link(shortPath(subject), "actors", { actor: subject }) : withNodeName(subject);

/** @param {Partial<Explanation> & {reason: string}} found */
export function explanation({ subject = "", reason, sentence, since_ms, next, advice }) {
  const state = badge(reason, WELL.includes(reason) ? "good" : undefined);
  const head = h("div.row", {}, state, about(subject), !!since_ms && muted(`for ${millis(since_ms)}`));
  return h("div.finding", {}, head, h("p", {}, sentence), line("Next", next), line("Try", advice && code(advice)));
}

/** @type {Record<string, string>} */
const TONES = { error: "bad", warning: "warn", info: "", ok: "good" };

/** Renders the badge for a group's diagnosis. @param {GroupFinding} finding */
export const verdict = (finding) => badge(finding.kind, TONES[finding.severity] ?? "warn");

/** @param {GroupFinding} finding */
export function groupFinding(finding) {
  const { since_ms, sentence, advice } = finding;
  const head = h("div.row", {}, verdict(finding), !!since_ms && muted(`for ${millis(since_ms)}`));
  return h("div.finding", {}, head, h("p", {}, sentence), line("Try", advice));
}

/** Sorts alerts with the severity `page` first. @param {NodeAlert[]} alerts */
export const pagesFirst = (alerts) =>
  alerts.toSorted((a, b) => Number(b.severity === "page") - Number(a.severity === "page"));

/** @param {string} runbook as in `docs/runbooks.md#a-disk-is-full` */
const runbookLink = (runbook) => link(runbook, "runbook", { name: runbook.replace(/^.*#/, "") });

/** @param {NodeAlert} alert */
export function alertOf({ kind, severity, subject, sentence, advice, runbook, reaction, since_ms, ended_ms, node }) {
  const when = ended_ms ? `${time(since_ms)}, for ${millis(ended_ms - since_ms)}` : `since ${time(since_ms)}`;
  const tone = ended_ms ? "" : severity === "page" ? "bad" : "warn";
  // The Actors page only shows this node's actors, so in a cluster an alert's path is not rendered as a link.
  const what = node ? [h("span", {}, shortPath(subject)), h("strong", {}, `at ${node}`)] : about(subject);
  const head = h("div.row", {}, !!severity && badge(severity, tone), badge(kind, tone), what, muted(when));
  const read = line("See", runbook && runbookLink(runbook));
  const lines = [line("Done", reaction), line("Try", advice && code(advice)), read];
  return h("div.finding", {}, head, h("p", {}, sentence), lines);
}
