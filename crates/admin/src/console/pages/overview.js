// The health and activity of the cluster and of this node.

/** @import {ClusterStatus} from "duramen" */
/** @import {Page} from "../route.js" */

import { call, optional, send } from "../api.js";
import { chart, rate, sample } from "../charts.js";
import { h } from "../dom.js";
import { alertOf, distinct, explanation, lostNodes, pagesFirst, troubles } from "../explain.js";
import { bytes, count, millis, percent, perSecond } from "../format.js";
import { isHidden, isInternal, nodeName, nodesUp } from "../gather.js";
import { allAlerts, allUsage, appendedInCluster } from "../members.js";
import { lacks } from "../permissions.js";
import { badge, card, empty, facts, firstOf, heading, link, muted, warnings } from "../widgets.js";

/** The metrics cost the node more than all other requests of this page together, so not every poll fetches them. */
const METRICS_KEPT_MS = 5000;
const EXITS = "duramen_actor_exits_total";

/** Fetches this node's metrics, and sums each one over all its labels. Normal exits of actors are left out. */
async function metrics() {
  /** @type {Record<string, number>} */
  const sums = {};
  for (const [line, name, value] of (await (await send("metrics")).text()).matchAll(/^(\w+).* (\S+)$/gm)) {
    if (name === EXITS && line.includes('reason="normal"')) continue;
    sums[name] = (sums[name] ?? 0) + Number(value);
  }
  return sums;
}

/**
 * Adds a sample to each of this node's charts, and returns the charts.
 * @param {Record<string, number>} now
 * @returns {Parameters<typeof chart>[]}
 */
function sampleNodeCharts(now) {
  const of = (/** @type {string} */ name) => sample(name, now[name] ?? 0);
  const flushes = rate(of("duramen_flush_duration_seconds_count"));
  const flushing = rate(of("duramen_flush_duration_seconds_sum"));
  const mean = flushing.map(({ at, value }, index) => ({ at, value: (value * 1000) / flushes[index]?.value }));
  return [
    ["Mean flush time here", mean, millis],
    ["CPU here, of one core", rate(of("process_cpu_seconds_total")), percent],
    ["Resident memory here", of("process_resident_memory_bytes"), bytes],
    ["Connections here", of("duramen_connections_open"), count],
  ];
}

/** Returns a function that provides this node's metrics and charts, and fetches them only when they are due. */
function cachedMetrics() {
  /** @type {{sums: Record<string, number>, charts: Parameters<typeof chart>[]} | undefined} */
  let known;
  let dueAt = 0;
  return async () => {
    if (performance.now() < dueAt) return known;
    const sums = await metrics();
    // A rate needs two samples, so the second one is not delayed.
    if (known) dueAt = performance.now() + METRICS_KEPT_MS;
    known = { sums, charts: sampleNodeCharts(sums) };
    return known;
  };
}

/** @type {(appended: {records: number, bytes: number} | undefined, askedAt: number) => Parameters<typeof chart>[]} */
const sampleClusterCharts = (appended, askedAt) => [
  ["Records appended in the cluster", rate(sample("cluster records", appended?.records, askedAt)), perSecond(count)],
  ["Bytes appended in the cluster", rate(sample("cluster bytes", appended?.bytes, askedAt)), perSecond(bytes)],
];

/** @param {Parameters<typeof chart>[]} all */
function charts(all) {
  return () =>
    h(
      "div.charts",
      {},
      all.map((one) => chart(...one)),
    );
}

/** A lost node is the cause of most other findings. @param {{kind: string, severity: string}} alert */
const isUrgent = ({ kind, severity }) => severity === "page" || kind === "node_lost";

/** @param {ClusterStatus} [status] */
function lastBackup(status) {
  if (!status) return "–";
  return status.backup_age_ms === undefined ? "none" : `${millis(Math.max(1000, status.backup_age_ms))} ago`;
}

/** @type {Page} */
export function overview() {
  const nodeMetrics = cachedMetrics();
  return () => load(nodeMetrics);
}

/** @param {ReturnType<typeof cachedMetrics>} nodeMetrics */
async function load(nodeMetrics) {
  const cluster = await call("Log/Metadata");
  const askedAt = performance.now();
  const [status, found, raised, local, usage] = await Promise.all([
    optional(call("Admin/ClusterStatus")),
    optional(call("Observe/Explain")),
    optional(allAlerts(cluster)),
    optional(nodeMetrics()),
    // A sample gets its time when it is taken, so it must not wait for the other requests.
    allUsage(cluster).then(({ responses, missing }) => ({
      missing,
      charts: sampleClusterCharts(appendedInCluster(cluster, responses), askedAt),
    })),
  ]);
  const now = local?.sums;
  const open = raised?.alerts.filter((alert) => !alert.ended_ms) ?? [];
  // The alert says the same, but only after a minute.
  const hasLostAlert = open.some(({ kind }) => kind === "node_lost");
  const own = cluster.nodes.length > 1 ? nodeName(cluster, cluster.node) : undefined;
  const findings = () => [
    ...(status && !hasLostAlert ? lostNodes(status) : []),
    ...pagesFirst(open.filter(isUrgent)).map(alertOf),
    // An explanation counts only the replicas of the node that gives it.
    ...distinct(troubles(found)).map((one) => explanation({ ...one, node: own })),
    ...open.filter((alert) => !isUrgent(alert)).map(alertOf),
  ];
  const hasFindings = findings().length > 0;
  const me = status?.nodes.find(({ id }) => id === status.node);
  const listed = status ?? (await optional(call("Admin/ListTopics")));
  const internal = new Set(listed?.topics.filter(isInternal).map(({ id }) => id));
  const topics = cluster.topics.filter(({ id }) => !internal.has(id));
  const isPartial = lacks("describe") || listed?.topics.some(({ name }) => isHidden(name));
  const drawCharts = local && charts([...usage.charts, ...local.charts]);
  // A node that is down reports neither alerts nor usage. Show only one notice for it.
  const missing = raised?.missing.length ? raised.missing : now ? usage.missing : [];
  const isWell = status?.healthy && !hasFindings && !raised?.missing.length;
  return () => [
    heading(
      "Overview",
      me && `Node ${me.name}, version ${me.version}, gRPC at ${me.rpc_addr}`,
      status && badge(isWell ? "healthy" : "needs attention"),
    ),
    warnings(status?.troubles ?? []),
    missing.length > 0 && warnings(missing),
    hasFindings && card("Needs attention", firstOf(findings())),
    h(
      "div.card.figures",
      {},
      facts({
        Nodes: status
          ? link(nodesUp(status), "cluster")
          : [count(cluster.nodes.length), " ", h("small", {}, muted("(state unknown)"))],
        [isPartial ? "Your topics" : "Topics"]: link(count(topics.length), "topics"),
        [isPartial ? "Their partitions" : "Partitions"]: count(topics.flatMap(({ partitions }) => partitions).length),
        "Stored here": bytes(now?.duramen_log_size_bytes),
        "Last backup": lastBackup(status),
        "Crashes here": now ? link(count(now[EXITS] ?? 0), "crashes") : "–",
        "Uptime here": millis(now && Math.max(0, Date.now() - now.process_start_time_seconds * 1000)),
      }),
    ),
    drawCharts?.() ?? card("", empty("Charts and diagnoses require the observe permission.")),
  ];
}
