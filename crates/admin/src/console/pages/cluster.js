// The nodes, which of them leads and follows each partition, and the replicas that are moving between them.

/** @import {ClusterStatus, NodeStatus, PartitionMove, PartitionPlacement, UsageResponse} from "duramen" */
/** @import {Child} from "../dom.js" */
/** @import {Page} from "../route.js" */

import { call, optional } from "../api.js";
import { bar } from "../charts.js";
import { h } from "../dom.js";
import { bytes, count, millis, plural } from "../format.js";
import { isInternal, nodeName, nodesUp } from "../gather.js";
import { allUsage } from "../members.js";
import { param } from "../route.js";
import {
  badge,
  card,
  code,
  facts,
  filterBox,
  heading,
  link,
  muted,
  paged,
  passes,
  table,
  toggle,
  warnings,
} from "../widgets.js";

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
      ...Object.fromEntries(labels.map(({ key, value }) => [`Label ${key}`, code(value)]).sort()),
      ...(progress && { Leaving: progress }),
    }),
  );
}

/** @type {(placed: PartitionPlacement, node: NodeStatus) => Child} */
function role({ leader, replicas }, { id, presence }) {
  const replica = replicas.find(({ node }) => node === id);
  if (!replica) return false;
  if (["suspect", "dead", "left"].includes(presence)) return badge("away", "bad");
  if (leader === id) return badge("leader", "accent");
  return replica.state === "member" ? muted("follower") : badge(replica.state);
}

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
    Partition: ({ topic, partition }) => link(`${topic}/${partition}`, "topic", { topic }),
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
  const [status, usage, listed] = await Promise.all([
    call("Admin/ClusterStatus"),
    optional(call("Log/Metadata").then(allUsage)),
    optional(call("Placement/ListMoves")),
  ]);
  const moves = listed?.moves ?? [];
  const nodes = status.nodes.filter(({ state }) => state !== "removed");
  return () => {
    const topics = status.topics.filter((topic) => passes(topic.name) && (param("internal") || !isInternal(topic)));
    const { rows, pager } = paged(
      topics.flatMap(({ name, partitions }) => partitions.map((placed) => ({ name, ...placed }))),
      ROWS,
    );
    const roles = nodes.map((node) => [
      `On ${nodeName(status, node.id)}`,
      (/** @type {PartitionPlacement} */ placed) => role(placed, node),
    ]);
    /** @param {typeof rows[0]} row */
    const Partition = ({ name, partition, leader }) => [
      link(`${name}/${partition}`, "topic", { topic: name }),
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
      status.notes.map((note) => h("p.notice", {}, note)),
      h(
        "div.charts",
        {},
        nodes.map((node) => nodeCard(status, node, usage?.responses.get(node.id))),
      ),
      moves.length > 0 && movesCard(moves),
      h("div.row", {}, filterBox("Filter topics"), toggle("Internal", "internal")),
      card("", table("Replicas", rows, { Partition, ...Object.fromEntries(roles) }), pager),
    ];
  };
};
