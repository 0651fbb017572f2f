// Collects the data that each node only has about itself: alerts, clients, disk usage and throughput.

/** @import {Alert, AlertsResponse, MetadataResponse, UsageResponse} from "duramen" */
import { call, observe, optional } from "./api.js";
import { nodeName } from "./gather.js";

/**
 * An alert with the names of the nodes that raised it, and the kinds of the alerts that were merged into it.
 * @typedef {Alert & {node?: string, also?: string[]}} NodeAlert
 */

/**
 * Sends a request to these nodes concurrently. `missing` has a notice for each node whose request fails.
 * @template T
 * @param {MetadataResponse} cluster
 * @param {number[]} nodes
 * @param {string} what the beginning of the notice, such as "The alerts of"
 * @param {(node: number) => Promise<T>} ask
 */
async function askEach(cluster, nodes, what, ask) {
  const settled = await Promise.allSettled(nodes.map(ask));
  /** @type {Map<number, T>} */
  const responses = new Map();
  /** @type {string[]} */
  const missing = [];
  for (const [index, result] of settled.entries()) {
    if (result.status === "fulfilled") responses.set(nodes[index], result.value);
    else missing.push(`${what} ${nodeName(cluster, nodes[index])} could not be read: ${result.reason.message}`);
  }
  return { responses, missing };
}

/**
 * Merges the open alerts about a node that does not respond, because each of the other nodes raises several. Only
 * `node_lost` keeps its advice, since the others advise commands at that node. Also merges those about a partition's open
 * transaction or lost majority, which several nodes raise.
 * @type {(alerts: NodeAlert[], silent: number[]) => NodeAlert[]}
 */
function merged(alerts, silent) {
  const subjects = silent.map((id) => `node ${id}`);
  /** @param {NodeAlert} one */
  const keyOf = (one) => {
    if (one.kind === "open_transaction" && one.partition) return one.partition;
    if (subjects.includes(one.subject)) return one.subject;
    return one.kind === "no_majority" ? `${one.subject}: ${one.sentence}` : one;
  };
  const groups = Map.groupBy(alerts, (one) => (one.ended_ms ? one : keyOf(one)));
  return [...groups].map(([key, same]) => {
    if (typeof key !== "string") return key;
    const first = same.find(({ kind }) => ["node_lost", "open_transaction", "no_majority"].includes(kind)) ?? {
      ...same[0],
      advice: "duramen cluster status",
    };
    const kinds = new Set(same.map(({ kind }) => kind).filter((kind) => kind !== first.kind));
    return {
      ...first,
      // A sentence can count what its own node has seen.
      sentence: same.length > 1 && first.node ? `${first.node} reports: ${first.sentence}` : first.sentence,
      severity: same.some(({ severity }) => severity === "page") ? "page" : first.severity,
      node: [...new Set(same.map(({ node }) => node))].sort().join(", "),
      also: [...kinds].map((kind) => kind.replaceAll("_", " ")),
    };
  });
}

/**
 * Returns the alerts of all nodes, each with its node's name. Fails only if this node's own alerts cannot be read.
 * @param {MetadataResponse} [known] the cluster's metadata, if the caller already has it
 * @returns {Promise<{alerts: NodeAlert[], missing: string[]}>}
 */
export async function allAlerts(known) {
  /** @type {AlertsResponse} */
  const own = await observe("alerts");
  const cluster = known ?? (await optional(call("Log/Metadata")));
  if (!cluster) return { alerts: own.alerts, missing: ["This node cannot list the others: their alerts are missing."] };
  const others = cluster.nodes.map(({ id }) => id).filter((id) => id !== cluster.node);
  const ask = (/** @type {number} */ node) => call("Observe/Alerts", {}, { node });
  const { responses, missing } = await askEach(cluster, others, "The alerts of", ask);
  const alerts = [...responses.set(cluster.node, own)].flatMap(([id, response]) =>
    response.alerts.map((alert) => ({ ...alert, node: others.length ? nodeName(cluster, id) : undefined })),
  );
  const silent = others.filter((id) => !responses.has(id));
  return { alerts: merged(alerts, silent), missing };
}

/** Returns the disk usage and the counters of all nodes, by node id. @param {MetadataResponse} cluster */
export function allUsage(cluster) {
  const nodes = cluster.nodes.map(({ id }) => id);
  return askEach(cluster, nodes, "The throughput of", (node) => call("Observe/Usage", {}, { node }));
}

/**
 * Returns the clients of all nodes, by node id. Fails only if this node's own clients cannot be read.
 * @param {MetadataResponse} cluster
 */
export async function allClients(cluster) {
  const own = await call("Observe/ListClients");
  const others = cluster.nodes.map(({ id }) => id).filter((id) => id !== cluster.node);
  const ask = (/** @type {number} */ node) => call("Observe/ListClients", {}, { node });
  const { responses, missing } = await askEach(cluster, others, "The clients of", ask);
  return { responses: responses.set(cluster.node, own), missing };
}

/** The counters of each member at the last poll. @type {Map<number, UsageResponse>} */
let previous = new Map();
const appended = { records: 0, bytes: 0 };

/**
 * Adds what the members have appended since the last poll to a total, and returns that. A plain sum of their counters
 * would jump whenever a member becomes unreachable or returns. The total is unknown at a member's return, and while a
 * member that may lead a partition does not respond.
 * @param {MetadataResponse} cluster
 * @param {Map<number, UsageResponse>} current
 */
export function appendedInCluster(cluster, current) {
  const leaders = cluster.topics.flatMap(({ partitions }) => partitions.map(({ leader }) => leader));
  const hasNewMember = previous.size > 0 && [...current.keys()].some((node) => !previous.has(node));
  const isComplete =
    !hasNewMember && (current.size === cluster.nodes.length || leaders.every((node) => current.has(node)));
  for (const [node, now] of current) {
    const before = previous.get(node) ?? now;
    appended.records += Math.max(0, now.appended_records - before.appended_records);
    appended.bytes += Math.max(0, now.appended_bytes - before.appended_bytes);
  }
  previous = current;
  return isComplete ? { ...appended } : undefined;
}
