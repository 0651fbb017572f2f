// The nodes, which of them leads and follows each partition, and the replicas that are moving between them.

/** @import {ClusterStatus, NodeStatus, PartitionMove, PartitionPlacement, UsageResponse} from "duramen" */
/** @import {Child} from "../dom.js" */
/** @import {Page} from "../route.js" */

import { call, optional } from "../api.js";
import { bar } from "../charts.js";
import { h } from "../dom.js";
import { lostNodes } from "../explain.js";
import { bytes, count, millis, plural } from "../format.js";
import { isHidden, isInternal, nodeName, nodesUp, replicaProblem } from "../gather.js";
import { allUsage } from "../members.js";
import { param } from "../route.js";
import {
  badge,
  card,
  code,
  facts,
  filterBox,
  footnote,
  heading,
  link,
  muted,
  paged,
  passes,
  table,
  toggle,
  warnings,
  withCode,
} from "../widgets.js";

/** Nodes tell each other their Kafka addresses in these labels. */
const KAFKA_LABELS = ["kafka", "kafka_advertised"];

const ROWS = 50;

/** @param {UsageResponse} [usage] */
function diskUse(usage) {
  const { disk_free_bytes: free, disk_total_bytes: total } = usage ?? {};
  if (free === undefined || total === undefined) return "–";
  return bar(total - free, total, (used) => `${bytes(used)} of ${bytes(total)}`);
}

/** @type {(status: ClusterStatus, node: NodeStatus, usage?: UsageResponse) => Node} */
function nodeCard(status, node, usage) {
  const { id, presence, state, maintenance, rpc_addr, version, leaders, replicas, labels, progress } = node;
  const marks = [
    presence,
    state !== "active" && state,
    maintenance && "maintenance",
    id === status.controller_leader && "controller",
    id === status.node && "this node",
  ];
  return h(
    "section.card",
    {},
    h(
      "h2.row",
      {},
      nodeName(status, id),
      marks.map((mark) => mark && badge(mark)),
    ),
    facts({
      Number: id,
      gRPC: code(rpc_addr),
      Version: version,
      Leads: bar(leaders, replicas, (led) => `${count(led)} of ${plural(replicas, "replica")}`),
      "Disk use": diskUse(usage),
      ...Object.fromEntries(
        labels
          .filter(({ key }) => !KAFKA_LABELS.includes(key))
          .map(({ key, value }) => [`Label ${key}`, code(value)])
          .sort(),
      ),
      ...(progress && { Leaving: progress }),
    }),
  );
}

/** @typedef {PartitionPlacement & {name: string}} Row */

/** @type {(status: ClusterStatus, row: Row, node: NodeStatus) => Child} */
function role(status, { name, partition, leader, replicas }, { id, presence }) {
  const replica = replicas.find(({ node }) => node === id);
  if (!replica) return false;
  if (["suspect", "dead", "left"].includes(presence)) return badge("away", "bad");
  const problem = replicaProblem(status, id, `${name}/${partition}`);
  if (problem) return [leader === id && [badge("leader", "accent"), " "], badge(problem.cause, "bad")];
  if (leader === id) return badge("leader", "accent");
  return replica.state === "member" ? muted("follower") : badge(replica.state);
}

/** @type {(topic: string, partition: number) => Child} */
const partitionLink = (topic, partition) =>
  isHidden(topic) ? muted(`${topic}/${partition}`) : link(`${topic}/${partition}`, "topic", { topic });

/** @param {PartitionMove} move */
function copied({ adding, copied_bytes, total_bytes }) {
  if (adding.length === 0 || !total_bytes) return "–";
  return bar(copied_bytes, total_bytes, (done) => `${bytes(done)} of ${bytes(total_bytes)}`);
}

/** @param {PartitionMove[]} moves */
function movesCard(moves) {
  const running = moves.filter(({ state }) => state !== "pinned");
  const pinned = moves.filter(({ state }) => state === "pinned");
  const { rows, pager } = paged([...running, ...pinned], ROWS, "moves");
  const list = table("Moves", rows, {
    Partition: ({ topic, partition }) => partitionLink(topic, partition),
    State: ({ state, blocked }) => badge(state, blocked ? "warn" : ""),
    Nodes: ({ nodes }) => nodes.join(", "),
    Adding: ({ adding }) => adding.join(", ") || "–",
    Removing: ({ removing }) => removing.join(", ") || "–",
    Copied: copied,
    Remaining: ({ blocked, remaining_ms }) => blocked || millis(remaining_ms || undefined),
  });
  return card("Moves and pins", list, pager);
}

/** @type {Page} */
export const cluster = () => async () => {
  const status = await call("Admin/ClusterStatus");
  const [usage, listed] = await Promise.all([
    optional(call("Log/Metadata").then(allUsage)),
    optional(call("Placement/ListMoves")),
  ]);
  const moves = listed?.moves ?? [];
  const nodes = status.nodes.filter(({ state }) => state !== "removed");
  const hasHidden = status.topics.some(({ name }) => isHidden(name));
  return () => {
    const lost = lostNodes(status);
    const topics = status.topics.filter((topic) => passes(topic.name) && (param("internal") || !isInternal(topic)));
    const { rows, pager } = paged(
      topics.flatMap(({ name, partitions }) => partitions.map((placed) => ({ name, ...placed }))),
      ROWS,
    );
    const roles = nodes.map((node) => [
      `On ${nodeName(status, node.id)}`,
      (/** @type {Row} */ row) => role(status, row, node),
    ]);
    /** @param {Row} row */
    const Partition = ({ name, partition, leader }) => [
      partitionLink(name, partition),
      " ",
      !leader && badge("no_leader"),
    ];
    return [
      heading(
        "Cluster",
        `${nodesUp(status)} ${nodes.length === 1 ? "node" : "nodes"}, protocol ${status.protocol}`,
        badge(status.healthy ? "healthy" : "needs attention"),
      ),
      warnings(status.troubles),
      lost.length > 0 && card("Lost nodes", lost),
      status.notes.map((note) => h("p.notice", {}, withCode(note))),
      h(
        "div.charts",
        {},
        nodes.map((node) => nodeCard(status, node, usage?.responses.get(node.id))),
      ),
      moves.length > 0 && movesCard(moves),
      h("div.row", {}, filterBox("Filter topics"), toggle("Internal", "internal")),
      card(
        "",
        table("Replicas", rows, { Partition, ...Object.fromEntries(roles) }),
        pager,
        hasHidden && footnote("The names of topics that you may not describe are hidden."),
      ),
    ];
  };
};
