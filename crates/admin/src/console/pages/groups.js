// The consumer groups of all nodes.

/** @import {Page} from "../route.js" */

import { call } from "../api.js";
import { sample, spark } from "../charts.js";
import { verdict } from "../explain.js";
import { count, millis } from "../format.js";
import { allGroups, nodeName, PARTIAL_LAG } from "../gather.js";
import { lacks } from "../permissions.js";
import { badge, card, empty, filterBox, footnote, heading, link, paged, passes, table, warnings } from "../widgets.js";

const ROWS = 50;

/** @type {Page} */
export const groups = () => async () => {
  const cluster = await call("Log/Metadata");
  const { groups, missing } = await allGroups(cluster);
  const all = groups.filter(({ group }) => passes(group));
  const rows = paged(all, ROWS).rows.map((row) => ({ ...row, lags: sample(`lag ${row.group}`, row.unread) }));
  const none = () =>
    missing.length
      ? empty("The groups cannot be listed completely now.")
      : empty("No consumer group yet.", "duramen consume log --group billing");
  const list = () =>
    table(
      "Groups",
      rows,
      {
        Group: ({ group }) => link(group, "group", { group }),
        Progress: ({ findings }) => verdict(findings[0]),
        Type: ({ group_type }) => group_type,
        State: ({ state }) => badge(state),
        Coordinator: ({ node }) => nodeName(cluster, node),
        "#Members": ({ members }) => count(members),
        "#Lag": ({ lags }) => spark(lags),
        "#Oldest unread": ({ oldest_unread_ms }) => millis(oldest_unread_ms),
      },
      { none: none() },
    );
  return () => [
    heading(
      "Consumer groups",
      "The lag is the number of records that a group has yet to read",
      filterBox("Filter groups"),
    ),
    warnings(missing),
    card(
      "",
      list(),
      paged(all, ROWS).pager,
      lacks("admin") && footnote(`Only the groups that you may describe are listed. ${PARTIAL_LAG}`),
    ),
  ];
};
