// Says what a search of records covers, and what it left out and why. The page and the download both show this.

/** @import {Child, Children} from "./dom.js" */
/** @import {Reader} from "./scan.js" */
/** @import {Failure, Search} from "./search.js" */
import { h } from "./dom.js";
import { count, plural, sum, time } from "./format.js";
import { describe } from "./query.js";
import { param } from "./route.js";
import { nameOf } from "./scan.js";
import { link } from "./widgets.js";

const NAMES_MAX = 5;

/** @param {Reader[]} readers */
function namesOf(readers) {
  const others = readers.length - NAMES_MAX;
  return readers.slice(0, NAMES_MAX).map(nameOf).join(", ") + (others > 0 ? ` and ${count(others)} more` : "");
}

/** Returns one sentence for each distinct reason. @param {Failure[]} failures */
export const unreadable = (failures) =>
  [...Map.groupBy(failures, ({ reason }) => reason)].map(
    ([reason, same]) => `${namesOf(same.map(({ reader }) => reader))} could not be read: ${reason}`,
  );

/** @param {Search} search */
export function scope({ query, topic, coveredUntil }) {
  const until = param("live") ? "including new ones as they arrive" : `as of ${time(coveredUntil)}`;
  return h("p.muted.scope", {}, `${describe(query, topic)}, ${query.from ? "oldest" : "newest"} first, ${until}.`);
}

/** Says how much was read, and which of the matches are on the page. @param {Search} search */
export function progress({ query, readers, rows, read, dropped, isFinished }) {
  const shown = dropped.above
    ? `${count(dropped.above + 1)} to ${count(dropped.above + rows.length)}`
    : count(rows.length);
  const offsets = sum(readers, ({ passed }) => passed);
  const total = query.key ? plural(offsets, "offset") : plural(read, "record");
  return `${shown} shown of ${total} read${isFinished ? "" : " so far"}`;
}

/** Returns a notice for each reason why matching records may be missing. @param {Search} search */
export function omissions({ readers, missing, stalled, undecoded, dropped, error, rows }) {
  /**
   * Returns a sentence about the partitions in which some offsets are left out, if there are any.
   * @type {(offsetsOf: (reader: Reader) => number, sentence: (offsets: string) => Child) => Child}
   */
  const leftOut = (offsetsOf, sentence) => {
    const some = readers.filter((reader) => offsetsOf(reader) > 0);
    return some.length > 0 && sentence(`${plural(sum(some, offsetsOf), "offset")} of ${namesOf(some)}`);
  };
  const leaderless = readers.filter(({ leader }) => !leader);
  const unconfirmed = readers.filter(({ leader, isFromFollower }) => leader && isFromFollower);
  const failures = [...(error ? [`it broke off: ${error.message}`] : []), ...unreadable(missing)].map(
    (cause) => `The search is incomplete, because ${cause}. Press Search to try again.`,
  );
  /** @type {Children} */
  const warnings = [
    ...unreadable(stalled).map((cause) => `New records may be missing, because ${cause}.`),
    leaderless.length > 0 &&
      `The newest records may be missing, because there is no leader for ${namesOf(leaderless)}.`,
    unconfirmed.length > 0 &&
      `The newest records may be missing, because the leader of ${namesOf(unconfirmed)} did not respond.`,
    leftOut(
      // A replica that may be behind may not know that a transaction has ended.
      ({ logEnd, stableEnd, leader, isFromFollower }) => (leader && !isFromFollower ? logEnd - stableEnd : 0),
      (offsets) => [
        `An open transaction holds back ${offsets}. A search stops at its first record until it ends. `,
        link("Show transactions", "transactions"),
      ],
    ),
    leftOut(
      ({ stableEnd, followed }) => stableEnd - followed,
      (offsets) => `Live tail is behind: it has yet to read ${offsets}.`,
    ),
    leftOut(
      ({ skipped }) => skipped,
      (offsets) => `Live tail skipped ${offsets} to keep up. With a key or a text to search for, it skips nothing.`,
    ),
    leftOut(
      ({ expired }) => expired,
      (offsets) => `${offsets} had been deleted by the time the search reached them.`,
    ),
    undecoded.count > 0 &&
      `${plural(undecoded.count, "record")} could not be decoded, so the bytes were used instead: ${undecoded.reason}`,
    dropped.above + dropped.below > 0 &&
      `The page keeps ${plural(rows.length, "row")}, and has dropped ${droppedRows(dropped)}. Download results has all.`,
  ];
  return [
    ...failures.map((text) => h("p.notice.bad.scope", { role: "alert" }, text)),
    ...warnings.filter(Boolean).map((text) => h("p.notice.warn.scope", {}, text)),
  ];
}

/** @param {Search["dropped"]} dropped */
const droppedRows = ({ above, below }) =>
  [above && `the first ${count(above)}`, below && `the oldest ${count(below)}`].filter(Boolean).join(" and ");
