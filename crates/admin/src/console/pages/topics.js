// All topics with their rate, size and lag.

/** @import {MetadataTopic} from "duramen" */
/** @import {Page} from "../route.js" */

import { call, optional } from "../api.js";
import { bar, rate, sample, spark } from "../charts.js";
import { bytes, count, plural, sum } from "../format.js";
import { isInternal, LAG_AGE, lagByTopic, partitionsOf, stateOf } from "../gather.js";
import { lacks } from "../permissions.js";
import { param } from "../route.js";
import { createTopic } from "../topic-actions.js";
import {
  badge,
  button,
  card,
  empty,
  filterBox,
  footnote,
  heading,
  link,
  muted,
  PRIMARY,
  paged,
  passes,
  prose,
  table,
  toggle,
} from "../widgets.js";

/** The rows per page. There are few because each row takes a request. */
const ROWS = 20;

/** @param {MetadataTopic} topic @param {boolean} mayDescribe */
async function rowOf(topic, mayDescribe) {
  const askedAt = performance.now();
  const { found, local, records, size, end } = mayDescribe
    ? await partitionsOf(topic)
    : { found: new Map(), local: [] };
  const faulty = [...found.values()].map(stateOf).find((state) => state !== "serving");
  const isLed = topic.partitions.every(({ leader }) => leader);
  const state = !isLed ? "no_leader" : (faulty ?? (!mayDescribe ? "" : end === undefined ? "unknown" : "serving"));
  const localFault = local.map((replica) => replica.state).find((own) => own !== "serving" && own !== state);
  return { ...topic, records, size, state, localFault, rates: rate(sample(`end ${topic.id}`, end, askedAt)) };
}

/** @type {Page} */
export function topics() {
  const findLags = lagByTopic();
  return async () => {
    const [cluster, described] = await Promise.all([call("Log/Metadata"), optional(call("Admin/ListTopics"))]);
    const internal = new Set(described?.topics.filter(isInternal).map(({ id }) => id));
    const matching = cluster.topics.filter(({ name }) => passes(name));
    const all = matching.filter(({ id }) => param("internal") || !internal.has(id));
    /** @param {MetadataTopic} topic */
    const row = (topic) => rowOf(topic, described?.topics.some(({ id }) => id === topic.id) ?? true);
    const [{ lags, missing }, rows] = await Promise.all([
      findLags(cluster),
      Promise.all(paged(all, ROWS).rows.map(row)),
    ]);
    const summary = [
      plural(all.length, "topic"),
      lacks("describe") && " that you may use",
      all.length < matching.length && `, without ${count(matching.length - all.length)} internal`,
    ];
    const notes = [
      ...(rows.some(({ state }) => !state) ? ["A topic's state, offsets and size need `describe` on it."] : []),
      "A topic can have far fewer records than offsets: restores, compaction and transactions leave holes.",
      ...(lags.length > 0 ? [LAG_AGE] : []),
      ...(lacks("admin")
        ? ["The lag covers only the groups that you may describe, in topics that you may consume."]
        : []),
      ...missing,
    ];
    const list = () =>
      table(
        "Topics",
        rows,
        {
          Topic: ({ id, name }) => [link(name, "records", { topic: name }), " ", internal.has(id) && badge("internal")],
          State: ({ name, state, localFault }) => [
            state ? link(badge(state), "topic", { topic: name }) : muted("needs describe"),
            localFault && prose(badge(`${localFault} here`, "warn")),
          ],
          "#Partitions": ({ partitions }) => count(partitions.length),
          "#Offsets": ({ records }) => count(records),
          "#Records/s": ({ rates }) => spark(rates),
          "#Size": ({ size }) =>
            bar(
              size,
              sum(rows, (row) => row.size),
              bytes,
            ),
          "#Largest lag": ({ name }) => {
            const worst = lags.find(({ topic }) => topic === name);
            return worst
              ? link(worst.lag === undefined ? "unknown" : count(worst.lag), "group", { group: worst.group })
              : "–";
          },
        },
        { key: ({ name }) => name, none: empty("There is no topic that you may use.") },
      );
    return () => [
      heading(
        "Topics",
        summary,
        filterBox("Filter topics"),
        toggle("Internal", "internal"),
        button("New topic", createTopic, PRIMARY),
      ),
      card("", list(), paged(all, ROWS).pager, notes.map(footnote)),
    ];
  };
}
