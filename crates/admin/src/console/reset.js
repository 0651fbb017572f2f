// The dialog that resets a group's committed offsets, like `duramen group reset`. It commits exactly the offsets that
// its preview shows.

/** @import {FetchRequest, GroupDescription, GroupPartition, MetadataTopic} from "duramen" */
/** @import {Asking} from "./widgets.js" */
/**
 * `end` is the stable offset, which an open transaction keeps below `logEnd`.
 * @typedef {{topic: string, partition: number, before?: number, offset: number, start: number, end: number,
 *   logEnd: number}} Move
 */
import { call } from "./api.js";
import { h } from "./dom.js";
import { count, plural, sum, ZONE } from "./format.js";
import { lacks } from "./permissions.js";
import { Reader } from "./scan.js";
import { ask, checkName, choice, field, muted, nameField, table } from "./widgets.js";

/** The maximum number of partitions whose new offset is looked up concurrently. */
const LOOKUPS_MAX = 6;
const TARGETS = { start: "The start", end: "The end", time: "A time", offset: "An offset", by: "A relative offset" };

/**
 * @type {(topic: MetadataTopic, partition: number, before: number | undefined, given: Record<string, string>) =>
 *   Promise<Move>}
 */
async function moveOf(topic, partition, before, { to, at }) {
  const reader = new Reader(topic, partition);
  /** @param {Partial<FetchRequest>} from */
  const find = (from) => reader.fetch({ ...from, max_records: 1, max_bytes: 1 });
  // A linearizable fetch of records would wait for open transactions.
  const logEnd = await reader.findLogEnd(true);
  const { base_offset: start, high_watermark: end } = await find({ start: true, holes: true });
  const place = { topic: topic.name, partition, before, start, logEnd: Math.max(logEnd, end) };
  if (to === "time") {
    const { base_offset, high_watermark } = await find({ timestamp_ms: Date.parse(at) });
    return { ...place, offset: base_offset, end: high_watermark };
  }
  const wanted = { start, end, offset: Number(at) }[to] ?? Math.max(before ?? 0, 0) + Number(at);
  return { ...place, offset: Math.max(start, Math.min(wanted, end)), end };
}

/** @type {(known: GroupPartition[], given: Record<string, string>, asking: Asking) => Promise<Move[]>} */
async function plan(known, given, asking) {
  const { topics } = await call("Log/Metadata");
  const positions = new Map(known.map(({ topic, partition, position }) => [`${topic}/${partition}`, position]));
  const wanted = topics
    .flatMap((topic) => topic.partitions.map(({ partition }) => ({ topic, partition })))
    .map((place) => ({ ...place, before: positions.get(`${place.topic.name}/${place.partition}`) }))
    .filter(({ topic, before }) => (given.topic ? topic.name === given.topic : before !== undefined))
    .filter(({ partition }) => !given.partition || partition === Number(given.partition));
  if (!wanted.length) throw new Error("no partition matches: choose a topic, or another partition");
  const moves = [];
  for (let at = 0; at < wanted.length && asking.isOpen(); at += LOOKUPS_MAX) {
    const some = wanted.slice(at, at + LOOKUPS_MAX);
    moves.push(...(await Promise.all(some.map((one) => moveOf(one.topic, one.partition, one.before, given)))));
  }
  return moves;
}

/** @param {Move[]} moves @param {boolean} isShareGroup */
function preview(moves, isShareGroup) {
  // As for the lag, all stored records of a partition without a committed offset are unread.
  const next = (/** @type {Move} */ { before, start, logEnd }) => Math.min(Math.max(before ?? 0, start), logEnd);
  const again = sum(moves, (move) => Math.max(next(move) - move.offset, 0));
  const skipped = sum(moves, (move) => Math.max(move.offset - next(move), 0));
  const list = table("Preview", moves, {
    Partition: ({ topic, partition }) => `${topic}/${partition}`,
    "#Before": ({ before }) => (before === undefined ? muted("none") : count(before)),
    "#After": ({ offset }) => count(offset),
    "#Lag after": ({ offset, end }) => count(end - offset),
  });
  const effect = isShareGroup
    ? "All records from the new offset on are delivered, even acknowledged ones. Unsettled records before it are skipped."
    : `The group will read ${plural(again, "record")} again and skip ${count(skipped)}. Holes in the offsets count as records.`;
  const isHeld = moves.some(({ offset, end, logEnd }) => offset === end && end < logEnd);
  return [
    h("div.card", {}, list),
    isHeld &&
      h("p.notice.warn", {}, "An open transaction holds records back, and the offset cannot move past its start."),
    h("p", { role: "status" }, `${effect} Nothing is changed yet.`),
  ];
}

/** @param {GroupDescription} description */
export function resetPositions({ group, group_type, coordinator: node, members, partitions }) {
  const topics = [...new Set(partitions.map(({ topic }) => topic))].map((topic) => [topic]);
  let to = "";
  /** The previewed changes for the form's current values. @type {Move[] | undefined} */
  let moves;
  let edits = 0;
  /** @param {Asking} asking */
  const fields = ({ draw }) => {
    /** @param {{target: HTMLInputElement}} event */
    const oninput = ({ target }) => {
      if (target.name === "to") to = target.value;
      [moves, edits] = [undefined, edits + 1];
      draw();
    };
    const required = true;
    return [
      members.length > 0 &&
        h(
          "p.notice.warn",
          {},
          `The group has ${plural(members.length, "member")}. Only a group without members can be reset.`,
        ),
      h(
        "div.fields",
        { oninput },
        choice("Topic", "topic", [["", "All with committed offsets"], ...topics]),
        field("Partition", "partition", { type: "number", min: 0, placeholder: "all" }),
      ),
      h(
        "div.fields",
        { oninput },
        choice("Move to", "to", [["", "Choose…"], ...Object.entries(TARGETS)], { required }),
        to === "time" && field("Time", "at", { type: "datetime-local", step: 1, required }),
        to === "offset" && field("Offset", "at", { type: "number", min: 0, required }),
        to === "by" && field("Records", "at", { type: "number", placeholder: "-100 goes back", required }),
      ),
      to === "time" && muted(`The time is in the zone ${ZONE}.`),
      lacks("admin") && muted("Offsets in topics that you may not consume are neither shown nor reset."),
      moves && [preview(moves, group_type === "share"), nameField(group)],
    ];
  };
  const verb = () => (moves ? "Reset" : "Preview");
  ask(`Reset ${group}`, verb, fields, async (given, asking) => {
    if (moves) {
      checkName(given, group, "nothing was reset");
      await call("Groups/CommitPositions", { group, positions: moves }, { node });
      return `Set ${plural(moves.length, "offset")} of ${group}`;
    }
    const editsBefore = edits;
    const planned = await plan((await call("Groups/DescribeGroup", { group }, { node })).partitions, given, asking);
    if (edits === editsBefore) moves = planned;
  });
}
