// The nodes, and which of them leads and follows each partition.

/** @import {ClusterStatus, NodeStatus, PartitionPlacement} from "duramen" */
/** @import {Child} from "../dom.js" */
/** @import {Page} from "../route.js" */

import { call } from "../api.js";
import { bar } from "../charts.js";
import { h } from "../dom.js";
import { count, plural } from "../format.js";
import { isInternal, nodeName } from "../gather.js";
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

/** @type {(status: ClusterStatus, node: NodeStatus) => Node} */
function nodeCard(status, { id, presence, state, rpc_addr, version, leaders, replicas, labels, progress }) {
  const marks = [
    presence,
    state !== "active" && state,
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

/** @type {Page} */
export const cluster = () => async () => {
  const status = await call("Admin/ClusterStatus");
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
        `${plural(nodes.length, "node")}, protocol ${status.protocol}`,
        badge(status.healthy ? "healthy" : "needs attention"),
      ),
      warnings(status.troubles),
      status.notes.map((note) => h("p.notice", {}, note)),
      h(
        "div.charts",
        {},
        nodes.map((node) => nodeCard(status, node)),
      ),
      h("div.row", {}, filterBox("Filter topics"), toggle("Internal", "internal")),
      card("", table("Replicas", rows, { Partition, ...Object.fromEntries(roles) }), pager),
    ];
  };
};
