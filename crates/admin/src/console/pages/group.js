// A consumer group: its health, committed offsets and members.

/** @import {GroupDescription} from "duramen" */
/** @import {Page} from "../route.js" */

import { call } from "../api.js";
import { bar, chart, rate, sample } from "../charts.js";
import { h } from "../dom.js";
import { groupFinding } from "../explain.js";
import { count, millis, perSecond, sum } from "../format.js";
import { allGroups, nodeName, PARTIAL_LAG } from "../gather.js";
import { lacks } from "../permissions.js";
import { resetPositions } from "../reset.js";
import { param } from "../route.js";
import { badge, button, card, firstOf, footnote, heading, link, muted, paged, table } from "../widgets.js";

const ROWS = 100;

/** @param {GroupDescription} group */
function positions(group) {
  const { rows, pager } = paged(group.partitions, ROWS);
  const list = table("Committed offsets", rows, {
    Partition: ({ topic, partition, position }) =>
      link(`${topic}/${partition}`, "records", { topic, partition, from: "offset", at: Math.max(position ?? 0, 0) }),
    Member: ({ member }) => member || "–",
    "#Committed": ({ position }) => (position === undefined ? muted("none") : count(position)),
    "#End": ({ end }) => count(end),
    "#Lag": (row) => bar(row.unread, group.unread ?? 0),
    "#Oldest unread": ({ oldest_unread_ms }) => millis(oldest_unread_ms),
  });
  const note =
    "End stops at an open transaction. Lag leaves out the records that were deleted before the group read them. " +
    "A partition without a committed offset is listed only while a member has it.";
  return card("Committed offsets", list, pager, footnote(note));
}

/** @param {GroupDescription} group */
function deliveries(group) {
  const { rows, pager } = paged(group.partitions, ROWS);
  const partitions = table("Partitions", rows, {
    Partition: ({ topic, partition, position }) =>
      link(`${topic}/${partition}`, "records", { topic, partition, from: "offset", at: position ?? 0 }),
    "#Start": ({ position }) => (position === undefined ? muted("none") : count(position)),
    "#End": ({ end }) => count(end),
    "#Waiting": ({ deliveries }) => count(deliveries?.waiting),
    "#In flight": ({ deliveries }) => count(deliveries?.in_flight),
    "#Redelivered": ({ deliveries }) => count(deliveries?.redelivered),
    "#Dropped": ({ deliveries }) => count(deliveries?.dropped),
    "#Oldest": ({ oldest_unread_ms }) => millis(oldest_unread_ms),
  });
  const ranges = rows.flatMap(({ topic, partition, deliveries }) =>
    [...(deliveries?.last_dropped ?? []), ...(deliveries?.unsettled ?? [])].map((range) => ({
      ...range,
      topic,
      partition,
      state: range.member ? "in flight" : range.deliveries ? "waiting" : "dropped",
    })),
  );
  const records = () =>
    table("Records", ranges.slice(0, ROWS), {
      Partition: ({ topic, partition }) => `${topic}/${partition}`,
      Offsets: ({ topic, partition, first, last }) =>
        link(first === last ? `${first}` : `${first}–${last}`, "records", {
          topic,
          partition,
          from: "offset",
          at: first,
        }),
      State: ({ state }) => badge(state),
      "#Delivery": ({ deliveries }) => (deliveries ? `${deliveries} of ${group.deliveries_max}` : "–"),
      Member: ({ member }) => member || "–",
      "#Locked for": ({ locked_ms }) => millis(locked_ms),
    });
  const rest = ranges.length > ROWS && footnote(`Only the first ${ROWS} of ${count(ranges.length)} ranges are listed.`);
  return [
    card("Partitions", partitions, pager),
    ranges.length > 0 && card("Unsettled and dropped records", records(), rest),
  ];
}

/** @type {Page} */
export function group() {
  const name = param("group");
  /** @type {number | undefined} */
  let node;
  return async () => {
    const cluster = await call("Log/Metadata");
    const describe = () => call("Groups/DescribeGroup", { group: name }, { node });
    const group = await describe().catch(async () => {
      node = (await allGroups(cluster)).groups.find(({ group }) => group === name)?.node;
      if (!node) throw new Error(`no reachable node has a group "${name}" that you may describe`);
      return describe();
    });
    const lags = sample(`lag ${name}`, group.unread);
    const ages = sample(`age ${name}`, group.unread === 0 ? 0 : group.oldest_unread_ms);
    const read = rate(
      sample(
        `read ${name}`,
        sum(group.partitions, ({ position }) => position),
      ),
    );
    return () => [
      heading(
        name,
        `Group of type ${group.group_type} in generation ${group.generation}, ` +
          `coordinated by ${nodeName(cluster, group.coordinator)}`,
        badge(group.state),
        button("Reset offsets", () => resetPositions(group)),
      ),
      card("Progress", firstOf(group.findings.map(groupFinding)), lacks("admin") && footnote(PARTIAL_LAG)),
      h(
        "div.charts",
        {},
        chart("Lag", lags, count),
        chart("Oldest unread record", ages, millis),
        chart("Committed or skipped", read, perSecond(count)),
      ),
      ...(group.group_type === "share" ? deliveries(group) : [positions(group)]),
      group.members.length > 0 &&
        card(
          "Members",
          table("Members", group.members, {
            Member: ({ id, awaited }) => [id, " ", awaited && badge("awaited")],
            Client: ({ client }) => client,
            Host: ({ host }) => host,
            "#Silent for": ({ silent_ms }) => millis(silent_ms),
          }),
        ),
    ];
  };
}
