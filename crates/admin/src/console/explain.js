// Findings: why something waits, and alerts.

/** @import {Explanation, GroupFinding} from "duramen" */
/** @import {Child} from "./dom.js" */
/** @import {NodeAlert} from "./members.js" */
import { h } from "./dom.js";
import { millis, shortPath, time } from "./format.js";
import { withNodeName } from "./names.js";
import { badge, code, link, muted } from "./widgets.js";

/** The reasons of normal operation. */
const WELL = ["handling", "flushing", "gathering", "housekeeping", "idle", "elsewhere", "serving"];

/** What is wrong, the worst first. @type {(found: Explanation | undefined) => Explanation[]} */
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

/** A node of an older release has no findings. @param {GroupFinding} [finding] */
export const verdict = (finding) =>
  finding ? badge(finding.kind, TONES[finding.severity] ?? "warn") : badge("unknown");

/** @param {GroupFinding} finding */
export function groupFinding(finding) {
  const { since_ms, sentence, advice } = finding;
  const head = h("div.row", {}, verdict(finding), !!since_ms && muted(`for ${millis(since_ms)}`));
  return h("div.finding", {}, head, h("p", {}, sentence), line("Try", advice));
}

/** Those that page come first. @param {NodeAlert[]} alerts */
export const pagesFirst = (alerts) =>
  alerts.toSorted((a, b) => Number(b.severity === "page") - Number(a.severity === "page"));

/** @param {string} runbook as in `docs/runbooks.md#a-disk-is-full` */
const runbookLink = (runbook) => link(runbook, "runbook", { name: runbook.replace(/^.*#/, "") });

/** @param {NodeAlert} alert */
export function alertOf({ kind, severity, subject, sentence, advice, runbook, reaction, since_ms, ended_ms, node }) {
  const when = ended_ms ? `${time(since_ms)}, for ${millis(ended_ms - since_ms)}` : `since ${time(since_ms)}`;
  const tone = ended_ms ? "" : severity === "page" ? "bad" : "warn";
  // The page of actors shows only those of this node, so a path at any node of a cluster is no link.
  const what = node ? [h("span", {}, shortPath(subject)), h("strong", {}, `at ${node}`)] : about(subject);
  const head = h("div.row", {}, !!severity && badge(severity, tone), badge(kind, tone), what, muted(when));
  const read = line("Read", runbook && runbookLink(runbook));
  const lines = [line("Done", reaction), line("Try", advice && code(advice)), read];
  return h("div.finding", {}, head, h("p", {}, sentence), lines);
}
