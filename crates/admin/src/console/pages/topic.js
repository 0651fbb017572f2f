// The partitions, groups and settings of a topic.

/** @import {ClusterStatus, MetadataResponse, MetadataTopic, Partition} from "duramen" */
/** @import {Child} from "../dom.js" */
/** @import {Page} from "../route.js" */

import { call, optional } from "../api.js";
import { bar, chart, rate, sample } from "../charts.js";
import { h } from "../dom.js";
import { explanation, troubles } from "../explain.js";
import { bytes, count, exactTime, perSecond, plural, sum } from "../format.js";
import {
  findTopic,
  isCurrent,
  LAG_AGE,
  lagByTopic,
  leads,
  nodeName,
  partitionsOf,
  replicaProblem,
  stateOf,
} from "../gather.js";
import { lacks } from "../permissions.js";
import { produce } from "../produce.js";
import { href, pageName, param } from "../route.js";
import { changeTopic, deleteTopic } from "../topic-actions.js";
import { nodeDefaults, retentionOf, settingsOf } from "../topic-settings.js";
import {
  badge,
  button,
  card,
  DANGER,
  empty,
  facts,
  firstOf,
  footnote,
  heading,
  link,
  PRIMARY,
  paged,
  prose,
  table,
  warnings,
  withCode,
} from "../widgets.js";

/** A follower that lacks only so many entries is about to receive them. */
const ENTRIES_IN_FLIGHT = 10;

const ROWS = 50;
/** The states of compaction in which an operator must act. */
const FAILED = ["disk_full", "damaged", "failed"];

/**
 * Renders the heading and the tabs that a topic's Records and Partitions pages share.
 * @type {(topic: MetadataTopic & {isReadOnly?: boolean}, stored?: () => void) => Child}
 */
export function topicHeading(topic, stored) {
  const tabs = Object.entries({ records: "Records", topic: "Partitions" }).map(([page, title]) =>
    h("a", { href: href(page, { topic: topic.name }), "aria-current": page === pageName() && "page" }, title),
  );
  return [
    heading(
      topic.name,
      [
        `Topic with ${plural(topic.partitions.length, "partition")}`,
        topic.isReadOnly && ", which only the nodes write",
      ],
      !topic.isReadOnly && [
        button("Change", () => changeTopic(topic)),
        button("Delete", () => deleteTopic(topic.name), DANGER),
        button("Produce", () => produce(topic, stored), PRIMARY),
      ],
    ),
    h("nav.tabs", { "aria-label": "Topic" }, tabs),
  ];
}

/**
 * @type {(cluster: MetadataResponse, topic: MetadataTopic, found: Map<number, Partition>,
 *   status?: ClusterStatus) => Node}
 */
function partitions(cluster, topic, found, status) {
  const { rows, pager } = paged(
    topic.partitions.map((placed) => {
      const is = found.get(placed.partition);
      return { ...placed, is, current: isCurrent(placed, is) ? is : undefined };
    }),
    ROWS,
  );
  const size = sum([...found.values()], (state) => state.size_bytes);
  /** @type {(id: number, partition: number, state?: Partition) => Node} */
  const follower = (id, partition, state) => {
    const presence = status?.nodes.find((node) => node.id === id)?.presence;
    if (presence && presence !== "alive") return badge(`${nodeName(cluster, id)}: away`, "warn");
    const problem = status && replicaProblem(status, id, `${topic.name}/${partition}`);
    if (problem) return badge(`${nodeName(cluster, id)}: ${problem.cause}`, "warn");
    const { lag, matched } = state?.replicas.find(({ node }) => node === id) ?? {};
    // A leader that has not heard from a follower since its election counts the whole log as missing there.
    if (lag && !matched) return badge(`${nodeName(cluster, id)}: position unknown`, "warn");
    if ((lag ?? 0) <= ENTRIES_IN_FLIGHT) return badge(nodeName(cluster, id), "");
    return badge(`${nodeName(cluster, id)}: ${count(lag)} Raft entries behind`, "warn");
  };
  const list = table("Partitions", rows, {
    Partition: ({ partition }) => link(`${topic.name}/${partition}`, "records", { topic: topic.name, partition }),
    State: ({ is }) => (is ? [badge(stateOf(is)), prose(withCode(is.reason))] : "–"),
    Leader: ({ leader, is }) =>
      leader ? [nodeName(cluster, leader), " ", is && !leads(is) && badge("unconfirmed", "warn")] : badge("no_leader"),
    Followers: ({ replicas, leader, partition, current }) =>
      replicas.length > 1
        ? replicas.filter((id) => id !== leader).map((id) => [follower(id, partition, current), " "])
        : "–",
    "#Term": ({ term }) => count(term || undefined),
    "#Start": ({ current }) => count(current?.start_offset),
    "#End": ({ is, current }) => [is && !current && "at least ", count(is?.high_watermark)],
    "#Size": ({ current }) => bar(current?.size_bytes, size, bytes),
  });
  return card("", list, pager, !status && footnote("Followers are listed whether or not their nodes are running."));
}

/** Renders the compaction status of each partition's leader. @type {(name: string, found: Partition[]) => Child} */
function compaction(name, found) {
  const all = found.flatMap(({ id, compaction }) => (compaction ? [{ id, ...compaction }] : []));
  if (all.length === 0) return false;
  // If there are many partitions, show those with the most uncompacted bytes.
  const rows = all.sort((a, b) => b.dirty_bytes - a.dirty_bytes || a.id - b.id).slice(0, ROWS);
  const list = table("Compaction", rows, {
    Partition: ({ id }) => `${name}/${id}`,
    State: ({ state, reason }) => [badge(state, FAILED.includes(state) ? "bad" : ""), " ", prose(withCode(reason))],
    "#Kept": ({ cold_bytes }) => bytes(cold_bytes),
    "#Waiting": ({ dirty_bytes, open_bytes }) => bytes(dirty_bytes + open_bytes),
    "#Reclaimed": ({ reclaimed_bytes }) => bytes(reclaimed_bytes),
    "#Removed": ({ reclaimed_records }) => count(reclaimed_records),
    "Last run": ({ last_pass_ms }) => (last_pass_ms ? exactTime(last_pass_ms) : "–"),
  });
  const rest = `Only the ${ROWS} of ${count(all.length)} partitions with the most uncompacted bytes are listed.`;
  return card("Compaction", list, all.length > ROWS && footnote(rest));
}

/** @type {Page} */
export function topic() {
  const [name, findLags] = [param("topic"), lagByTopic()];
  /** @type {Map<string, string> | undefined} */
  let known;
  return async () => {
    const { cluster, topic } = await findTopic(name);
    /** @type {string[]} */
    const unread = [];
    const askedAt = performance.now();
    const [
      {
        found,
        records,
        series: [ends, kept, sizes],
      },
      { lags, missing },
      described,
      explained,
      status,
      defaults,
    ] = await Promise.all([
      // A sample gets its time when it is taken, so it must not wait for the other requests.
      partitionsOf(topic).then(({ found, records, size, end }) => ({
        found,
        records,
        series: Object.entries({ end, records, size }).map(([what, value]) =>
          sample(`${what} ${topic.id}`, value, what === "end" ? askedAt : undefined),
        ),
      })),
      findLags(cluster),
      call("Admin/DescribeTopic", { name }).catch(({ message }) => {
        unread.push(`Details of the topic are missing: ${message}`);
      }),
      lacks("observe") ? undefined : optional(call("Observe/Explain")),
      lacks("describe") ? undefined : optional(call("Admin/ClusterStatus")),
      known ?? nodeDefaults(),
    ]);
    known = defaults;
    const waits = troubles(explained).filter(({ subject }) => subject.startsWith(`node/partitions/${name}/`));
    const readers = lags.filter((lag) => lag.topic === name);
    const settings = settingsOf(described ?? undefined);
    const retention = settings.has("internal") ? {} : retentionOf(settings, defaults);
    return () => [
      topicHeading(topic),
      warnings(unread),
      waits.length > 0 && card("Needs attention here", firstOf(waits.map(explanation))),
      h(
        "div.charts",
        {},
        chart("Appended", rate(ends), perSecond(count)),
        chart("Offsets", kept, count),
        chart("Size", sizes, bytes),
      ),
      partitions(cluster, topic, found, status ?? undefined),
      compaction(name, [...found.values()]),
      (readers.length + missing.length > 0 || lacks("admin")) &&
        card(
          "Consumer groups",
          table(
            "Groups",
            readers,
            {
              Group: ({ group }) => link(group, "group", { group }),
              "#Lag": ({ lag }) => (lag === undefined ? "unknown" : bar(lag, records ?? lag)),
            },
            { none: empty(missing.length ? "The groups cannot be listed completely now." : "None that you may see.") },
          ),
          lacks("admin") &&
            footnote("Only the groups that you may describe are listed, and only if you may consume the topic."),
          readers.length > 0 && footnote(LAG_AGE),
          missing.map(footnote),
        ),
      !!described &&
        card(
          "Settings",
          facts({ "Replication factor": described.replication_factor, ...retention, ...Object.fromEntries(settings) }),
        ),
    ];
  };
}
