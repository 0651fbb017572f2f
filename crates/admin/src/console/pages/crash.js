// One crash report.

/** @import {Envelope} from "duramen" */
/** @import {Page} from "../route.js" */

import { observe } from "../api.js";
import { h } from "../dom.js";
import { explanation } from "../explain.js";
import { count, exactTime, nanos, plural, shortPath } from "../format.js";
import { download } from "../payload.js";
import { param } from "../route.js";
import { badge, button, card, code, facts, heading, muted, table } from "../widgets.js";

/**
 * @typedef {{path: string, wait?: {for: string}, messages: (Envelope & {sent_at: string})[]}} Recorder
 * @typedef {{kind: string, text: string, location?: string, backtrace?: {function: string, at: string}[]}} Reason
 * @typedef {{at: string, path: string, reason: Reason, restarts: number, mailbox: number,
 *   in_hand: {message: string} | null, recorders: Recorder[], build: {version: string, commit: string}}} Report
 */

/** @param {Recorder} recorder */
function lastMessages({ path, wait, messages }) {
  const summary = h(
    "summary",
    {},
    shortPath(path),
    " ",
    muted([plural(messages.length, "message"), wait && `, waited for ${wait.for}`]),
  );
  return h(
    "details",
    {},
    summary,
    table(path, messages.toReversed(), {
      Sent: ({ sent_at }) => muted(exactTime(Date.parse(sent_at))),
      Message: ({ message }) => message,
      From: ({ sender }) => shortPath(sender),
      Outcome: ({ outcome }) => badge(outcome),
      "#In the mailbox": ({ waited_ns }) => nanos(waited_ns),
      "#In the handler": ({ handled_ns }) => nanos(handled_ns),
    }),
  );
}

/** @type {Page} */
export function crash() {
  const name = param("name") || "latest";
  /** @type {Report | undefined} */
  let report;
  return async () => {
    report ??= /** @type {Report} */ (await observe(`crashes/${encodeURIComponent(name)}`));
    const { at, path, reason, restarts, mailbox, in_hand, recorders, build } = report;
    const frames = reason.backtrace?.map((frame) => `${frame.function} ${frame.at}\n`);
    return () => [
      heading(
        shortPath(path),
        `Crash report of ${exactTime(Date.parse(at))}`,
        button("Download", () => download(name, JSON.stringify(report))),
      ),
      card(
        "",
        explanation({ subject: path, reason: reason.kind, sentence: reason.text }),
        facts({
          ...(reason.location && { Where: code(reason.location) }),
          Handling: in_hand?.message ?? "nothing",
          Mailbox: count(mailbox),
          Restarts: count(restarts),
          Version: `${build.version} (${build.commit})`,
        }),
      ),
      card("Last messages", recorders.map(lastMessages)),
      frames && card("Backtrace", h("pre", { tabindex: 0 }, code(frames))),
    ];
  };
}
