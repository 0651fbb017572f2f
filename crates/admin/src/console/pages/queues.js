// The work queues of each namespace.

/** @import {Namespace, QueueStatus} from "duramen" */
/** @import {Page} from "../route.js" */

import { call } from "../api.js";
import { sample, spark } from "../charts.js";
import { count, millis, plural } from "../format.js";
import { lacks } from "../permissions.js";
import { param } from "../route.js";
import { badge, card, empty, filterBox, heading, link, paged, passes, problem, table } from "../widgets.js";
import { peek } from "./queue.js";

const NAMESPACES = 10;
const QUEUES_MAX = 100;

/** @param {QueueStatus} status */
function waitsFor({ queue, ready, leased, delayed, ready_for_ms, next_in_ms }) {
  if (ready && queue.endsWith(".dead")) return badge("dead letters", "bad");
  if (ready) return `a worker, for ${millis(ready_for_ms)}`;
  if (leased) return "workers to finish";
  return delayed ? `a delay that ends in ${millis(next_in_ms)}` : "messages";
}

/** Loads a namespace, and returns its view. @param {Namespace} namespace */
async function namespaceCard({ name: namespace }) {
  try {
    const { queues, shards } = await call("Queue/DescribeQueues", { namespace });
    const away = shards.filter(({ error }) => error);
    const all = queues.filter(({ queue }) => passes(`${namespace}/${queue}`));
    const rows = all
      .slice(0, QUEUES_MAX)
      .map((row) => ({ ...row, history: sample(`ready ${namespace}/${row.queue}`, row.ready) }));
    const list = () =>
      table(
        namespace,
        rows,
        {
          Queue: ({ queue }) => link(queue, "queues", { namespace, queue }),
          "#Ready": ({ history }) => spark(history),
          "#Delayed": ({ delayed }) => count(delayed),
          "#Leased": ({ leased }) => count(leased),
          "#Idle workers": ({ waiting_workers }) => count(waiting_workers),
          "Waits for": waitsFor,
        },
        {
          none: away.length
            ? empty("The reachable shards are empty.")
            : empty("All its queues are empty.", `duramen queue enqueue ${namespace}/jobs hello`),
        },
      );
    return () =>
      card(
        namespace,
        list(),
        away.map(({ shard, error }) => empty(`Shard ${shard} is not counted: ${error}`)),
        all.length > rows.length && empty(`${count(all.length - rows.length)} more: use the filter.`),
      );
  } catch (error) {
    return () => card(namespace, problem(error));
  }
}

/** @type {Page} */
export const queues = () => async () => {
  if (param("queue")) return peek(param("namespace"), param("queue"));
  const { namespaces } = await call("Queue/ListNamespaces");
  const cards = await Promise.all(paged(namespaces, NAMESPACES).rows.map(namespaceCard));
  return () => [
    heading(
      "Queues",
      [plural(namespaces.length, "namespace"), lacks("describe") && " that you may see"],
      filterBox("Filter queues"),
    ),
    cards.length
      ? cards.map((view) => view())
      : card("", empty("No namespace yet.", "duramen queue namespace create mail")),
    paged(namespaces, NAMESPACES).pager,
  ];
};
