// All topics with their rate, size and lag.

/** @import {MetadataTopic} from "duramen" */
/** @import {Page} from "../route.js" */

import { call, optional } from "../api.js";
import { bar, rate, sample, spark } from "../charts.js";
import { h } from "../dom.js";
import { bytes, count, plural, sum } from "../format.js";
import { isInternal, lagByTopic, partitionsOf } from "../gather.js";
import { param } from "../route.js";
import {
  ask,
  badge,
  button,
  card,
  empty,
  field,
  filterBox,
  heading,
  link,
  PRIMARY,
  paged,
  passes,
  table,
  toggle,
} from "../widgets.js";

/** The rows per page. There are few because each row takes a request. */
const ROWS = 20;

function create() {
  const fields = () => [
    field("Name", "name", { required: true }),
    h(
      "div.fields",
      {},
      field("Partitions", "partitions", { type: "number", min: 1, max: 1e6, value: 1 }),
      field("Replicas", "replicas", { type: "number", min: 1, max: 99, placeholder: "the node's default" }),
    ),
  ];
  ask("New topic", "Create", fields, async ({ name, partitions, replicas }) => {
    await call("Admin/CreateTopic", { name, partitions: Number(partitions), replication_factor: Number(replicas) });
    return `Created the topic ${name}`;
  });
}

/** @param {MetadataTopic} topic */
async function rowOf(topic) {
  const { found, records, size, end } = await partitionsOf(topic);
  const faulty = [...found.values()].find(({ state }) => state !== "serving");
  const isLed = topic.partitions.every(({ leader }) => leader);
  const state = faulty?.state ?? (!isLed ? "no_leader" : end === undefined ? "unknown" : "serving");
  return { ...topic, records, size, state, rates: rate(sample(`end ${topic.id}`, end)) };
}

/** @type {Page} */
export function topics() {
  const findLags = lagByTopic();
  return async () => {
    const [cluster, described] = await Promise.all([call("Log/Metadata"), optional(call("Admin/ListTopics"))]);
    const internal = new Set(described?.topics.filter(isInternal).map(({ id }) => id));
    const all = cluster.topics.filter(({ id, name }) => passes(name) && (param("internal") || !internal.has(id)));
    const [lags, rows] = await Promise.all([findLags(cluster), Promise.all(paged(all, ROWS).rows.map(rowOf))]);
    const list = () =>
      table(
        "Topics",
        rows,
        {
          Topic: ({ id, name }) => [link(name, "records", { topic: name }), " ", internal.has(id) && badge("internal")],
          State: ({ name, state }) => link(badge(state), "topic", { topic: name }),
          "#Partitions": ({ partitions }) => count(partitions.length),
          "#Records": ({ records }) => count(records),
          "#Records/s": ({ rates }) => spark(rates),
          "#Size": ({ size }) =>
            bar(
              size,
              sum(rows, (row) => row.size),
              bytes,
            ),
          "#Largest lag": ({ name }) => {
            const worst = lags.find(({ topic }) => topic === name);
            return worst ? link(count(worst.lag), "group", { group: worst.group }) : "–";
          },
        },
        { key: ({ name }) => name, none: empty("There is no topic that you may use.") },
      );
    return () => [
      heading(
        "Topics",
        plural(all.length, "topic"),
        filterBox("Filter topics"),
        toggle("Internal", "internal"),
        button("New topic", create, PRIMARY),
      ),
      card("", list(), paged(all, ROWS).pager),
    ];
  };
}
