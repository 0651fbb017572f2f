// Collects the state of partitions and groups from the nodes of a cluster.

/** @import {ClusterStatus, MetadataResponse, MetadataTopic, Partition, TopicDescription} from "duramen" */
import { CODE, call, optional, Refusal, stream } from "./api.js";

/**
 * Computing the lag by topic takes one request per group, so it only covers the groups that lag most, and is cached.
 */
const LAG_GROUPS_MAX = 50;
const LAG_KEPT_MS = 10_000;
export const LAG_AGE = `Lag can be up to ${LAG_KEPT_MS / 1000} s old.`;
const OFFSETS_TOPIC = "__consumer_offsets";
const AUDIT_TOPIC = "_audit";

/** @typedef {{nodes: {id: number, name: string}[]}} Named */

/**
 * Returns a node's name, with its id if the name does not identify it.
 * @type {(cluster: Named, id: number) => string}
 */
export function nodeName({ nodes }, id) {
  const name = nodes.find((node) => node.id === id)?.name;
  if (!name) return `node ${id}`;
  return nodes.filter((node) => node.name === name).length === 1 ? name : `${name} (node ${id})`;
}

/** The number of members, as in `5`; or `3 of 5` if not all are alive. @param {ClusterStatus} status */
export function nodesUp({ nodes }) {
  const members = nodes.filter(({ state }) => state !== "removed");
  const up = members.filter(({ presence }) => presence === "alive").length;
  return up === members.length ? `${up}` : `${up} of ${members.length}`;
}

/** Whether each topic is internal, by its id. That never changes. @type {Map<number, boolean>} */
const internalById = new Map();

/** @param {MetadataTopic} topic */
async function lookUpInternal({ id }) {
  if (!internalById.has(id)) {
    // Both lists leave out what the user may not see, so neither is ever denied.
    const [listed, queues] = await Promise.all([
      optional(call("Admin/ListTopics")),
      optional(call("Queue/ListNamespaces")),
    ]);
    const internal = [...(listed?.topics.filter(isInternal) ?? []), ...(queues?.namespaces ?? [])];
    if (listed && queues)
      internalById.set(
        id,
        internal.some((one) => one.id === id),
      );
  }
  return !!internalById.get(id);
}

/** Looks a topic up. It `isReadOnly` if only the nodes may write, change or delete it. @param {string} name */
export async function findTopic(name) {
  const cluster = await call("Log/Metadata", { topics: [name] });
  if (!cluster.topics.length) throw new Refusal(CODE.unknown, `there is no topic "${name}", or you may not use it`);
  const [topic] = cluster.topics;
  const isReadOnly = (name === AUDIT_TOPIC && !!cluster.access_control) || (await lookUpInternal(topic));
  return { cluster, topic: { ...topic, isReadOnly } };
}

/** @param {Partition} [it] */
export const leads = (it) => it?.role === "leader";

/**
 * Whether a replica's offsets and size are those of its partition. A follower can be arbitrarily far behind.
 * @type {(placed: MetadataTopic["partitions"][number], state?: Partition) => boolean}
 */
export const isCurrent = ({ replicas }, state) => leads(state) || (!!state && replicas.length === 1);

/**
 * Returns the problem that keeps a node's replica of a partition from working, if there is one.
 * @type {(status: ClusterStatus, node: number, partition: string) => ClusterStatus["node_problems"][number] | undefined}
 */
export const replicaProblem = ({ node_problems }, node, partition) =>
  node_problems.find((one) => one.node === node && (one.all_replicas || one.replicas.includes(partition)));

/**
 * Fetches the state of each partition from its leader, or else from this node's replica, which may be behind. Unavailable
 * partitions are left out. `local` has the states of this node's replicas.
 * @param {MetadataTopic} topic
 */
export async function partitionsOf({ name, partitions }) {
  /** @param {number} [node] */
  const describe = async (node) => (await optional(call("Log/Describe", { topic: name }, { node })))?.partitions ?? [];
  const local = await describe();
  const found = new Map(local.map((state) => [state.id, state]));
  const leaders = new Set(partitions.filter(({ partition }) => !leads(found.get(partition))).map((it) => it.leader));
  for (const state of (await Promise.all([...leaders].filter(Boolean).map(describe))).flat())
    if (!found.has(state.id) || leads(state)) found.set(state.id, state);
  const isComplete = partitions.every((placed) => isCurrent(placed, found.get(placed.partition)));
  /**
   * Sums a value over the partitions. The sum is unknown unless the states of all partitions are current.
   * @param {(state: Partition) => number} of
   */
  const total = (of) => (isComplete ? [...found.values()].reduce((sum, state) => sum + of(state), 0) : undefined);
  const records = total((state) => state.high_watermark - state.start_offset);
  const [end, size] = [total((state) => state.high_watermark), total((state) => state.size_bytes)];
  return { found, local, records, end, size };
}

/** Returns a partition's state. A replica also runs while its partition cannot store records. @param {Partition} it */
export const stateOf = ({ state, reason }) => (state === "serving" && reason ? "unavailable" : state);

/** The note for users who may see only some of a group's topics. */
export const PARTIAL_LAG = "Offsets and lag cover only the topics that you may consume.";

/**
 * Returns the groups of all nodes, and a notice for each node that does not respond.
 * @param {MetadataResponse} cluster
 */
export async function allGroups(cluster) {
  /** @type {string[]} */
  const missing = [];
  const offsets = cluster.topics.find(({ name }) => name === OFFSETS_TOPIC);
  const lists = cluster.nodes.map(async ({ id: node }) => {
    const parts = [];
    try {
      for await (const part of stream("Groups/ListGroups", {}, { node })) parts.push(part);
    } catch (error) {
      const { message } = /** @type {Error} */ (error);
      if (offsets?.partitions.some(({ leader }) => leader === node) ?? true)
        missing.push(`Groups of ${nodeName(cluster, node)} may be missing: ${message}`);
    }
    return parts.flatMap(({ groups }) => groups.map((group) => ({ ...group, node })));
  });
  if (offsets?.partitions.some(({ leader }) => !leader)) {
    missing.push("Groups without a coordinator are missing: a partition with their offsets has no leader.");
  }
  return { groups: (await Promise.all(lists)).flat().sort((a, b) => a.group.localeCompare(b.group)), missing };
}

/**
 * Returns a function that finds the groups of each topic, the one that lags most first. `missing` has a notice for the
 * groups that it leaves out.
 */
export function lagByTopic() {
  /** @type {{lags: {topic: string, group: string, lag?: number}[], missing: string[]}} */
  let known = { lags: [], missing: [] };
  let askedAt = -Infinity;
  return async (/** @type {MetadataResponse} */ cluster) => {
    if (performance.now() - askedAt < LAG_KEPT_MS) return known;
    const { groups, missing } = await allGroups(cluster);
    groups.sort((a, b) => (b.unread ?? 0) - (a.unread ?? 0));
    if (groups.length > LAG_GROUPS_MAX)
      missing.push(`The lag covers only the ${LAG_GROUPS_MAX} of ${groups.length} groups that lag most.`);
    const lags = groups.slice(0, LAG_GROUPS_MAX).map(async ({ group, node }) => {
      const described = await optional(call("Groups/DescribeGroup", { group }, { node }));
      const partitions = described ? [...described.partitions, ...described.other_partitions] : [];
      const topics = [...Map.groupBy(partitions, ({ topic }) => topic)];
      return topics.map(([topic, all]) => ({
        topic,
        group,
        lag: all.some(({ unread }) => unread === undefined)
          ? undefined
          : all.reduce((sum, one) => sum + (one.unread ?? 0), 0),
      }));
    });
    // An unknown lag may be the largest.
    const rank = (/** @type {{lag?: number}} */ { lag }) => lag ?? Number.MAX_VALUE;
    known = { lags: (await Promise.all(lags)).flat().sort((a, b) => rank(b) - rank(a)), missing };
    askedAt = performance.now();
    return known;
  };
}

/** Whether the node has replaced a topic's name, because the user may not describe it. @param {string} name */
export const isHidden = (name) => name.startsWith("(hidden-");

/** Whether a topic holds the state of groups, queues or services. @param {TopicDescription} topic */
export const isInternal = ({ settings }) => settings?.values.some(({ key }) => key === "internal");
