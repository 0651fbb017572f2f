// A consumer group: why it waits, its positions, and its members.

/** @import {GroupDescription} from "duramen" */
/** @import {Page} from "../route.js" */

import { call } from "../api.js";
import { bar, chart, rate, sample } from "../charts.js";
import { h } from "../dom.js";
import { explanation } from "../explain.js";
import { count, millis, perSecond, sum } from "../format.js";
import { allGroups, nodeName } from "../gather.js";
import { param } from "../route.js";
import { badge, card, heading, link, paged, table } from "../widgets.js";

const ROWS = 100;

/** @param {GroupDescription} group */
function positions({ partitions, lag: total }) {
  const { rows, pager } = paged(partitions, ROWS);
  const list = table("Positions", rows, {
    Partition: ({ topic, partition, position }) =>
      link(`${topic}/${partition}`, "records", { topic, partition, from: "offset", at: position ?? 0 }),
    Member: ({ member }) => member || "–",
    "#Position": ({ position }) => count(position),
    "#End": ({ end }) => count(end),
    "#Lag": ({ lag }) => bar(lag, total ?? 0),
  });
  return card("Positions", list, pager);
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
      if (!node) throw new Error(`no node that answers has a group "${name}"`);
      return describe();
    });
    const lags = sample(`lag ${name}`, group.lag);
    const read = rate(
      sample(
        `read ${name}`,
        sum(group.partitions, ({ position }) => position),
      ),
    );
    return () => [
      heading(
        name,
        `Consumer group in generation ${group.generation}, coordinated by ${nodeName(cluster, group.coordinator)}`,
        badge(group.state),
      ),
      h("div.charts", {}, chart("Lag", lags, count), chart("Records committed", read, perSecond(count))),
      positions(group),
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
      group.troubles.length > 0 && card("Why it waits", group.troubles.map(explanation)),
    ];
  };
}
